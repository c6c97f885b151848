//! The causes that a fatal error of a transactional producer may have.

use std::time::Duration;

use ottla_client::producer::TransactionError;
use ottla_core::time::Instant;
use ottla_io::Clock as _;
use ottla_wire::ErrorCode;

use super::{FAILED, TIMEOUT};
use crate::{comparisons, ground_truth, probes, workload::model_reader::ModelClient};

/// When a producer sent a request that, if it succeeds, leaves no transaction open.
#[derive(Clone, Copy)]
pub(crate) struct IdleSince {
    at: Instant,
    loads: u64,
}

impl IdleSince {
    pub(crate) fn now(client: &ModelClient) -> Self {
        Self {
            at: client.io.now().monotonic,
            loads: probes::disturbances(|it| it.transaction_loads),
        }
    }

    /// Whether a timeout, an expired id or lost records can have ended the producer since.
    pub(super) fn may_be_expired(self, client: &ModelClient) -> bool {
        let now = Self::now(client);
        // Only a coordinator that loads a transaction compares its stored time with a wall clock.
        let skew = match now.loads == self.loads {
            true => Duration::ZERO,
            false => ground_truth::with(|it| it.clock_spread()).unwrap_or_default(),
        };
        let idle = now.at.since(self.at);
        idle + skew >= TIMEOUT
            || ground_truth::with(|it| it.has_intact_transactions() && !it.may_expire_id(idle))
                != Some(true)
    }

    /// A commit of `ottla-client` that began at `sent` has succeeded.
    pub(crate) fn on_commit(&mut self, client: &ModelClient, sent: Self) {
        comparisons::add(FAILED, (!self.may_be_expired(client)).into());
        *self = sent;
    }

    /// Reports an error of `ottla-client` if it is fatal and has no cause. Each delayed
    /// InitProducerId request explains only one.
    pub(crate) fn check(self, client: &ModelClient, id: &str, error: &TransactionError) {
        let is_fatal = match error {
            TransactionError::Fenced => true,
            TransactionError::Broker(error) => {
                !error.code.is_retriable() && error.code != ErrorCode::TransactionAbortable
            }
            _ => false,
        };
        if is_fatal
            && !self.may_be_expired(client)
            && !probes::disturbances(|it| it.take_init(client.io.process().node()))
        {
            client.report(FAILED, format!("{id}: {error}"));
        }
    }
}
