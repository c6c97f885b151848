//! The members of consumer, share and streams groups. They report to the ground truth's ledger.

pub(crate) mod sharer;
pub(crate) mod streamer;
pub(crate) mod subscriber;

use futures_util::future::select;
use tokio::sync::watch;

use super::model_reader::ModelClient;
use crate::ground_truth::{self, Finding, GroupLedger, Holder};

/// A client of one of the groups.
#[derive(Clone)]
pub(crate) struct GroupClient {
    pub(crate) client: ModelClient,
    pub(crate) holder: Holder,
    pub(crate) is_transactional: bool,
    pub(crate) has_dead_letters: bool,
}

fn ledger<T: Default>(update: impl FnOnce(&mut GroupLedger) -> T) -> T {
    ground_truth::with(|it| update(&mut it.groups)).unwrap_or_default()
}

impl GroupClient {
    /// Reports the finding of `check`, unless the groups' logs may have lost records.
    fn check(&self, check: impl FnOnce(&mut GroupLedger) -> Option<Finding>) {
        let finding =
            ground_truth::with(|it| it.has_intact_groups().then(|| check(&mut it.groups))?);
        if let Some((invariant, detail)) = finding.flatten() {
            self.client.report(invariant, detail);
        }
    }
}

async fn until_stopped(work: impl Future<Output = ()>, mut stop: watch::Receiver<bool>) {
    select(Box::pin(work), Box::pin(stop.wait_for(|stop| *stop))).await;
}
