//! The transactional clients' part of a run.

use std::time::Duration;

use ottla_core::metadata::features::TRANSACTION_VERSION;

use super::harness::Harness;
use crate::{
    event::{NodeId, TopicPartition},
    ground_truth::{self, HANGING},
    workload::{model_reader::ModelClient, transactional::TransactionPlan},
};

/// Covers a transaction's timeout, and requests that were in flight when the faults ended.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(60);

impl Harness {
    pub(super) fn transaction_plan(&self, node_name: &str, client: ModelClient) -> TransactionPlan {
        let scenario = self.scenario();
        let partitions = scenario.transaction_topics().into_iter().flat_map(|topic| {
            (0..topic.partitions).map(move |partition| TopicPartition {
                topic: topic.name.as_str().into(),
                partition,
            })
        });
        let levels = scenario.cluster.levels().unwrap_or_default();
        TransactionPlan {
            client: ModelClient {
                partitions: partitions.collect(),
                ..client
            },
            transactional_id: node_name.to_owned(),
            has_version_2: levels
                .iter()
                .any(|(name, level)| name == TRANSACTION_VERSION && level >= 2),
            is_fault_free: scenario.is_fault_free(),
        }
    }

    /// Waits until every transaction has ended, and checks them all. The clients must have stopped.
    pub(super) async fn check_transactions(&self) {
        let (clock, recorder) = (self.world().clock(), self.world().recorder());
        let deadline = clock.now() + COMPLETION_TIMEOUT.as_nanos() as u64;
        while let Some(record) = ground_truth::with(|it| it.first_pending_record()).flatten() {
            if clock.now() > deadline {
                let detail = format!(
                    "the transaction of {record} is open {COMPLETION_TIMEOUT:?} after its producer stopped"
                );
                return recorder.violation(NodeId::WORLD, HANGING, detail);
            }
            clock.sleep(Duration::from_millis(200)).await;
        }
        for (invariant, detail) in
            ground_truth::with(|it| it.check_transactions()).unwrap_or_default()
        {
            recorder.violation(NodeId::WORLD, invariant, detail);
        }
    }
}
