//! After the faults, every partition must accept a write, and the group must commit it.

use std::{fmt::Display, time::Duration};

use futures_util::future::join_all;
use ottla_client::producer::{Producer, Record};

use super::harness::{Harness, MEMBERS};
use crate::{
    event::{NodeId, TopicPartition},
    ground_truth,
    settings::{OUTPUT, QUEUE},
    workload::{
        consumer,
        producer::{self, short_timeouts},
        raw::{EARLIEST, RawClient},
    },
};

const LAST_PRODUCER: u32 = 900_000;

/// Covers a rebalance that waits for a lost member.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(40);

impl Harness {
    /// Writes to the partitions of the history's clients. Returns the offset of each record.
    pub(super) async fn write_to_every_partition(&self) -> Vec<(TopicPartition, i64)> {
        let (io, mut offsets) = (self.checker_node().start(), Vec::new());
        let mut partitions = self.unkeyed_partitions();
        partitions.retain(|it| !self.is_destroyed(it));
        let results = producer::write_one_each(
            &io,
            self.world().recorder(),
            &self.bootstrap(),
            LAST_PRODUCER,
            &partitions,
        )
        .await;
        for (partition, result) in partitions.into_iter().zip(results) {
            match result {
                Ok(offset) => offsets.push((partition, offset)),
                Err(error) => self.report_unwritable(&partition, error),
            }
        }
        offsets
    }

    /// Writes to the other partitions whose topic `is_selected`. Only copiers write their output.
    pub(super) async fn write_to_model_partitions(&self, is_selected: fn(&str) -> bool) {
        let (mut partitions, others) = (self.all_partitions(), self.partitions());
        partitions.retain(|it| {
            !others.contains(it)
                && it.name() != OUTPUT
                && is_selected(it.name())
                && !self.is_destroyed(it)
        });
        if partitions.is_empty() || self.scenario().write_restriction().is_some() {
            return;
        }
        let builder = Producer::builder(self.checker_node().start(), [self.bootstrap()]);
        let producer = &builder
            .client(short_timeouts("last"))
            .build()
            .expect("the configuration is valid");
        join_all(partitions.iter().map(|partition| async move {
            let record = Record::to(partition.name())
                .partition(partition.partition)
                .key("last")
                .value("last");
            match producer.send(record).await {
                Ok(written)
                    if partition.name() == QUEUE
                        && self.workload().sharers > 0
                        && written.offset >= 0 =>
                {
                    ground_truth::with(|it| {
                        it.groups.on_produced((partition.partition, written.offset))
                    });
                }
                Ok(_) => {}
                Err(error) => self.report_unwritable(&partition, error),
            }
        }))
        .await;
    }

    /// Unlike a stuck client, this is not excused by damage to another partition.
    fn report_unwritable(&self, partition: &impl Display, error: impl Display) {
        let detail = format!("{partition} accepts no write after the faults: {error}");
        self.world()
            .recorder()
            .violation(NodeId::WORLD, "stuck_operation", detail);
    }

    /// Waits until the owner of each partition has committed the record at this offset. If
    /// retention deletes the record first, another one takes its place.
    pub(super) async fn wait_for_commits(&self, written: &[(TopicPartition, i64)]) {
        let (io, clock) = (self.checker_node().start(), self.world().clock());
        let mut raw = RawClient::new(io.clone(), self.bootstrap());
        let Some(admin) = consumer::admin(io.clone(), &self.bootstrap()) else {
            return;
        };
        let (recorder, bootstrap) = (self.world().recorder(), self.bootstrap());
        let mut number = LAST_PRODUCER;
        for (partition, offset) in written {
            let commits = async {
                let mut newest = *offset;
                while !consumer::committed(&admin, MEMBERS, partition)
                    .await
                    .is_ok_and(|it| it > *offset)
                {
                    let start = raw.list_offset(partition, EARLIEST).await;
                    if start.is_ok_and(|it| it.0 > newest) {
                        number += 1;
                        let to = std::slice::from_ref(partition);
                        let sent = producer::write_one_each(&io, recorder, &bootstrap, number, to);
                        newest = sent.await.into_iter().flatten().fold(newest, i64::max);
                    }
                    clock.sleep(Duration::from_millis(100)).await;
                }
            };
            if !self.with_timeout(COMMIT_TIMEOUT, commits).await {
                return self.report_stuck(format!("group {MEMBERS} has not committed offset {offset} of {partition} within {COMMIT_TIMEOUT:?}"));
            }
        }
    }
}
