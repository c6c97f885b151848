//! What a search and a live tail share: the consumer, the limits and the output.

use std::{sync::Arc, time::Duration};

use ottla_client::consumer::{
    AutoOffsetReset, Consumer, ConsumerConfig, ConsumerError, ConsumerRecord,
};
use ottla_core::time::Instant;
use ottla_io::{Clock, real::RealIo};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{Request, payload};
use crate::{error::ApiError, identity::Identity};

/// The size of a Fetch response. A scan buffers about two for each broker.
const FETCH_BYTES_MAX: i32 = 4 << 20;

/// Bounds the memory of a highly compressed batch. A larger batch ends the scan with an error.
const BATCH_BYTES_MAX: usize = 32 << 20;

/// The limits are checked between polls, and a poll holds its records uncompressed, so a poll must
/// be small. It also visits every partition, so it may return a record for each, within this range.
const POLL_RECORDS: (usize, usize) = (32, 500);

/// How often the browser gets a progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) time: Duration,
    /// Uncompressed keys, values and headers.
    pub(super) bytes: usize,
    /// How long a fetch or a poll waits for records.
    pub(super) wait: Duration,
}

pub(super) struct Scan {
    pub(super) request: Request,
    pub(super) consumer: Consumer<RealIo>,
    /// Matches that a live tail did not send.
    pub(super) skipped: usize,
    identity: Arc<Identity>,
    limits: Limits,
    lines: mpsc::Sender<String>,
    started: Instant,
    reported: Instant,
    records: usize,
    bytes: usize,
}

impl Scan {
    pub(super) fn new(
        identity: Arc<Identity>,
        mut request: Request,
        partitions: usize,
        limits: Limits,
        lines: mpsc::Sender<String>,
    ) -> Result<Self, ApiError> {
        request.text = request.text.to_lowercase();
        let config = ConsumerConfig {
            auto_commit: false,
            // Retention may delete records during the scan.
            auto_offset_reset: AutoOffsetReset::Earliest,
            isolation_level: request.isolation(),
            fetch_max_wait: limits.wait,
            fetch_max_bytes: FETCH_BYTES_MAX,
            max_poll_records: partitions.clamp(POLL_RECORDS.0, POLL_RECORDS.1),
            max_batch_bytes: BATCH_BYTES_MAX,
            ..ConsumerConfig::default()
        };
        let client = identity.new_client().map_err(ApiError::upstream)?;
        let now = identity.target.io.now().monotonic;
        Ok(Self {
            request,
            consumer: Consumer::with_client(client, config),
            skipped: 0,
            identity,
            limits,
            lines,
            started: now,
            reported: now,
            records: 0,
            bytes: 0,
        })
    }

    pub(super) fn now(&self) -> Instant {
        self.identity.target.io.now().monotonic
    }

    /// The reason why the scan must stop, if there is one.
    pub(super) fn exceeded(&self) -> Option<&'static str> {
        if self.identity.is_revoked() {
            Some("signedOut")
        } else if self.bytes >= self.limits.bytes {
            Some("bytes")
        } else {
            (self.now().since(self.started) >= self.limits.time).then_some("time")
        }
    }

    /// Returns the next records, and reports progress when it is due.
    pub(super) async fn poll(&mut self) -> Result<Vec<ConsumerRecord>, ConsumerError> {
        if self.now().since(self.reported) >= PROGRESS_INTERVAL {
            self.report_progress().await;
        }
        // A poll of buffered records never waits, and a broker may share this runtime.
        tokio::task::yield_now().await;
        self.consumer.poll(self.limits.wait).await
    }

    /// Counts a record against the limits, and returns whether it matches.
    pub(super) fn inspect(&mut self, record: &ConsumerRecord) -> bool {
        self.records += 1;
        self.bytes += payload::size(record);
        payload::contains(record, &self.request.text)
    }

    pub(super) fn line_of(&self, record: &ConsumerRecord) -> String {
        let record = payload::to_json(record, self.request.whole);
        format!("{{\"record\":{record}}}\n")
    }

    pub(super) async fn report_progress(&mut self) {
        self.reported = self.now();
        let progress = json!({
            "records": self.records,
            "bytes": self.bytes,
            "skipped": self.skipped,
            "elapsedMs": self.reported.since(self.started).as_millis(),
        });
        self.send(json!({"progress": progress})).await;
    }

    pub(super) async fn send(&mut self, event: Value) {
        self.send_line(format!("{event}\n")).await;
    }

    pub(super) async fn send_line(&mut self, line: String) {
        // If the browser is gone, the scan's task notices and drops the scan.
        let _ = self.lines.send(line).await;
    }
}
