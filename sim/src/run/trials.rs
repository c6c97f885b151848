//! What a broker must do at once while nothing fails: tell a waiting reader, sync what was written, and go by a setting that was
//! altered. And, where a story says so, keep up with the metadata whatever fails.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join;
use ottla_client::admin::{ConfigAlteration, ConfigResource};
use ottla_wire::records::BatchBuilder;

use super::stage::Stage;
use crate::{
    event::{TopicPartition, What},
    server::Server,
    workload::{
        consumer,
        producer::{self, Burst},
        raw::{LATEST, RawClient},
        writer::Writer,
    },
};

/// The numbers of those who write here.
const WAKER: u32 = 800_000;
const TRIER: u32 = 800_001;

/// How long a reader waits for a record, and how long after its acknowledgement he may hear of it.
const READER_WAITS: Duration = Duration::from_secs(5);
const READER_HEARS_WITHIN: Duration = Duration::from_secs(1);

/// When the record comes that he waits for.
const RECORD_COMES: Duration = Duration::from_millis(500);

/// How long a setting may take until all go by it.
const SETTING_SPREADS: Duration = Duration::from_secs(10);

/// A round of syncs, and one that takes its time.
const SYNCED_WITHIN: Duration = Duration::from_secs(1);

impl Stage {
    /// What was written is synced soon though nobody waits for it: looked at again and again until `end`, while nothing fails.
    pub(super) async fn watch_syncs(&self, end: u64) {
        let clock = self.world().clock();
        let mut before = BTreeMap::new();
        while clock.now() + (SYNCED_WITHIN.as_nanos() as u64) < end {
            clock.sleep(SYNCED_WITHIN).await;
            let mut now = BTreeMap::new();
            for server in self.servers() {
                let node = server.node();
                let logs = node.disk().unsynced_logs().into_iter();
                now.extend(logs.map(|(path, write)| ((node.id(), path), write)));
            }
            let left = now
                .iter()
                .find(|(log, write)| before.get(*log) == Some(*write));
            if let Some(((_, path), _)) = left {
                return self.broken(format!(
                    "what was written to {path} is not synced {SYNCED_WITHIN:?} later"
                ));
            }
            before = now;
        }
    }

    fn any_partition(&self, what: &str) -> TopicPartition {
        let partitions = self.partitions();
        let mut random = self.world().random(what);
        partitions[random.index(partitions.len())].clone()
    }

    /// No node is further behind another in the metadata than `lag_max`: looked at again and again until `end`.
    pub(super) async fn watch_metadata(self, lag_max: Duration, end: u64) {
        let (clock, servers) = (self.world().clock(), self.servers());
        while clock.now() + (lag_max.as_nanos() as u64) < end {
            let newest = servers.iter().filter_map(Server::applied_offset).max();
            clock.sleep(lag_max).await;
            for server in servers {
                if let (Some(applied), Some(newest)) = (server.applied_offset(), newest)
                    && applied < newest
                {
                    let name = server.node().name();
                    return self.broken(format!(
                        "{name} has the metadata up to {applied}; another node had it up to {newest} {lag_max:?} ago"
                    ));
                }
            }
        }
    }

    /// One who waits at a log's end is told of a record as soon as it is there.
    pub(super) async fn wake_a_reader(&self) {
        let io = self.judge().start();
        let clock = self.world().clock();
        let partition = self.any_partition("a reader waits");
        let mut raw = RawClient::new(io.clone(), self.bootstrap());
        let Ok((end, _)) = raw.list_offset(&partition, LATEST).await else {
            return;
        };
        let writing = async {
            clock.sleep(RECORD_COMES).await;
            let burst = Burst {
                producer: WAKER,
                partition: partition.clone(),
                records: 1,
            };
            let mut random = self.world().random("what he waits for");
            let (recorder, bootstrap) = (self.world().recorder(), self.bootstrap());
            producer::burst(&io, recorder, &bootstrap, burst, &mut random).await;
            clock.now()
        };
        let waiting = async {
            let page = raw.fetch(&partition, end, READER_WAITS).await;
            (page, clock.now())
        };
        let ((page, heard_at), written_at) = join(waiting, writing).await;
        let now = raw.list_offset(&partition, LATEST).await;
        let is_there = now.is_ok_and(|(now, _)| now > end);
        let late = Duration::from_nanos(heard_at.saturating_sub(written_at));
        if is_there && page.is_ok() && late > READER_HEARS_WITHIN {
            self.broken(format!(
                "who waited at the end of {partition} heard of a record {late:.1?} after it was acknowledged"
            ));
        }
    }

    /// What is altered of a topic counts for what is written next.
    pub(super) async fn alter_a_topic(&self) {
        let io = self.judge().start();
        let clock = self.world().clock();
        let partition = self.any_partition("a topic is altered");
        let Some(admin) = consumer::admin(io.clone(), &self.bootstrap()) else {
            return;
        };
        let topic = ConfigResource::topic(partition.name());
        let wanted = [ConfigAlteration::set(
            "message.timestamp.type",
            "LogAppendTime",
        )];
        if admin.alter_configs(&topic, &wanted, false).await.is_err() {
            return;
        }
        let recorder = self.world().recorder().clone();
        let mut writer = Writer::new(io, recorder, self.bootstrap(), TRIER);
        let deadline = clock.now() + SETTING_SPREADS.as_nanos() as u64;
        while clock.now() < deadline {
            let written = writer.write(&partition, BatchBuilder::new()).await;
            if written.is_ok_and(|written| written.append_time >= 0) {
                return;
            }
            clock.sleep(Duration::from_millis(200)).await;
        }
        self.broken(format!(
            "{partition} does not go by a setting {SETTING_SPREADS:?} after that was altered"
        ));
    }

    fn broken(&self, text: String) {
        let recorder = self.world().recorder();
        recorder.record(self.judge().id(), What::Violation(text));
    }
}
