//! The transactional clients: transactors build their own requests, and copiers use `ottla-client`.

pub(crate) mod copier;
mod fatal_errors;
pub(super) mod messages;
mod offset_reader;
pub(crate) mod transactor;

use std::{collections::BTreeSet, time::Duration};

use ottla_client::producer::{Producer, Record, TransactionError};
use ottla_core::metadata::features::Levels;
use ottla_io::Clock as _;

pub(super) use self::fatal_errors::IdleSince;
use super::{model_reader::ModelClient, producer::short_timeouts, raw::RawClient};
use crate::{
    comparisons,
    ground_truth::{self, Intent},
    settings::TABLE,
};

const FAILED: &str = "failed_transaction";

pub(crate) const INVARIANT: (&str, &str) = (
    FAILED,
    "A producer gets a fatal error only after a timeout, a delayed request or a timestamp that is too far ahead, and no error without faults. After the faults, every transactional id commits.",
);

/// `transaction.timeout.ms`.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// What a transactional client does.
pub(crate) struct TransactionPlan {
    pub(crate) client: ModelClient,
    /// The same for all processes of a node.
    pub(crate) transactional_id: String,
    /// The feature levels with which the cluster was formatted.
    pub(crate) levels: Levels,
    pub(crate) is_fault_free: bool,
    /// `transactional.id.expiration.ms`, if the scenario sets it.
    pub(crate) id_expiration: Option<Duration>,
    /// How long the workload runs before the final checks, which may restart a broker.
    pub(crate) duration: Duration,
}

impl TransactionPlan {
    /// Whether a feature has this level by now. As with a real client, the first broker that
    /// responds decides, and the others may not know of an upgrade yet.
    async fn has_feature(&self, feature: &str, level: i16) -> bool {
        if self
            .levels
            .iter()
            .any(|it| it.0 == feature && it.1 >= level)
        {
            return true;
        }
        for broker in self.client.bootstrap.split(',') {
            let mut raw = RawClient::new(self.client.io.clone(), broker.to_owned());
            if let Some(Ok(levels)) = self
                .client
                .io
                .timeout(TIMEOUT / 4, raw.feature_levels())
                .await
            {
                return levels.get(feature).is_some_and(|it| *it >= level);
            }
        }
        false
    }
}

pub(super) fn record(name: &str, intent: Intent) {
    ground_truth::with(|it| it.ledger.record(name, intent));
}

/// Registers a transactional id, and gives access to its unanswered requests.
fn unanswered<T>(id: &str, update: impl FnOnce(&mut BTreeSet<u64>) -> T) -> Option<T> {
    ground_truth::with(|it| update(it.ledger.unanswered.entry(id.to_owned()).or_default()))
}

/// Requires this transactional id to commit after the faults.
pub(super) fn register(id: &str) {
    unanswered(id, |_| ());
}

/// Commits one transaction as a new producer with this id. The faults must have ended.
pub(crate) async fn commit_once(
    client: &ModelClient,
    (id, topic): (String, &str),
    timeout: Duration,
) {
    let name = format!("last-{id}-{}", client.number);
    let transact = async {
        let builder = Producer::builder(client.io.clone(), [&client.bootstrap])
            .client(short_timeouts("last"));
        let mut producer = builder.transactional(id.as_str(), timeout).await?;
        producer
            .send(
                Record::to(topic)
                    .key(id.clone())
                    .value(format!("[txn {name}]")),
            )
            .await?;
        producer.commit().await?;
        Ok::<_, TransactionError>(())
    };
    comparisons::count(FAILED);
    match transact.await {
        Ok(()) if topic == TABLE => record(&name, Intent::Committed(1)),
        // The other topics have no model of their records.
        Ok(()) => {}
        Err(error) => client.report(
            FAILED,
            format!("{id} cannot commit after the faults: {error}"),
        ),
    }
}
