//! Produces one record at a time in batches that the caller controls. It serves cases that an
//! ordinary producer cannot send or whose results it does not expose.

use bytes::Bytes;
use ottla_io::Clock;
use ottla_wire::records::BatchBuilder;

use super::{
    payload,
    raw::{AppendResult, RawClient, RawError},
};
use crate::{
    event::{DeliveryGuarantee, RecordId, Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
};

/// A producer without retries. It uses `acks=all`, so acknowledged records must never be lost.
pub(crate) struct Writer {
    io: SimIo,
    recorder: Recorder,
    pub(super) raw: RawClient,
    number: u32,
    next: u64,
}

impl Writer {
    /// Creates a producer that `number` identifies in events and records.
    pub(crate) fn new(io: SimIo, recorder: Recorder, bootstrap: String, number: u32) -> Self {
        let writer = Self {
            raw: RawClient::new(io.clone(), bootstrap),
            io,
            recorder,
            number,
            next: 0,
        };
        writer.begin();
        writer
    }

    /// Switches to the next producer number and restarts the sequence.
    pub(super) fn next_producer(&mut self) {
        (self.number, self.next) = (self.number + 1, 0);
        self.begin();
    }

    fn begin(&self) {
        let (producer, promise) = (self.number, DeliveryGuarantee::Durable);
        self.work(WorkloadEvent::ProducerBegan { producer, promise });
    }

    /// Adds the next record to `batch` and builds it.
    pub(super) fn batch(&self, partition: &TopicPartition, mut batch: BatchBuilder) -> Bytes {
        let value = payload::encode(self.record(), partition, 20);
        // The first record always fits.
        let _ = batch.push(self.io.now().wall.0, None, Some(&value));
        batch.build()
    }

    /// Produces the next record in `batch`. Without a response, it is unknown whether the record
    /// was appended.
    pub(crate) async fn write(
        &mut self,
        partition: &TopicPartition,
        batch: BatchBuilder,
    ) -> Result<AppendResult, RawError> {
        let batch = self.batch(partition, batch);
        self.send(partition, batch).await
    }

    /// Sends a batch that holds the record of [`Writer::batch`].
    pub(super) async fn send(
        &mut self,
        partition: &TopicPartition,
        batch: Bytes,
    ) -> Result<AppendResult, RawError> {
        let record = self.record();
        self.next += 1;
        self.work(WorkloadEvent::Sent {
            record,
            partition: partition.clone(),
            timestamp: self.io.now().wall.0,
        });
        let written = self.raw.produce(partition, batch).await;
        let partition = partition.clone();
        self.work(match &written {
            Ok(written) => WorkloadEvent::Acknowledged {
                record,
                partition,
                offset: Some(written.offset),
            },
            Err(error) => WorkloadEvent::GaveUp {
                record,
                partition,
                error: error.to_string(),
            },
        });
        written
    }

    fn record(&self) -> RecordId {
        RecordId {
            producer: self.number,
            sequence: self.next,
        }
    }

    fn work(&self, work: WorkloadEvent) {
        self.recorder.work(self.io.process().node(), work);
    }
}
