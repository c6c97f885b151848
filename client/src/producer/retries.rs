//! Tests the producer's retry logic with lost, delayed and rejected requests. A model leader
//! applies Kafka's sequence rules and records what it wrote.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt;
use ottla_core::time::Instant;
use ottla_wire::{
    ErrorCode, Str,
    records::{BatchView, Compression, RecordIter},
};
use proptest::prelude::*;

use super::{
    accumulator::{Accumulator, AccumulatorConfig, DrainedBatch, RecordRef},
    batch::ProducerIdentity,
    delivery::{Acked, Delivery},
    partition::{Outcome, QueueConfig},
    record::{RecordMetadata, SendError, SendFailure},
};
use crate::{
    error::{BrokerError, RequestError},
    types::TopicPartition,
};

/// The leader's state for one producer ID.
#[derive(Debug)]
struct ProducerState {
    epoch: i16,
    /// The last five batches: first and last sequence, first offset.
    last: Vec<(i32, i32, i64)>,
    /// The state has expired, and only a newer epoch is accepted.
    expired: bool,
}

/// The leader of one partition.
#[derive(Debug, Default)]
struct Leader {
    log: Vec<u32>,
    producers: BTreeMap<i64, ProducerState>,
}

impl Leader {
    fn produce(&mut self, drained: &DrainedBatch) -> Result<Acked, ErrorCode> {
        let batch = BatchView::new(&drained.bytes).unwrap();
        batch.validate_produced().unwrap();
        let header = *batch.header();
        let (first, count) = (header.base_sequence, header.records_count);
        // Kafka accepts any sequence from an unknown producer.
        let producer = self
            .producers
            .entry(header.producer_id)
            .or_insert(ProducerState {
                epoch: header.producer_epoch,
                last: Vec::new(),
                expired: false,
            });
        if header.producer_epoch < producer.epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if header.producer_epoch > producer.epoch {
            if first != 0 {
                return Err(ErrorCode::OutOfOrderSequenceNumber);
            }
            producer.epoch = header.producer_epoch;
            producer.last.clear();
            producer.expired = false;
        }
        if producer.expired {
            return Err(ErrorCode::UnknownProducerId);
        }
        let last = first + count - 1;
        let acked = |base_offset| Acked {
            base_offset,
            log_append_time: -1,
        };
        if let Some(same) = producer.last.iter().find(|k| (k.0, k.1) == (first, last)) {
            return Ok(acked(same.2));
        }
        if producer.last.last().is_some_and(|k| k.1 + 1 != first) {
            return Err(ErrorCode::OutOfOrderSequenceNumber);
        }
        let offset = self.log.len() as i64;
        for record in RecordIter::new(&header, batch.payload()) {
            let value = record.unwrap().value.unwrap();
            self.log
                .push(u32::from_be_bytes(value[..4].try_into().unwrap()));
        }
        producer.last.push((first, last, offset));
        if producer.last.len() > 5 {
            producer.last.remove(0);
        }
        Ok(acked(offset))
    }
}

/// A randomly generated event.
#[derive(Clone, Copy, Debug)]
enum Step {
    Append {
        partition: u8,
    },
    Work,
    AdvanceTime {
        ms: u32,
    },
    Arrive {
        which: u8,
        result: RequestResult,
    },
    /// The leader appends a request, but its response is delayed.
    Writes {
        which: u8,
    },
    DelayedRequestArrives {
        which: u8,
    },
    ExpireProducers {
        partition: u8,
    },
    /// The leader loses its producer state, and the client does not notice.
    ForgetProducers {
        partition: u8,
    },
}

#[derive(Clone, Copy, Debug)]
enum RequestResult {
    Responded,
    NotSent,
    RequestLost,
    ResponseLost,
    /// The client timed out, but the request may still reach the leader.
    TimedOut,
    RetriableError,
    ErrorAfterAppend,
    FatalError,
    TooLarge,
    UndecodableResponse,
}

struct Request {
    node: i32,
    /// The leader has appended it, and the response is pending.
    written: bool,
    drained_batches: Vec<DrainedBatch>,
}

struct World {
    now: Instant,
    accumulator: Accumulator,
    leaders: BTreeMap<TopicPartition, Leader>,
    /// Requests that the client is waiting for.
    wire: Vec<Request>,
    /// Timed-out requests that may still arrive.
    delayed: Vec<Request>,
    records: Vec<Delivery>,
    next_producer: i64,
    /// Epochs start near exhaustion. A new producer ID does not fence old requests.
    last_epochs: bool,
    elections: i32,
}

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

fn partition(n: u8) -> TopicPartition {
    TopicPartition::new(Str::from_static("t"), i32::from(n % 2))
}

impl World {
    fn new(last_epochs: bool) -> Self {
        let accumulator = Accumulator::new(AccumulatorConfig {
            queue_config: QueueConfig {
                idempotent: true,
                max_in_flight: 5,
            },
            // Two records of four bytes.
            batch_size: 85,
            grown_size: 120,
            max_request_size: 1 << 20,
            linger: Duration::from_millis(5),
            delivery_timeout: DELIVERY_TIMEOUT,
            compression: Compression::None,
        });
        Self {
            now: Instant(1),
            accumulator,
            leaders: (0..2).map(|n| (partition(n), Leader::default())).collect(),
            wire: Vec::new(),
            delayed: Vec::new(),
            records: Vec::new(),
            next_producer: 100,
            last_epochs,
            elections: 0,
        }
    }

    fn append(&mut self, to: u8) {
        let id = self.records.len() as u32;
        let value = id.to_be_bytes();
        let record = RecordRef {
            timestamp: 5,
            key: None,
            value: Some(&value),
            headers: &[],
        };
        let appended = self
            .accumulator
            .append(&partition(to), record, 40, self.now);
        self.records.push(appended.unwrap().0);
    }

    /// Drains the accumulator and returns its next deadline.
    fn work(&mut self) -> Option<Instant> {
        let leader = |p: &TopicPartition| Some(1 + (p.partition + self.elections) % 2);
        let work = self.accumulator.work(self.now, leader);
        for (node, drained_batches) in work.requests {
            self.wire.push(Request {
                node,
                written: false,
                drained_batches,
            });
        }
        if work.needs_identity {
            let epoch = if self.last_epochs { i16::MAX - 1 } else { 0 };
            self.accumulator.set_identity(ProducerIdentity {
                id: self.next_producer,
                epoch,
            });
            self.next_producer += 1;
            return Some(self.now);
        }
        work.next_at
    }

    fn arrive(&mut self, which: u8, result: RequestResult) {
        if self.wire.is_empty() {
            return;
        }
        let request = self.wire.remove(usize::from(which) % self.wire.len());
        let result = match result {
            RequestResult::NotSent
            | RequestResult::RetriableError
            | RequestResult::FatalError
            | RequestResult::TooLarge
                if request.written =>
            {
                RequestResult::Responded
            }
            result => result,
        };
        let mut outcomes = Vec::new();
        for drained in &request.drained_batches {
            let leader = self.leaders.get_mut(&drained.partition).unwrap();
            let outcome = outcome(leader, drained, result);
            outcomes.push((drained.partition.clone(), drained.number, outcome));
        }
        self.accumulator.request_done(request.node);
        for (partition, number, outcome) in outcomes {
            let wait = |_| Duration::from_millis(100);
            self.accumulator
                .on_outcome(&partition, number, outcome, self.now, wait);
        }
        if matches!(result, RequestResult::TimedOut) && !self.last_epochs {
            self.delayed.push(request);
        }
    }

    fn write(&mut self, which: u8) {
        let at = usize::from(which) % self.wire.len().max(1);
        let Some(request) = self.wire.get_mut(at) else {
            return;
        };
        request.written = true;
        for drained in &request.drained_batches {
            // When the response is generated later, the leader deduplicates the batch.
            let leader = self.leaders.get_mut(&drained.partition).unwrap();
            let _ = leader.produce(drained);
        }
    }

    fn deliver_delayed(&mut self, which: u8) {
        if self.delayed.is_empty() {
            return;
        }
        let request = self.delayed.remove(usize::from(which) % self.delayed.len());
        for drained in &request.drained_batches {
            // The client has stopped waiting for the response.
            let _ = self
                .leaders
                .get_mut(&drained.partition)
                .unwrap()
                .produce(drained);
        }
    }

    /// Expires the leader's producer state, but only if every written record has a result.
    /// Otherwise no client could prevent a duplicate.
    fn expire_producers(&mut self, of: u8) {
        let leader = self.leaders.get_mut(&partition(of)).unwrap();
        let records = &mut self.records;
        let open = |id: &u32| (&mut records[*id as usize]).now_or_never().is_none();
        if !leader.log.iter().any(open) {
            leader
                .producers
                .values_mut()
                .for_each(|producer| producer.expired = true);
        }
    }

    /// Removes the leader's producer state, but only between the requests for that partition.
    fn forget_producers(&mut self, of: u8) {
        let has_batch = |it: &Request| {
            let mut batches = it.drained_batches.iter();
            batches.any(|it| it.partition == partition(of))
        };
        let is_open =
            |it: &mut Delivery| *it.partition() == partition(of) && it.now_or_never().is_none();
        if !self.wire.iter().chain(&self.delayed).any(has_batch)
            && !self.records.iter_mut().any(is_open)
        {
            let leader = self.leaders.get_mut(&partition(of)).unwrap();
            leader.producers.clear();
        }
    }

    /// Sends a batch to the first partition, if it may go.
    fn send(&mut self) {
        self.append(0);
        self.now = self.now.after(Duration::from_secs(1));
        // The first drain only requests a producer ID.
        self.work();
        self.work();
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Append { partition } => self.append(partition),
            Step::Work => {
                self.work();
            }
            Step::AdvanceTime { ms } => {
                self.now = self.now.after(Duration::from_millis(u64::from(ms)));
            }
            Step::Arrive { which, result } => self.arrive(which, result),
            Step::Writes { which } => self.write(which),
            Step::DelayedRequestArrives { which } => self.deliver_delayed(which),
            Step::ExpireProducers { partition } => self.expire_producers(partition),
            Step::ForgetProducers { partition } => self.forget_producers(partition),
        }
    }

    /// Runs to completion without further faults.
    fn finish(&mut self) {
        while !self.delayed.is_empty() {
            self.deliver_delayed(0);
        }
        let flushed = self.accumulator.begin_flush();
        for _ in 0..10_000 {
            let next = self.work();
            if !self.wire.is_empty() {
                self.arrive(0, RequestResult::Responded);
            } else if self.accumulator.is_empty() {
                break;
            } else {
                let next = next.expect("batches are queued without a deadline");
                self.now = self.now.max(next);
            }
        }
        assert!(
            self.accumulator.is_empty(),
            "the accumulator did not drain: {:?}",
            self.accumulator
        );
        for completion in flushed {
            assert!(completion.wait().now_or_never().is_some());
        }
    }

    fn results(&mut self) -> Vec<(TopicPartition, Result<RecordMetadata, SendError>)> {
        let all = self.records.iter_mut();
        all.map(|d| {
            (
                d.partition().clone(),
                d.now_or_never().expect("every delivery is complete"),
            )
        })
        .collect()
    }

    fn check(&mut self) {
        for (id, (partition, result)) in self.results().into_iter().enumerate() {
            let log = &self.leaders[&partition].log;
            let written = log.iter().filter(|w| **w == id as u32).count();
            match result {
                Ok(metadata) => {
                    assert_eq!(written, 1, "record {id} was acknowledged");
                    let at = usize::try_from(metadata.offset).unwrap();
                    assert_eq!(log[at], id as u32, "record {id} has another offset");
                }
                Err(error) if error.may_be_written => {
                    assert!(written <= 1, "record {id} was written {written} times");
                }
                Err(error) => assert_eq!(written, 0, "record {id}: {error}"),
            }
        }
        for leader in self.leaders.values() {
            assert!(leader.log.is_sorted(), "out of order: {:?}", leader.log);
        }
    }
}

fn outcome(leader: &mut Leader, drained: &DrainedBatch, result: RequestResult) -> Outcome {
    let rejected = |code| Outcome::Rejected(BrokerError::new(code));
    let failed = |error: RequestError| Outcome::Failed {
        may_be_written: error.may_have_been_done(),
        retry: error.is_retriable(),
        reason: SendFailure::Request(error),
    };
    let responded = |result: Result<Acked, ErrorCode>| match result {
        Ok(acked) => Outcome::Acked(acked),
        Err(code) => rejected(code),
    };
    match result {
        RequestResult::Responded => responded(leader.produce(drained)),
        RequestResult::NotSent => failed(RequestError::NotSent),
        RequestResult::RequestLost => failed(RequestError::Lost),
        RequestResult::ResponseLost => {
            let _ = leader.produce(drained);
            failed(RequestError::Lost)
        }
        RequestResult::TimedOut => failed(RequestError::TimedOut {
            api: ottla_wire::messages::ApiKey::Produce,
            timeout: Duration::from_secs(30),
        }),
        RequestResult::RetriableError => rejected(ErrorCode::NotEnoughReplicas),
        RequestResult::ErrorAfterAppend => match leader.produce(drained) {
            Ok(_) => rejected(ErrorCode::NotEnoughReplicasAfterAppend),
            Err(code) => rejected(code),
        },
        RequestResult::FatalError => rejected(ErrorCode::InvalidRecord),
        RequestResult::TooLarge => rejected(ErrorCode::MessageTooLarge),
        RequestResult::UndecodableResponse => {
            let _ = leader.produce(drained);
            Outcome::Failed {
                reason: SendFailure::Closed,
                may_be_written: true,
                retry: false,
            }
        }
    }
}

fn request_results() -> impl Strategy<Value = RequestResult> {
    prop_oneof![
        6 => Just(RequestResult::Responded),
        1 => Just(RequestResult::NotSent),
        1 => Just(RequestResult::RequestLost),
        2 => Just(RequestResult::ResponseLost),
        1 => Just(RequestResult::TimedOut),
        1 => Just(RequestResult::RetriableError),
        1 => Just(RequestResult::ErrorAfterAppend),
        1 => Just(RequestResult::FatalError),
        1 => Just(RequestResult::TooLarge),
        1 => Just(RequestResult::UndecodableResponse),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..2u8).prop_map(|partition| Step::Append { partition }),
        6 => Just(Step::Work),
        3 => prop_oneof![4 => 1..300u32, 1 => 10_000..130_000u32].prop_map(|ms| Step::AdvanceTime { ms }),
        8 => (0..8u8, request_results()).prop_map(|(which, result)| Step::Arrive { which, result }),
        2 => (0..8u8).prop_map(|which| Step::Writes { which }),
        1 => any::<u8>().prop_map(|which| Step::DelayedRequestArrives { which }),
        1 => (0..2u8).prop_map(|partition| Step::ExpireProducers { partition }),
        2 => (0..2u8).prop_map(|partition| Step::ForgetProducers { partition }),
    ];
    prop::collection::vec(step, 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn records_are_written_once_in_order_and_errors_are_accurate(
        steps in steps(),
        last_epochs in prop::bool::weighted(0.1),
    ) {
        let mut world = World::new(last_epochs);
        for step in steps {
            world.step(step);
        }
        world.finish();
        world.check();
    }
}

#[test]
fn out_of_order_batch_after_a_gap_fails_while_timed_out_requests_may_arrive() {
    let mut world = World::new(false);
    let append = |world: &mut World| {
        world.append(0);
        world.now = world.now.after(Duration::from_secs(1));
    };
    append(&mut world);
    world.work();
    world.work();
    world.arrive(0, RequestResult::Responded);
    // Two requests time out, and reach the leader much later.
    append(&mut world);
    world.work();
    append(&mut world);
    world.work();
    world.arrive(0, RequestResult::TimedOut);
    world.arrive(0, RequestResult::TimedOut);
    assert_eq!(world.delayed.len(), 2);
    // The first batch expires. The second is retried and is still out of order.
    world.now = Instant(1)
        .after(DELIVERY_TIMEOUT)
        .after(Duration::from_millis(1_500));
    world.append(0);
    world.work();
    world.arrive(0, RequestResult::Responded);
    world.finish();
    let results = world.results();
    let failed = |n: usize| results[n].1.as_ref().is_err_and(|e| e.may_be_written);
    assert!(failed(1) && failed(2), "{results:?}");
    assert!(results[3].1.is_ok(), "{results:?}");
    world.check();
}

#[test]
fn retry_after_a_slow_response_stays_in_the_deduplication_window() {
    let mut world = World::new(false);
    world.send();
    world.arrive(0, RequestResult::Responded);
    world.send();
    world.write(0);
    // The new leader responds immediately.
    for _ in 0..8 {
        world.send();
        if world.wire.len() > 1 {
            world.arrive(1, RequestResult::Responded);
        }
    }
    world.arrive(0, RequestResult::ResponseLost);
    world.finish();
    world.check();
}

#[test]
fn first_batch_after_idling_or_topic_recreation_is_not_overtaken() {
    for recreated in [false, true] {
        let mut world = World::new(false);
        let id = |id| move |_: &str| ottla_wire::Uuid::from_parts(0, id);
        world.accumulator.set_topic_ids(id(1));
        world.send();
        world.accumulator.set_topic_ids(id(1));
        world.arrive(0, RequestResult::Responded);
        if recreated {
            world.accumulator.set_topic_ids(id(2));
        } else {
            world.now = world.now.after(Duration::from_secs(120));
        }
        let leader = world.leaders.get_mut(&partition(0)).unwrap();
        leader.producers.clear();
        world.send();
        world.send();
        // The first batch goes to the old leader, and the second would reach the new one.
        world.arrive(0, RequestResult::RetriableError);
        world.arrive(0, RequestResult::Responded);
        world.finish();
        world.check();
        assert!(world.results().iter().all(|(_, result)| result.is_ok()));
    }
}

#[test]
fn batch_for_a_new_leader_without_producer_state_overtakes_none() {
    for old_result in [RequestResult::RetriableError, RequestResult::Responded] {
        let mut world = World::new(false);
        world.send();
        world.arrive(0, RequestResult::Responded);
        world.send();
        world.elections += 1;
        world.send();
        world.send();
        assert_eq!(world.wire.len(), 1, "the old leader has not responded");
        world.arrive(0, old_result);
        let leader = world.leaders.get_mut(&partition(0)).unwrap();
        leader.producers.clear();
        world.send();
        world.send();
        assert_eq!(world.wire.len(), 1, "the new leader has not responded");
        world.arrive(0, RequestResult::Responded);
        world.send();
        world.send();
        assert!(world.wire.len() > 1, "the pipeline stays closed");
        world.finish();
        world.check();
    }
}

#[test]
fn leader_that_lost_its_state_unnoticed_gets_no_batch_twice_or_out_of_order() {
    use RequestResult::*;
    let all = [
        Responded,
        NotSent,
        RequestLost,
        ResponseLost,
        TimedOut,
        RetriableError,
        ErrorAfterAppend,
        FatalError,
        TooLarge,
        UndecodableResponse,
    ];
    for number in 0..all.len().pow(3) {
        for order in [
            [0, 0, 0],
            [0, 1, 0],
            [1, 0, 0],
            [1, 1, 0],
            [2, 0, 0],
            [2, 1, 0],
        ] {
            let mut world = World::new(false);
            world.send();
            world.arrive(0, Responded);
            world.forget_producers(0);
            assert!(world.leaders[&partition(0)].producers.is_empty());
            for _ in 0..3 {
                world.send();
            }
            assert_eq!(world.wire.len(), 3);
            for (which, digit) in order.into_iter().zip(0..) {
                world.arrive(which, all[number / all.len().pow(digit) % all.len()]);
            }
            world.append(0);
            world.finish();
            world.check();
            assert!(world.results()[4].1.is_ok(), "the producer goes on");
        }
    }
}
