//! A `read_committed` consumer that repeatedly reads logs from their start. The ground truth's
//! model of each log checks what it sees.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ottla_client::{
    IsolationLevel,
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord},
};
use ottla_io::Clock as _;

use super::producer::short_timeouts;
use crate::{
    comparisons,
    event::{Recorder, StoredRecord, TopicPartition, headers_digest},
    ground_truth::{self, Model},
    io::SimIo,
    random::SimRandom,
};

const WRONG_READ: &str = "wrong_committed_read";

pub(crate) const INVARIANT: (&str, &str) = (
    WRONG_READ,
    "A read_committed consumer gets no aborted or undecided record, and skips only those that may be absent.",
);

/// A client of partitions that have a model.
#[derive(Clone)]
pub(crate) struct ModelClient {
    pub(crate) io: SimIo,
    pub(crate) recorder: Recorder,
    /// Unique for each process with the same role.
    pub(crate) number: u32,
    pub(crate) bootstrap: String,
    pub(crate) partitions: Vec<TopicPartition>,
    pub(crate) rack: Option<String>,
}

impl ModelClient {
    pub(super) fn report(&self, invariant: &'static str, detail: String) {
        self.recorder
            .violation(self.io.process().node(), invariant, detail);
    }

    /// Reports the error of `check`, unless the partition may have lost records since `history`.
    pub(super) fn check(
        &self,
        invariant: &'static str,
        (dir, history): (&str, Option<i32>),
        check: impl FnOnce(&Model, u64) -> Result<(), String>,
    ) {
        let now = self.recorder.lock().last_at();
        let checked =
            ground_truth::with(|it| it.model(dir, history?).map(|model| check(model, now)));
        let checked = checked.flatten().inspect(|_| comparisons::count(invariant));
        if let Some(Err(detail)) = checked {
            self.report(invariant, format!("{dir}: {detail}"));
        }
    }

    pub(super) async fn read(&self, mut random: SimRandom) {
        loop {
            let config = ConsumerConfig {
                client: short_timeouts("reader"),
                isolation_level: IsolationLevel::ReadCommitted,
                client_rack: self.rack.as_deref().map(Into::into),
                auto_offset_reset: AutoOffsetReset::Earliest,
                max_partition_fetch_bytes: random.pick(&[1, 500, 100_000]),
                ..ConsumerConfig::default()
            };
            let Ok(mut consumer) = Consumer::new(self.io.clone(), [&self.bootstrap], config) else {
                return;
            };
            let partitions = self.partitions.iter();
            consumer.assign(
                partitions.map(|it| ottla_client::TopicPartition::new(it.name(), it.partition)),
            );
            let mut positions = BTreeMap::new();
            let histories = BTreeMap::from_iter(
                self.partitions
                    .iter()
                    .map(|it| (it.to_string(), served_history(it))),
            );
            for _ in 0..random.within(5..=60) {
                for record in consumer
                    .poll(Duration::from_millis(100))
                    .await
                    .unwrap_or_default()
                {
                    let (dir, offset) = (
                        format!("{}-{}", record.topic, record.partition),
                        record.offset,
                    );
                    let from = positions.insert(dir.clone(), offset + 1).unwrap_or(0);
                    self.check(WRONG_READ, (&dir, histories[&dir]), |model, now| {
                        model.check_read(from, (offset, &stored(record)), now)
                    });
                }
                self.io.sleep(random.micros(0..=50_000)).await;
            }
        }
    }
}

/// Call this before the request whose response is checked.
pub(super) fn served_history(partition: &impl ToString) -> Option<i32> {
    ground_truth::with(|it| it.served_history(&partition.to_string()))?
}

fn stored(record: ConsumerRecord) -> StoredRecord {
    let headers = record.headers.iter();
    StoredRecord {
        headers: headers_digest(
            headers.map(|it| (it.key.as_bytes(), it.value.as_ref().map(Bytes::as_ref))),
        ),
        key: record.key,
        value: record.value,
        timestamp: record.timestamp,
    }
}
