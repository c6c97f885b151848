//! A small scripted run for tests: one record survives, one is lost, and one node has a name that
//! would break unescaped HTML.

use std::time::Duration;

use bytes::Bytes;
use ottla_wire::records::BatchBuilder;

use super::TraceView;
use crate::{
    check::{self, History, Violation},
    clock::SimClock,
    event::{
        Annotation, Contents, EventKind, NodeId, Persisted, RecordId, Recorder, Recording,
        TopicPartition, WorkloadEvent, WriteOutcome,
    },
    run::Outcome,
    workload::payload,
};

/// The log that the broker writes.
pub(super) const LOG: &str = "/data/t-0/00000000000000000000.log";

pub(super) fn partition() -> TopicPartition {
    TopicPartition {
        topic: "t".into(),
        partition: 0,
    }
}

pub(super) fn record(sequence: u64) -> RecordId {
    RecordId {
        producer: 1,
        sequence,
    }
}

/// A batch of the workload's records, the first at `offset`.
pub(super) fn batch(offset: i64, epoch: i32, sequences: &[u64]) -> Bytes {
    let mut batch = BatchBuilder::new().base_offset(offset).leader_epoch(epoch);
    for sequence in sequences {
        let value = payload::encode(record(*sequence), &partition(), 10);
        batch.push(0, None, Some(&value)).unwrap();
    }
    batch.build()
}

/// Records the scripted run. Records 0 and 1 are written and acknowledged, but only record 0 is
/// synced, read and committed. A power loss then drops record 1, and the final read follows.
pub(super) fn recording() -> Recording {
    let runtime = madsim::runtime::Runtime::with_seed_and_config(1, madsim::Config::default());
    runtime.block_on(async {
        let recorder = Recorder::new(SimClock::current(), true);
        let broker = recorder.add_node("broker");
        let producer = recorder.add_node("producer1");
        let consumer = recorder.add_node("consumer1</script><script>alert(1)</script>");
        let final_reader = recorder.add_node("judge");
        record_run(&recorder, [broker, producer, consumer, final_reader]).await;
        std::mem::take(&mut *recorder.lock())
    })
}

async fn record_run(recorder: &Recorder, [broker, producer, consumer, final_reader]: [NodeId; 4]) {
    let partition = partition();
    recorder.record(broker, EventKind::ProcessStarted(0));
    recorder.annotate(broker, || Annotation::Opened {
        inode: 5,
        path: LOG.to_owned(),
    });
    let (operation, path) = ("open", LOG.to_owned());
    recorder.record(broker, EventKind::DiskName { operation, path });
    recorder.record(broker, EventKind::ProcessReady);
    let mut at = 0;
    let clock = SimClock::current();
    let pause = || clock.sleep(Duration::from_millis(3));
    for sequence in [0, 1] {
        let record = record(sequence);
        let to = partition.clone();
        recorder.work(
            producer,
            WorkloadEvent::Sent {
                record,
                partition: to,
                timestamp: 0,
            },
        );
        pause().await;
        let bytes = batch(sequence as i64, 4, &[sequence]);
        let len = bytes.len() as u64;
        recorder.annotate(broker, || Annotation::Written {
            inode: 5,
            at,
            bytes,
        });
        let (inode, digest) = (5, 0);
        recorder.record(
            broker,
            EventKind::DiskWrite {
                inode,
                at,
                len,
                digest,
            },
        );
        pause().await;
        if sequence == 0 {
            recorder.record(broker, EventKind::DiskSyncBegun { inode, len });
            pause().await;
            recorder.record(broker, EventKind::DiskSync { inode, len });
            at = len;
        }
        pause().await;
        let acknowledged = WorkloadEvent::Acknowledged {
            record,
            partition: partition.clone(),
            offset: Some(sequence as i64),
        };
        recorder.work(producer, acknowledged);
    }
    pause().await;
    let contents = Contents::Whole(record(0));
    recorder.work(
        consumer,
        WorkloadEvent::Read {
            consumer: 1001,
            partition: partition.clone(),
            offset: 0,
            contents,
        },
    );
    recorder.work(
        consumer,
        WorkloadEvent::CommitSent {
            group: "readers".into(),
            consumer: 1001,
            commit: 9,
            partition: partition.clone(),
            offset: 1,
        },
    );
    pause().await;
    recorder.work(consumer, WorkloadEvent::CommitAcknowledged { commit: 9 });
    pause().await;
    let left = Persisted::Nothing;
    recorder.annotate(broker, || {
        Annotation::Survival(vec![WriteOutcome { inode: 5, at, left }])
    });
    let (kept, lost, torn) = (0, 1, 0);
    recorder.record(broker, EventKind::PowerLost { kept, lost, torn });
    clock.sleep(Duration::from_millis(20)).await;
    recorder.work(
        final_reader,
        WorkloadEvent::Final {
            partition: partition.clone(),
            offset: 0,
            timestamp: 0,
            contents,
        },
    );
    let offset = 1;
    recorder.work(final_reader, WorkloadEvent::FinalEnd { partition, offset });
}

pub(super) fn violations(recording: &Recording) -> Vec<Violation> {
    check::check(&History::new(recording.work()))
}

/// The HTML page of the scripted run.
pub(super) fn page() -> String {
    let recording = recording();
    let violations = violations(&recording);
    let view = TraceView::new(&recording, &violations, false);
    let outcome = Outcome {
        seed: 1,
        hash: recording.hash().to_string(),
        events: recording.count(),
        acknowledged: 2,
        read: 1,
        violations,
        ..Outcome::default()
    };
    super::page(&view, &recording, &outcome, "cargo sim replay --seed 1")
}
