//! Batches that no ordinary producer sends.
//!
//! The leader must reject a batch that is corrupted in transit, malformed, or from a fenced
//! producer epoch. It must accept one whose sequence number wraps, or whose fault it can correct.

use ottla_wire::{
    ErrorCode,
    records::{BatchBuilder, Compression},
};

use super::{
    invalid_batches::{CRC_START, Correctable, Malformed},
    raw::RawError,
    writer::Writer,
};
use crate::{
    event::{EventKind, Recorder, TopicPartition},
    io::SimIo,
    random::SimRandom,
};

/// The configuration of a faulty producer.
#[derive(Clone, Debug)]
pub struct FaultyProducerPlan {
    /// The first producer number. Later producers count up from it.
    pub number: u32,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The partitions to produce to.
    pub partitions: Vec<TopicPartition>,
}

pub(super) struct FaultyProducer {
    io: SimIo,
    recorder: Recorder,
    writer: Writer,
    partitions: Vec<TopicPartition>,
}

impl FaultyProducer {
    pub(super) fn new(io: SimIo, recorder: Recorder, plan: FaultyProducerPlan) -> Self {
        let FaultyProducerPlan {
            number,
            bootstrap,
            partitions,
        } = plan;
        Self {
            writer: Writer::new(io.clone(), recorder.clone(), bootstrap, number),
            io,
            recorder,
            partitions,
        }
    }

    /// Runs one randomly chosen case.
    pub(super) async fn send_random_case(&mut self, random: &mut SimRandom) {
        let partition = self.partitions[random.index(self.partitions.len())].clone();
        match random.within(0..=8) {
            0 | 1 => self.send_corrupted(&partition, random).await,
            2 | 3 => self.send_fenced_epoch(&partition).await,
            4 => self.send_wrapped_sequence(&partition).await,
            5 | 6 => self.send_malformed(&partition, random).await,
            _ => self.send_correctable(&partition, random).await,
        }
    }

    /// Sends a batch with one flipped bit.
    async fn send_corrupted(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let batch = self.writer.batch(partition, BatchBuilder::new());
        let mut corrupted = batch.to_vec();
        let at = random.within(CRC_START as u64..=corrupted.len() as u64 - 1) as usize;
        corrupted[at] ^= 1 << random.index(8);
        let corrupted = corrupted.into();
        if self.writer.raw.produce(partition, corrupted).await.is_ok() {
            self.report_accepted(partition, "was corrupted in transit");
        }
    }

    async fn send_malformed(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let (fault, codec) = (Malformed::random(random), random.pick(&Compression::ALL));
        let batch = fault.apply(&self.writer.batch(partition, BatchBuilder::new()), codec);
        if self.writer.raw.produce(partition, batch).await.is_ok() {
            self.report_accepted(partition, &format!("is malformed ({fault:?}, {codec})"));
        }
    }

    async fn send_correctable(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let (fault, codec) = (
            random.pick(&Correctable::ALL),
            random.pick(&Compression::ALL),
        );
        self.writer.next_producer();
        let batch = fault.apply(&self.writer.batch(partition, BatchBuilder::new()), codec);
        let rejected = RawError::Answered(ErrorCode::InvalidRecord);
        if self.writer.send(partition, batch).await.err() == Some(rejected) {
            self.report_violation(format!(
                "{partition} rejects a batch that Kafka accepts ({fault:?}, {codec})"
            ));
        }
    }

    /// Produces in two consecutive producer epochs, then sends a batch with the fenced epoch.
    async fn send_fenced_epoch(&mut self, partition: &TopicPartition) {
        let Ok(id) = self.writer.raw.producer_id().await else {
            return;
        };
        self.writer.next_producer();
        for epoch in 0..2 {
            let batch = BatchBuilder::new().producer(id, epoch, 0);
            if self.writer.write(partition, batch).await.is_err() {
                return;
            }
        }
        let fenced = BatchBuilder::new().producer(id, 0, 0);
        let fenced = self.writer.batch(partition, fenced);
        if self.writer.raw.produce(partition, fenced).await.is_ok() {
            self.report_accepted(partition, "has a fenced producer epoch");
        }
    }

    /// The sequence number after `i32::MAX` is 0 (KIP-98).
    async fn send_wrapped_sequence(&mut self, partition: &TopicPartition) {
        let Ok(id) = self.writer.raw.producer_id().await else {
            return;
        };
        self.writer.next_producer();
        let largest = BatchBuilder::new().producer(id, 0, i32::MAX);
        if self.writer.write(partition, largest).await.is_err() {
            return;
        }
        let next = BatchBuilder::new().producer(id, 0, 0);
        let rejected = RawError::Answered(ErrorCode::OutOfOrderSequenceNumber);
        if self.writer.write(partition, next).await.err() == Some(rejected) {
            self.report_violation(format!(
                "{partition} rejects a batch whose sequence number wraps to 0"
            ));
        }
    }

    fn report_accepted(&self, partition: &TopicPartition, problem: &str) {
        self.report_violation(format!(
            "{partition} has acknowledged a batch that {problem}"
        ));
    }

    fn report_violation(&self, text: String) {
        let node = self.io.process().node();
        self.recorder.record(node, EventKind::Violation(text));
    }
}
