//! A producer that commits, aborts and abandons transactions, in both versions of the protocol. It
//! also plays the network and its own zombies: requests of ended transactions arrive again, or for
//! the first time, during later ones.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join3, select};
use ottla_core::{metadata::features::TRANSACTION_VERSION, partition::ProducerIdAndEpoch};
use ottla_io::{Clock as _, Spawn as _};
use ottla_wire::{ErrorCode, records::BatchBuilder};
use tokio::sync::watch;

use super::{
    FAILED, IdleSince, TIMEOUT, TransactionPlan,
    messages::{Connections, Message, Step},
    record,
};
use crate::{
    comparisons,
    event::TopicPartition,
    ground_truth::{self, Intent},
    random::SimRandom,
    settings::{OUTPUT, TABLE},
    workload::raw::RawError,
};

/// How many requests of ended transactions are kept.
const DELAYED_MAX: usize = 8;

struct Transactor<'a> {
    plan: &'a TransactionPlan,
    random: SimRandom,
    connections: Connections,
    /// The current id, producer and version. Its step is unused.
    sender: Message,
    sequences: BTreeMap<TopicPartition, i32>,
    transactions: u32,
    /// When the producer last sent a successful request that left no transaction open.
    idle: IdleSince,
    /// The offset of the producer's clock when it built its last batch.
    clock_offset: Option<i64>,
    /// The requests of the current transaction.
    sent: Vec<Message>,
    /// Requests that must have no effect any more.
    delayed: Vec<Message>,
}

/// Runs until `stop` is set.
pub(crate) async fn run(plan: TransactionPlan, random: SimRandom, mut stop: watch::Receiver<bool>) {
    let reads = plan.client.read(random.branch("reads"));
    let offsets = super::offset_reader::run(&plan.client, random.branch("offsets"));
    let mut transactor = Transactor {
        connections: Connections::new(&plan.client),
        plan: &plan,
        random,
        sender: Message {
            id: Default::default(),
            producer: ProducerIdAndEpoch { id: -1, epoch: -1 },
            is_version_2: false,
            step: Step::AddOffsets,
        },
        sequences: BTreeMap::new(),
        transactions: 0,
        idle: IdleSince::now(&plan.client),
        clock_offset: None,
        sent: Vec::new(),
        delayed: Vec::new(),
    };
    let writes = async {
        loop {
            if let Err(error) = transactor.session().await {
                let is_fatal = !matches!(
                    error,
                    RawError::Answered(
                        ErrorCode::RequestTimedOut | ErrorCode::TransactionAbortable
                    )
                );
                if plan.is_fault_free || is_fatal && !transactor.explain_fatal_error(&error) {
                    plan.client.report(
                        FAILED,
                        format!(
                            "{}: {error}",
                            transactor.sent.last().unwrap_or(&transactor.sender)
                        ),
                    );
                }
                transactor.pause().await;
            }
        }
    };
    select(
        Box::pin(join3(reads, offsets, writes)),
        Box::pin(stop.wait_for(|stop| *stop)),
    )
    .await;
}

impl Transactor<'_> {
    async fn pause(&mut self) {
        self.plan
            .client
            .io
            .sleep(self.random.micros(0..=120_000))
            .await;
    }

    /// Whether the current transaction starts with one request for all partitions, including some
    /// that it does not write.
    fn adds_all_partitions(&self) -> bool {
        !self.sender.is_version_2 && self.transactions.is_multiple_of(3)
    }

    /// Whether a fatal error has a cause. Each delayed request explains only one.
    fn explain_fatal_error(&self, error: &RawError) -> bool {
        let is_ahead = |offset| ground_truth::with(|it| it.is_too_far_ahead(offset)) == Some(true);
        matches!(error, RawError::Answered(ErrorCode::InvalidTimestamp))
            && self.clock_offset.is_some_and(is_ahead)
            || self.idle.may_be_expired(&self.plan.client)
            || super::unanswered(&self.sender.id, |it| it.pop_first().is_some()) != Some(false)
    }

    fn message(&self, step: Step) -> Message {
        Message {
            step,
            ..self.sender.clone()
        }
    }

    async fn send(&mut self, step: Step) -> Result<(), RawError> {
        let message = self.message(step);
        self.sent.push(message.clone());
        let has_no_delayed = super::unanswered(&self.sender.id, |it| it.is_empty()) == Some(true);
        comparisons::add(
            FAILED,
            (has_no_delayed && !self.idle.may_be_expired(&self.plan.client)).into(),
        );
        let sent = IdleSince::now(&self.plan.client);
        let next = self.connections.send(&message).await?;
        if matches!(message.step, Step::Init(_) | Step::End(_)) {
            self.idle = sent;
        }
        if std::mem::replace(&mut self.sender.producer, next) != next {
            self.sequences.clear();
        }
        Ok(())
    }

    /// Sends a request on a new connection, without waiting for it.
    fn send_in_background(&self, message: Message) {
        let mut connections = Connections::new(&self.plan.client);
        let send = async move { drop(connections.send(&message).await) };
        self.plan
            .client
            .io
            .spawn_detached("delayed-request", Box::pin(send));
    }

    /// Starts a new producer, and runs transactions until one leaves the producer unusable.
    async fn session(&mut self) -> Result<(), RawError> {
        // The old id's last transaction is then left to its timeout.
        let id = format!(
            "{}-{}",
            self.plan.transactional_id,
            self.random.pick(&[0, 0, 0, 1, 2])
        );
        self.sender.id = id.into();
        self.sender.is_version_2 =
            self.plan.has_feature(TRANSACTION_VERSION, 2).await && self.random.chance(2, 3);
        self.send(Step::FindCoordinator(0)).await?;
        self.send(Step::FindCoordinator(1)).await?;
        self.send(Step::Init(false)).await?;
        self.retire_requests();
        while self.transaction().await? {
            self.pause().await;
        }
        Ok(())
    }

    /// The epoch of the requests so far has ended.
    fn retire_requests(&mut self) {
        let is_delayable =
            |it: &Message| !matches!(it.step, Step::Init(false) | Step::FindCoordinator(_));
        let id = &self.sender.id;
        self.delayed.extend(
            self.sent
                .drain(..)
                .filter(|it| is_delayable(it) && it.id == *id),
        );
        self.delayed
            .drain(..self.delayed.len().saturating_sub(DELAYED_MAX));
    }

    /// Returns whether the producer can continue.
    async fn transaction(&mut self) -> Result<bool, RawError> {
        self.transactions += 1;
        let name = format!("t{}-{}", self.plan.client.number, self.transactions);
        record(&name, Intent::NoCommit);
        if self.adds_all_partitions() {
            self.send(Step::AddPartitions(self.plan.client.partitions.clone()))
                .await?;
        }
        let mut writes = self.random.pick(&[1, 1, 2, 2, 3, 5]);
        for _ in 0..writes {
            let produce = self.next_write(&name).await?;
            self.send(produce).await?;
            if !self.delayed.is_empty() && self.random.chance(1, 3) {
                let at = self.random.index(self.delayed.len());
                let message = self.delayed.remove(at);
                self.send_in_background(message);
                self.plan
                    .client
                    .io
                    .sleep(self.random.micros(0..=20_000))
                    .await;
            }
        }
        if self.random.chance(1, 3) {
            if !self.sender.is_version_2 {
                self.send(Step::AddOffsets).await?;
            }
            self.send(Step::CommitOffset(format!("[txn {name}]")))
                .await?;
            writes += 1;
        }
        match self.random.index(20) {
            0..=10 => self.end(&name, Some(writes)).await,
            11..=13 => self.end(&name, None).await,
            14..=17 => self.abort_during_write(&name).await,
            18 => {
                // The next producer fences this one, whose commit comes too late.
                record(&name, Intent::CommitSent(writes));
                self.sent.push(self.message(Step::End(true)));
                Ok(false)
            }
            _ => {
                self.plan
                    .client
                    .io
                    .sleep(TIMEOUT.mul_f64(self.random.pick(&[0.4, 1.3])))
                    .await;
                Ok(self.end_late(&name, writes).await.unwrap_or(false))
            }
        }
    }

    /// Builds the next Produce request, and adds its partition if the producer has to.
    async fn next_write(&mut self, name: &str) -> Result<Step, RawError> {
        let partitions = self
            .plan
            .client
            .partitions
            .iter()
            .filter(|it| it.name() != OUTPUT);
        let written = Vec::from_iter(self.sent.iter().filter_map(|it| match &it.step {
            Step::Produce(partition, _) => Some(partition),
            _ => None,
        }));
        // A partition that the transaction has written is more likely than another.
        let partition = self
            .random
            .pick(&Vec::from_iter(partitions.chain(written.clone())))
            .clone();
        if !self.sender.is_version_2 && !self.adds_all_partitions() {
            // Some clients list the partitions that they have already added.
            let lists_all = self.random.chance(1, 2);
            let again = written.into_iter().filter(|_| lists_all);
            let added = BTreeSet::from_iter(again.chain([&partition]).cloned());
            self.send(Step::AddPartitions(Vec::from_iter(added)))
                .await?;
        }
        let (producer, sequence) = (
            self.sender.producer,
            self.sequences.entry(partition.clone()).or_default(),
        );
        let mut batch = BatchBuilder::new()
            .producer(producer.id, producer.epoch, *sequence)
            .transactional(true);
        *sequence += 1;
        let key = (partition.name() == TABLE).then(|| match self.random.chance(1, 5) {
            // No later transaction replaces this record.
            true => name.to_owned(),
            false => format!("key{}", self.transactions / 8 + self.random.index(4) as u32),
        });
        let timestamp = self.plan.client.io.now().wall.0;
        self.clock_offset = ground_truth::with(|it| it.clock_offset(timestamp));
        let pushed = batch.push(
            timestamp,
            key.as_deref().map(str::as_bytes),
            Some(format!("[txn {name}]").as_bytes()),
        );
        pushed.map_err(|error| RawError::Unanswered(error.to_string()))?;
        Ok(Step::Produce(partition, batch.build()))
    }

    /// Commits after this many writes, or else aborts.
    async fn end(&mut self, name: &str, writes: Option<usize>) -> Result<bool, RawError> {
        let (commit, late_commit) = (writes.is_some(), self.message(Step::End(true)));
        writes
            .into_iter()
            .for_each(|writes| record(name, Intent::CommitSent(writes)));
        self.send(Step::End(commit)).await?;
        writes
            .into_iter()
            .for_each(|writes| record(name, Intent::Committed(writes)));
        if !self.sender.is_version_2 {
            // In the old protocol, a request that is retried belongs to the next transaction.
            self.sent.clear();
            return Ok(true);
        }
        let written = self.sent.iter().find_map(|it| match &it.step {
            Step::Produce(partition, _) if it.producer.id == self.sender.producer.id => {
                Some(partition.clone())
            }
            _ => None,
        });
        self.sent.extend(written.map(|partition| Message {
            step: Step::Marker(partition, commit),
            ..self.sender.clone()
        }));
        // KAFKA-17754: this commit timed out before the abort.
        self.sent.push(late_commit);
        self.retire_requests();
        Ok(true)
    }

    /// Continues a transaction that the coordinator may have aborted meanwhile.
    async fn end_late(&mut self, name: &str, mut writes: usize) -> Result<bool, RawError> {
        if self.random.chance(1, 2) {
            let produce = self.next_write(name).await?;
            self.send(produce).await?;
            writes += 1;
        }
        self.end(name, Some(writes)).await
    }

    /// KIP-890: a write reaches its leader just before or after the abort marker.
    async fn abort_during_write(&mut self, name: &str) -> Result<bool, RawError> {
        let write = self.next_write(name).await?;
        let (write, races) = (self.message(write), self.random.chance(2, 3));
        if races {
            self.send_in_background(write.clone());
        }
        self.end(name, None).await?;
        let keeps_epoch = !races
            && !self.sender.is_version_2
            && write.is_challenged()
            && self.transactions.is_multiple_of(2);
        if keeps_epoch && let Step::Produce(partition, _) = &write.step {
            // The write arrives when the next transaction has added its partition.
            self.send(Step::AddPartitions(vec![partition.clone()]))
                .await?;
            self.connections.send_abandoned(&write).await;
            self.sequences
                .entry(partition.clone())
                .and_modify(|it| *it -= 1);
            return Ok(true);
        }
        if !races {
            self.plan
                .client
                .io
                .sleep(self.random.micros(0..=30_000))
                .await;
            drop(self.connections.send(&write).await);
        }
        if !self.sender.is_version_2 {
            self.pause().await;
            // The sequence numbers have a gap.
            self.send(Step::Init(true)).await?;
            self.retire_requests();
        }
        Ok(true)
    }
}
