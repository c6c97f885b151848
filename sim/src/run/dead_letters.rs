//! Compares the share group's dead letters with what its members have done.

use std::{pin::pin, time::Duration};

use futures_util::future::select;
use ottla_client::{
    Client, TopicPartition,
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord},
};
use ottla_core::share::dead_letters::HEADERS;

use super::harness::Harness;
use crate::{
    event::NodeId,
    ground_truth::{self, Finding, GroupLedger, WRONG_DEAD_LETTER},
    settings::{DEAD_LETTER_PARTITIONS, DEAD_LETTERS, QUEUE},
    workload::{groups::sharer, producer::short_timeouts},
};

/// Covers the sessions of killed members, after which every share partition is loaded.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs `check` unless the logs of the group or of its dead letters may have lost records.
fn ledger(check: impl FnOnce(&mut GroupLedger) -> Option<Finding>) -> Option<Finding> {
    ground_truth::with(|it| it.has_intact_dead_letters().then(|| check(&mut it.groups)))??
}

impl Harness {
    /// Reads the dead letters until none is missing. The sharers must be running.
    pub(super) async fn check_dead_letters(&self) {
        if self.scenario().dead_letter_topic().is_none() {
            return;
        }
        let complete =
            self.expect_within(COMPLETION_TIMEOUT, || ledger(|it| it.missing_dead_letter()));
        select(pin!(self.read_dead_letters()), pin!(complete)).await;
    }

    /// Never completes.
    async fn read_dead_letters(&self) {
        let (io, config) = (self.checker_node().start(), short_timeouts("dead-letters"));
        let client = Client::new(io, [self.bootstrap()], config).expect("the address is valid");
        let config = ConsumerConfig {
            auto_commit: false,
            auto_offset_reset: AutoOffsetReset::Earliest,
            fetch_max_wait: POLL_TIMEOUT,
            ..ConsumerConfig::default()
        };
        let mut consumer = Consumer::with_client(client, config);
        let partitions = 0..DEAD_LETTER_PARTITIONS;
        consumer.assign(partitions.map(|index| TopicPartition::new(DEAD_LETTERS, index)));
        loop {
            let Ok(letters) = consumer.poll(POLL_TIMEOUT).await else {
                self.world().clock().sleep(POLL_TIMEOUT).await;
                continue;
            };
            // The run's last writes have no headers.
            for letter in letters.iter().filter(|it| !it.headers.is_empty()) {
                if let Some((invariant, detail)) = ledger(|it| check(it, letter)) {
                    let recorder = self.world().recorder();
                    recorder.violation(NodeId::WORLD, invariant, detail);
                }
            }
        }
    }
}

fn check(ledger: &mut GroupLedger, letter: &ConsumerRecord) -> Option<Finding> {
    let [topic, partition, offset, group, count, _] = HEADERS.map(|name| {
        let header = letter.headers.iter().find(|it| it.key == name);
        let value = header.and_then(|it| it.value.as_deref());
        String::from_utf8_lossy(value.unwrap_or_default())
    });
    match (partition.parse::<i32>(), offset.parse(), count.parse()) {
        (Ok(partition), Ok(offset), Ok(count))
            if (&*topic, &*group) == (QUEUE, sharer::GROUP)
                && partition % DEAD_LETTER_PARTITIONS == letter.partition =>
        {
            ledger.on_dead_letter(((partition, offset), count), &letter.value_text())
        }
        _ => Some((
            WRONG_DEAD_LETTER,
            format!("misplaced or malformed: {letter:?}"),
        )),
    }
}
