//! ListTransactions (66), KIP-664. Ottla has no transaction coordinator, so the list is empty.

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::messages::{ListTransactionsRequest, ListTransactionsResponse};

use crate::{broker::Broker, context::RequestContext};

/// The names of Kafka's transaction states.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Returns no transactions, and the state filters that Kafka does not define.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let mut unknown = request.state_filters;
    unknown.retain(|state| !STATES.contains(&state.as_str()));
    ListTransactionsResponse {
        unknown_state_filters: unknown,
        ..Default::default()
    }
}
