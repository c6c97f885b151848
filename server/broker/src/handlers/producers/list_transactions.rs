//! ListTransactions (66), KIP-664, KIP-994 and KIP-1152.

use std::sync::Arc;

use ottla_core::{
    security::acl::{Operation, ResourceType},
    transaction::{ListFilter, Status},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        ListTransactionsRequest, ListTransactionsResponse,
        list_transactions_response::TransactionState,
    },
};

use crate::{broker::Broker, context::RequestContext, handlers::listing::Listing};

/// Returns the ids of this coordinator that match the filters and that the caller may describe.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let failed = |code: ErrorCode| ListTransactionsResponse {
        error_code: code as i16,
        ..Default::default()
    };
    // Each shard gets a copy of the filter. One unknown state keeps it from matching all states.
    let (mut states, unknown): (Vec<_>, Vec<_>) = request
        .state_filters
        .into_iter()
        .partition(|state| Status::NAMES.contains(&state.as_str()));
    states.sort_unstable();
    states.dedup();
    states.extend(unknown.first().cloned());
    let mut filter = ListFilter {
        states,
        producer_ids: request.producer_id_filters,
        older_than_ms: Some(request.duration_filter).filter(|millis| *millis >= 0),
    };
    filter.producer_ids.sort_unstable();
    let mut listed = match broker.transactions.list(&filter).await {
        Ok(listed) => listed,
        Err(code) => return failed(code),
    };
    if let Some(pattern) = request.transactional_id_pattern.filter(|it| !it.is_empty()) {
        let matching = broker
            .patterns
            .filter(&broker.io, &pattern, listed, |it| it.0.as_str());
        listed = match matching.await {
            Ok(matching) => matching,
            Err((code, _)) => return failed(code),
        };
    }
    let access = broker.access(context);
    listed.retain(|(id, ..)| access.has(Operation::DESCRIBE, (ResourceType::TRANSACTIONAL_ID, id)));
    let mut listing = Listing::default();
    listing.add::<TransactionState>(listed.len());
    listing.add_texts(listed.iter().map(|it| &it.0));
    if listing.is_full() {
        return failed(ErrorCode::InvalidRequest);
    }
    let visible = listed.into_iter();
    let states = visible.map(|(transactional_id, producer_id, status)| TransactionState {
        transactional_id,
        producer_id,
        transaction_state: status.name().into(),
        ..Default::default()
    });
    ListTransactionsResponse {
        unknown_state_filters: unknown,
        transaction_states: states.collect(),
        ..Default::default()
    }
}
