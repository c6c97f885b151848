//! The transactional clients' part of a run.

use std::time::Duration;

use futures_util::future::join_all;

use super::harness::Harness;
use crate::{
    event::{NodeId, TopicPartition},
    ground_truth,
    settings::{QUEUE, TABLE},
    workload::{
        model_reader::ModelClient,
        transactional::{self, TransactionPlan},
    },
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
        TransactionPlan {
            client: ModelClient {
                partitions: partitions.collect(),
                ..client
            },
            transactional_id: node_name.to_owned(),
            levels: scenario.cluster.levels().unwrap_or_default(),
            is_fault_free: self.is_undisturbed(),
            id_expiration: (scenario.cluster.config)
                .get("transactional.id.expiration.ms")
                .and_then(|it| it.trim().parse().ok())
                .map(Duration::from_millis),
            duration: scenario.workload.duration.0,
        }
    }

    /// Waits until every transaction has ended and, `with_copies`, every input has its output.
    pub(super) async fn wait_for_transactions(&self, with_copies: bool) -> bool {
        self.expect_within(COMPLETION_TIMEOUT, || {
            ground_truth::with(|it| it.unfinished_transaction(with_copies))?
        })
        .await
    }

    /// Commits once more with each transactional id, and checks all transactions. The clients must
    /// have stopped. Each call needs another `round`.
    pub(super) async fn check_transactions(&self, round: u32) {
        let recorder = self.world().recorder();
        // A new producer would abort a hanging transaction, and so hide it.
        if !self.wait_for_transactions(false).await {
            return;
        }
        let ids = ground_truth::with(|it| {
            it.has_intact_transactions()
                .then(|| it.ledger.unanswered.clone())
        });
        let ids = ids.filter(|_| self.scenario().write_restriction().is_none());
        let limits = self
            .scenario()
            .broker_values("transaction.max.timeout.ms")
            .filter_map(|it| it.parse().ok());
        let timeout = limits
            .map(Duration::from_millis)
            .fold(COMPLETION_TIMEOUT, Duration::min);
        let client = ModelClient {
            io: self.checker_node().start(),
            recorder: recorder.clone(),
            number: round,
            bootstrap: self.bootstrap(),
            partitions: Vec::new(),
            rack: None,
        };
        let topic = match self.scenario().transaction_topics().is_empty() {
            true => QUEUE,
            false => TABLE,
        };
        join_all(
            ids.flatten()
                .unwrap_or_default()
                .into_keys()
                .map(|id| transactional::commit_once(&client, (id, topic), timeout)),
        )
        .await;
        if !self.wait_for_transactions(false).await {
            return;
        }
        for (invariant, detail) in
            ground_truth::with(|it| it.check_transactions()).unwrap_or_default()
        {
            recorder.violation(NodeId::WORLD, invariant, detail);
        }
    }
}
