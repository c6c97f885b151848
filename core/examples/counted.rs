//! Instruction-count benchmarks of the hot functions. `cargo xtask counts` runs this under valgrind
//! with N and then 2N repetitions; the difference is the cost of N repetitions.
//!
//! ```sh
//! cargo run --release -p ottla-core --example counted -- append-small 1000
//! ```
#![expect(
    clippy::unwrap_used,
    reason = "any failure here is a bug in this benchmark"
)]

use std::{env, hint::black_box, process::ExitCode};

use bytes::Bytes;
use ottla_core::{
    batch::Origin,
    log::{Effect, Log},
    partition::{
        Acks, AppendOptions, EffectId, FetchQuery, Input, Isolation, Output, Partition,
        PartitionConfig, Ticket,
    },
    time::Now,
};
use ottla_wire::{
    Message,
    messages::{
        FetchResponse, ProduceRequest,
        fetch_response::{FetchableTopicResponse, PartitionData},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::{BatchBuilder, RecordIter, batches_in},
};

const VALUE: [u8; 100] = [b'x'; 100];
/// The number of records in a large batch.
const MANY: usize = 100;
const PRODUCE_VERSION: i16 = 12;
const FETCH_VERSION: i16 = 12;
const PARTITIONS: i32 = 16;

/// A benchmark, given its repetition count.
type Case = fn(u64);

/// The benchmarks, by command-line name.
const CASES: [(&str, Case); 7] = [
    ("append-small", |times| append(times, 1)),
    ("append-batch", |times| append(times, MANY)),
    ("fetch-tail", |times| fetch(times, 0)),
    ("fetch-old", |times| fetch(times, 900)),
    ("decode-produce", decode_produce),
    ("encode-fetch", encode_fetch),
    ("read-records", read_records),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let case = CASES
        .iter()
        .find(|(name, _)| arguments.first().is_some_and(|it| it == name));
    match (case, arguments.get(1).map(|times| times.parse())) {
        (Some((_, case)), Some(Ok(times))) => {
            case(times);
            ExitCode::SUCCESS
        }
        _ => {
            let names: Vec<&str> = CASES.iter().map(|(name, _)| *name).collect();
            eprintln!(
                "usage: counted CASE TIMES; CASE is one of {}",
                names.join(", ")
            );
            ExitCode::from(2)
        }
    }
}

fn batch(records: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    for at in 0..records {
        builder.push(at as i64, None, Some(&VALUE)).unwrap();
    }
    builder.build()
}

/// A partition with a minimal driver that completes every effect immediately.
struct Driven {
    partition: Partition,
    outputs: Vec<Output>,
    replies: u64,
}

impl Driven {
    fn new() -> Self {
        let config = PartitionConfig::default();
        let mut effects: Vec<Effect> = Vec::new();
        let now = Now::default();
        let log = Log::create(config.log.clone(), 0, now.wall, 0, &mut effects);
        let mut driven = Self {
            partition: Partition::open(1, log, config, 0),
            outputs: Vec::new(),
            replies: 0,
        };
        driven.step(Input::Lead {
            epoch: 0,
            version: 0,
            members: Vec::new(),
        });
        driven
    }

    /// Handles one input and all the completions that follow from it.
    fn step(&mut self, input: Input) {
        let now = Now::default();
        self.partition.step(now, input, &mut self.outputs);
        loop {
            let (mut changed, mut synced) = (None::<EffectId>, None::<EffectId>);
            for output in self.outputs.drain(..) {
                match output {
                    Output::Effect { id, effect } => match black_box(effect) {
                        Effect::Sync(_) | Effect::SyncDir => synced = Some(id),
                        _ => changed = Some(id),
                    },
                    Output::Reply { .. } => self.replies += 1,
                    Output::Reopen { .. }
                    | Output::Fetch(_)
                    | Output::AlterIsr(_)
                    | Output::Verify(_) => {
                        unreachable!("nothing fails")
                    }
                }
            }
            if let Some(through) = changed {
                let done = Input::Changed { through };
                self.partition.step(now, done, &mut self.outputs);
            }
            if let Some(through) = synced {
                let done = Input::Synced { through };
                self.partition.step(now, done, &mut self.outputs);
            }
            if changed.is_none() && synced.is_none() {
                return;
            }
        }
    }

    fn append(&mut self, records: Bytes) {
        self.step(Input::Append {
            from: Ticket(1),
            records,
            options: AppendOptions {
                acks: Acks::All,
                origin: Origin::Client,
                expected_leader_epoch: None,
            },
        });
    }
}

/// An acks=all append, from the request bytes to the reply.
fn append(times: u64, records: usize) {
    let mut driven = Driven::new();
    let records = batch(records);
    for _ in 0..times {
        driven.append(black_box(records.clone()));
    }
    assert_eq!(driven.replies, times);
}

/// Plans a fetch `behind` batches before the last one.
fn fetch(times: u64, behind: i64) {
    let mut driven = Driven::new();
    let records = batch(1);
    for _ in 0..1_000 {
        driven.append(records.clone());
    }
    let query = FetchQuery {
        offset: driven.partition.offsets().log_end - 1 - behind,
        max_bytes: 1 << 20,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
        current_leader_epoch: None,
        last_fetched_epoch: None,
        anywhere: false,
    };
    for _ in 0..times {
        let fetched = driven.partition.fetch(black_box(&query)).unwrap();
        assert!(black_box(fetched).plan.is_some());
    }
}

fn decode_produce(times: u64) {
    let partitions = (0..PARTITIONS).map(|index| PartitionProduceData {
        index,
        records: Some(batch(MANY)),
        ..Default::default()
    });
    let request = ProduceRequest {
        acks: -1,
        topic_data: vec![TopicProduceData {
            name: "orders".into(),
            partition_data: partitions.collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let bytes = request.to_bytes(PRODUCE_VERSION).unwrap();
    for _ in 0..times {
        black_box(ProduceRequest::decode_exact(black_box(bytes.clone()), PRODUCE_VERSION).unwrap());
    }
}

fn encode_fetch(times: u64) {
    let partitions = (0..PARTITIONS).map(|partition_index| PartitionData {
        partition_index,
        records: Some(batch(MANY)),
        ..Default::default()
    });
    let response = FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic: "orders".into(),
            partitions: partitions.collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    for _ in 0..times {
        black_box(black_box(&response).to_pieces(FETCH_VERSION).unwrap());
    }
}

/// Verifies and iterates a batch, as a consumer does.
fn read_records(times: u64) {
    let bytes = batch(MANY);
    for _ in 0..times {
        let batch = batches_in(black_box(&bytes)).next().unwrap().unwrap();
        batch.check_crc().unwrap();
        for record in RecordIter::new(batch.header(), batch.payload()) {
            black_box(record.unwrap());
        }
    }
}
