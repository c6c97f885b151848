//! The producer's settings.

use std::time::Duration;

use ottla_wire::records::Compression;

use super::accumulator::AccumulatorConfig;
use super::partition::QueueConfig;
use crate::client::ClientConfig;

/// When a record counts as acknowledged (`acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0`: once it is written to the socket.
    None,
    /// `acks=1`: once the leader has appended it.
    Leader,
    /// `acks=all`: once all in-sync replicas have it. Ottla also syncs it to disk.
    All,
}

impl Acks {
    pub(crate) fn code(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

/// Settings of a producer, with Kafka's names and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerConfig {
    /// Connection, timeout and retry settings.
    pub client: ClientConfig,
    /// `acks`: when a record counts as acknowledged.
    pub acks: Acks,
    /// `enable.idempotence`. Ignored unless `acks` is [`Acks::All`].
    pub idempotent: bool,
    /// `compression.type`: the codec applied to each batch.
    pub compression: Compression,
    /// `batch.size`: a batch is sent once it has this many bytes. While it waits for earlier
    /// requests it can grow to 1 MB. 0 disables batching.
    pub batch_size: usize,
    /// `linger.ms`: how long to wait for a batch to fill.
    pub linger: Duration,
    /// `buffer.memory`: the limit on unacknowledged record bytes. Sending blocks when it is
    /// reached.
    pub buffer_memory: usize,
    /// `max.request.size`: limits the size of a request, and so of a record, in bytes.
    pub max_request_size: usize,
    /// `max.block.ms`: how long sending may block for buffer memory or metadata.
    pub max_block: Duration,
    /// `delivery.timeout.ms`: how long a record may take, retries included.
    pub delivery_timeout: Duration,
    /// `max.in.flight.requests.per.connection`; at most 5 with idempotence.
    pub max_in_flight: usize,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        let client = ClientConfig {
            client_id: "ottla-producer".to_owned(),
            ..ClientConfig::default()
        };
        Self {
            client,
            acks: Acks::All,
            idempotent: true,
            compression: Compression::None,
            batch_size: 16 << 10,
            linger: Duration::from_millis(5),
            buffer_memory: 32 << 20,
            max_request_size: 1 << 20,
            max_block: Duration::from_secs(60),
            delivery_timeout: Duration::from_secs(120),
            max_in_flight: MAX_IN_FLIGHT,
        }
    }
}

/// Slightly below the default `message.max.bytes` of brokers.
const GROWN_SIZE_MAX: usize = 1_000_000;

/// A broker deduplicates only the last five batches of a producer (KIP-98).
const MAX_IN_FLIGHT: usize = 5;

impl ProducerConfig {
    pub(crate) fn is_idempotent(&self) -> bool {
        self.idempotent && self.acks == Acks::All
    }

    pub(crate) fn accumulator(&self) -> AccumulatorConfig {
        let idempotent = self.is_idempotent();
        let limit = if idempotent {
            MAX_IN_FLIGHT
        } else {
            usize::MAX
        };
        AccumulatorConfig {
            queue_config: QueueConfig {
                idempotent,
                max_in_flight: self.max_in_flight.clamp(1, limit),
            },
            batch_size: self.batch_size,
            grown_size: match self.batch_size {
                0 => 0,
                _ => self.max_request_size.min(GROWN_SIZE_MAX),
            },
            max_request_size: self.max_request_size,
            linger: self.linger,
            delivery_timeout: self.delivery_timeout,
            compression: self.compression,
        }
    }
}
