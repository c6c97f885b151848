//! Liveness probes.
//!
//! Without faults, a broker must promptly complete a waiting fetch and apply a configuration
//! change. If the scenario sets `metadata_lag_max`, every node must also keep up with the metadata
//! log despite faults.

use std::{fmt::Display, time::Duration};

use futures_util::future::join;
use ottla_client::admin::{ConfigAlteration, ConfigResource};
use ottla_wire::records::BatchBuilder;

use super::harness::Harness;
use crate::{
    event::{EventKind, TopicPartition},
    server::Server,
    workload::{
        consumer,
        producer::{self, Burst},
        raw::{LATEST, RawClient},
        writer::Writer,
    },
};

/// The producer numbers of the probes.
const FETCH_PROBE_PRODUCER: u32 = 800_000;
const CONFIG_PROBE_PRODUCER: u32 = 800_001;

/// Whether the producer is one of the probes, and no client of the scenario.
pub(super) fn is_probe(producer: u32) -> bool {
    [FETCH_PROBE_PRODUCER, CONFIG_PROBE_PRODUCER].contains(&producer)
}

/// The maximum wait time of the probe's fetch request.
const FETCH_MAX_WAIT: Duration = Duration::from_secs(5);
/// How long after the record's acknowledgement the fetch may complete.
const FETCH_WAKEUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before producing the record that the fetch waits for.
const PRODUCE_DELAY: Duration = Duration::from_millis(500);

/// How long a configuration change may take to apply on all brokers.
const CONFIG_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Harness {
    /// A partition that is not damaged, unless all are.
    pub(super) fn any_partition(&self, label: &str) -> TopicPartition {
        let mut partitions = self.partitions();
        if !partitions.iter().all(|it| self.is_destroyed(it)) {
            partitions.retain(|it| !self.is_destroyed(it));
        }
        let mut random = self.world().random(label);
        partitions[random.index(partitions.len())].clone()
    }

    /// Checks until `end` that no node's metadata lags behind another's by more than `lag_max`.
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
                    return self.report_violation(format!(
                        "{name} has applied metadata up to offset {applied}; another node reached {newest} {lag_max:?} ago"
                    ));
                }
            }
        }
    }

    /// Checks that a fetch waiting at the log end completes as soon as a record is available.
    pub(super) async fn probe_fetch_wakeup(&self) {
        let io = self.checker_node().start();
        let clock = self.world().clock();
        let partition = self.any_partition("a reader waits");
        let mut raw = RawClient::new(io.clone(), self.bootstrap());
        let lookup = async || raw.list_offset(&partition, LATEST).await;
        let Some((end, _)) = self
            .retry(&format!("a lookup in {partition}"), lookup)
            .await
        else {
            return;
        };
        let writing = async {
            clock.sleep(PRODUCE_DELAY).await;
            let burst = Burst {
                producer: FETCH_PROBE_PRODUCER,
                partition: partition.clone(),
                records: 1,
            };
            let mut random = self.world().random("what he waits for");
            let (recorder, bootstrap) = (self.world().recorder(), self.bootstrap());
            producer::burst(&io, recorder, &bootstrap, burst, &mut random).await;
            clock.now()
        };
        let waiting = async {
            let page = raw.fetch(&partition, end, FETCH_MAX_WAIT).await;
            (page, clock.now())
        };
        let ((page, fetched_at), written_at) = join(waiting, writing).await;
        let now = raw.list_offset(&partition, LATEST).await;
        let was_appended = now.is_ok_and(|(now, _)| now > end);
        let delay = Duration::from_nanos(fetched_at.saturating_sub(written_at));
        if was_appended && page.is_ok() && delay > FETCH_WAKEUP_TIMEOUT {
            self.report_violation(format!(
                "a fetch waiting on {partition} completed {delay:.1?} after a record was acknowledged"
            ));
        }
    }

    /// Checks that a topic configuration change applies to subsequent produce requests.
    pub(super) async fn probe_config_change(&self) {
        let io = self.checker_node().start();
        let clock = self.world().clock();
        let partition = self.any_partition("a topic is altered");
        let Some(admin) = consumer::admin(io.clone(), &self.bootstrap()) else {
            return;
        };
        let topic = ConfigResource::topic(partition.name());
        let alterations = [ConfigAlteration::set(
            "message.timestamp.type",
            "LogAppendTime",
        )];
        let change = async || admin.alter_configs(&topic, &alterations, false).await;
        if self.retry("a configuration change", change).await.is_none() {
            return;
        }
        let recorder = self.world().recorder().clone();
        let mut writer = Writer::new(io, recorder, self.bootstrap(), CONFIG_PROBE_PRODUCER);
        let deadline = clock.now() + CONFIG_CHANGE_TIMEOUT.as_nanos() as u64;
        while clock.now() < deadline {
            let written = writer.write(&partition, BatchBuilder::new()).await;
            if written.is_ok_and(|written| written.append_time >= 0) {
                return;
            }
            clock.sleep(Duration::from_millis(200)).await;
        }
        self.report_violation(format!(
            "{partition} has not applied a configuration change after {CONFIG_CHANGE_TIMEOUT:?}"
        ));
    }

    /// Repeats a request that a probe needs. Reports a violation unless it succeeds in time.
    async fn retry<T, E: Display>(
        &self,
        what: &str,
        mut request: impl AsyncFnMut() -> Result<T, E>,
    ) -> Option<T> {
        let clock = self.world().clock();
        let deadline = clock.now() + self.scenario().expect.within.0.as_nanos() as u64;
        loop {
            match request().await {
                Ok(response) => return Some(response),
                Err(_) if clock.now() < deadline => clock.sleep(Duration::from_millis(200)).await,
                Err(error) => {
                    self.report_violation(format!("{what} fails after the faults: {error}"));
                    return None;
                }
            }
        }
    }

    fn report_violation(&self, text: String) {
        let recorder = self.world().recorder();
        recorder.record(self.checker_node().id(), EventKind::Violation(text));
    }
}
