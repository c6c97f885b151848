//! The largest record that `ottla produce` can send to a topic.

use std::time::Duration;

use ottla_client::{
    admin::{Admin, ConfigResource},
    producer::Record,
};
use ottla_io::{Clock as _, real::RealIo};
use ottla_wire::records::{BatchBuilder, RecordHeader};

/// Kafka's default `message.max.bytes`, for a cluster that does not describe its configuration.
const DEFAULT_BATCH_BYTES: usize = 1_048_588;

/// Kafka's default `socket.request.max.bytes`.
const DEFAULT_REQUEST_BYTES: usize = 100 << 20;

/// An upper bound on the bytes of a Produce request other than its one batch.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

/// The broker applies its limit to the compressed batch, so a compressed record may be larger.
/// This bounds it before compression, unless the topic accepts more.
const UNCOMPRESSED_BYTES_MAX: usize = 32 << 20;

/// How long to wait for a configuration value before using the default.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A limit on the size of a batch before compression.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimit {
    pub(super) bytes: usize,
    /// Where the limit comes from, for error messages.
    pub(super) source: &'static str,
}

impl SizeLimit {
    /// Reads the limit from the configuration of the topic and of one broker.
    pub(super) async fn of(io: &RealIo, admin: &Admin<RealIo>, topic: &str, broker: i32) -> Self {
        let number = async |resource: &ConfigResource, key: &str| {
            let keys = [key.into()];
            let described = admin.describe_configs(resource, Some(&keys));
            let entries = io.timeout(DESCRIBE_TIMEOUT, described).await?.ok()?;
            entries
                .first()?
                .value
                .as_ref()?
                .trim()
                .parse::<usize>()
                .ok()
        };
        let (topic, broker) = (ConfigResource::topic(topic), ConfigResource::broker(broker));
        let (bytes, source) = if let Some(bytes) = number(&topic, "max.message.bytes").await {
            (bytes, "the topic's max.message.bytes")
        } else if let Some(bytes) = number(&broker, "message.max.bytes").await {
            // A topic that is created automatically inherits this value.
            (bytes, "the broker's message.max.bytes")
        } else {
            (DEFAULT_BATCH_BYTES, "the default max.message.bytes")
        };
        if bytes > DEFAULT_BATCH_BYTES {
            // A broker closes the connection on a larger request, and the producer would retry.
            let request = number(&broker, "socket.request.max.bytes").await;
            let request = request.unwrap_or(DEFAULT_REQUEST_BYTES);
            let batch = request.saturating_sub(REQUEST_OVERHEAD_BYTES);
            if batch < bytes {
                return Self {
                    bytes: batch,
                    source: "the broker's socket.request.max.bytes, less the request header",
                };
            }
        }
        Self { bytes, source }
    }

    /// The limit for records that the producer compresses.
    pub(super) fn before_compression(self) -> Self {
        if self.bytes >= UNCOMPRESSED_BYTES_MAX {
            return self;
        }
        Self {
            bytes: UNCOMPRESSED_BYTES_MAX,
            source: "the limit before compression",
        }
    }

    /// Whether a batch of this record alone is within the limit.
    pub(super) fn allows(self, record: &Record) -> bool {
        let headers = record.headers.iter().map(|header| RecordHeader {
            key: header.key.as_bytes(),
            value: header.value.as_deref(),
        });
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let (headers, mut batch) = (headers.collect::<Vec<_>>(), BatchBuilder::new());
        // `size_with` is an upper bound, so only a record near the limit is copied to measure it.
        batch.size_with(key, value, &headers) <= self.bytes
            || (batch.push_at(0, 0, key, value, &headers).is_ok() && batch.size() <= self.bytes)
    }
}
