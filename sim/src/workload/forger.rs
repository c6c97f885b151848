//! Batches that no ordinary producer sends.
//!
//! The leader must reject a batch that is corrupted in transit, malformed, or from a fenced producer
//! epoch. It must accept one whose sequence number wraps, or whose fault it can correct.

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
    event::{Recorder, TopicPartition, What},
    io::SimIo,
    random::SimRandom,
};

/// Where it sends them, and as whom.
#[derive(Clone, Debug)]
pub struct ForgerPlan {
    /// Its first producer's number; there are more from there on.
    pub number: u32,
    /// Where the brokers are.
    pub bootstrap: String,
    /// The partitions that it writes to.
    pub partitions: Vec<TopicPartition>,
}

pub(super) struct Forger {
    io: SimIo,
    recorder: Recorder,
    writer: Writer,
    partitions: Vec<TopicPartition>,
}

impl Forger {
    pub(super) fn new(io: SimIo, recorder: Recorder, plan: ForgerPlan) -> Self {
        let ForgerPlan {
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

    /// Sends one of them.
    pub(super) async fn forge(&mut self, random: &mut SimRandom) {
        let partition = self.partitions[random.index(self.partitions.len())].clone();
        match random.within(0..=8) {
            0 | 1 => self.change(&partition, random).await,
            2 | 3 => self.come_late(&partition).await,
            4 => self.go_round(&partition).await,
            5 | 6 => self.send_malformed(&partition, random).await,
            _ => self.send_correctable(&partition, random).await,
        }
    }

    /// A batch of which one bit is another one.
    async fn change(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let batch = self.writer.batch(partition, BatchBuilder::new());
        let mut changed = batch.to_vec();
        let at = random.within(CRC_START as u64..=changed.len() as u64 - 1) as usize;
        changed[at] ^= 1 << random.index(8);
        let changed = changed.into();
        if self.writer.raw.produce(partition, changed).await.is_ok() {
            self.accepted(partition, "was changed on its way");
        }
    }

    async fn send_malformed(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let (fault, codec) = (Malformed::random(random), random.pick(&Compression::ALL));
        let batch = fault.apply(&self.writer.batch(partition, BatchBuilder::new()), codec);
        if self.writer.raw.produce(partition, batch).await.is_ok() {
            self.accepted(partition, &format!("is malformed ({fault:?}, {codec})"));
        }
    }

    async fn send_correctable(&mut self, partition: &TopicPartition, random: &mut SimRandom) {
        let (fault, codec) = (
            random.pick(&Correctable::ALL),
            random.pick(&Compression::ALL),
        );
        self.writer.be_another();
        let batch = fault.apply(&self.writer.batch(partition, BatchBuilder::new()), codec);
        let rejected = RawError::Answered(ErrorCode::InvalidRecord);
        if self.writer.send(partition, batch).await.err() == Some(rejected) {
            self.broken(format!(
                "{partition} rejects a batch that Kafka accepts ({fault:?}, {codec})"
            ));
        }
    }

    /// A producer writes in one epoch and in the next. Then something comes of the first one.
    async fn come_late(&mut self, partition: &TopicPartition) {
        let Ok(id) = self.writer.raw.producer_id().await else {
            return;
        };
        self.writer.be_another();
        for epoch in 0..2 {
            let batch = BatchBuilder::new().producer(id, epoch, 0);
            if self.writer.write(partition, batch).await.is_err() {
                return;
            }
        }
        let late = BatchBuilder::new().producer(id, 0, 0);
        let late = self.writer.batch(partition, late);
        if self.writer.raw.produce(partition, late).await.is_ok() {
            self.accepted(partition, "is of an earlier epoch of its producer");
        }
    }

    /// What comes behind a producer's largest sequence number is 0 (KIP-98).
    async fn go_round(&mut self, partition: &TopicPartition) {
        let Ok(id) = self.writer.raw.producer_id().await else {
            return;
        };
        self.writer.be_another();
        let largest = BatchBuilder::new().producer(id, 0, i32::MAX);
        if self.writer.write(partition, largest).await.is_err() {
            return;
        }
        let next = BatchBuilder::new().producer(id, 0, 0);
        let refused = RawError::Answered(ErrorCode::OutOfOrderSequenceNumber);
        if self.writer.write(partition, next).await.err() == Some(refused) {
            self.broken(format!(
                "{partition} refuses what comes behind a producer's largest sequence number"
            ));
        }
    }

    fn accepted(&self, partition: &TopicPartition, what: &str) {
        self.broken(format!("{partition} has acknowledged a batch that {what}"));
    }

    fn broken(&self, text: String) {
        let node = self.io.process().node();
        self.recorder.record(node, What::Violation(text));
    }
}
