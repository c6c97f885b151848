//! The transactional clients: transactors build their own requests, and copiers use `ottla-client`.

pub(crate) mod copier;
mod messages;
pub(crate) mod transactor;

use std::time::Duration;

use super::model_reader::ModelClient;
use crate::ground_truth::{self, Intent};

const FAILED: &str = "failed_transaction";

pub(crate) const INVARIANT: (&str, &str) = (
    FAILED,
    "Without faults, every request of a current producer succeeds.",
);

/// `transaction.timeout.ms`.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What a transactional client does.
pub(crate) struct TransactionPlan {
    pub(crate) client: ModelClient,
    /// The same for all processes of a node.
    pub(crate) transactional_id: String,
    /// Whether the cluster has `transaction.version` 2.
    pub(crate) has_version_2: bool,
    pub(crate) is_fault_free: bool,
}

fn record(name: &str, intent: Intent) {
    ground_truth::with(|it| it.ledger.record(name, intent));
}
