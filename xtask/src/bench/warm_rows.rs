//! The rows whose brokers stay up, and their loads.

use super::{
    background::Background,
    rows::{Row, Unit, Workload},
};

/// A load with acks=all.
#[derive(Debug, PartialEq)]
pub(super) struct WarmLoad {
    pub(super) work: Work,
    pub(super) partitions: u32,
    pub(super) bytes: usize,
    pub(super) nodes: usize,
    pub(super) variant: Variant,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Work {
    Write,
    Read,
    /// Evicts the topic from the page cache before each pass.
    ColdRead,
    /// Reads records that only a bucket has.
    RemoteRead,
    /// With this `compression.codec`.
    LibrdkafkaWrite(&'static str),
    LibrdkafkaRead,
    /// This many records a second.
    Paced(u32),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Variant {
    Plain,
    /// Adds a column for Kafka with `flush.messages=1`.
    ComparesSyncs,
    Tls,
    /// The device accepts fewer writes.
    Throttled,
    During(Background),
}

impl WarmLoad {
    pub(super) fn unit(&self) -> Unit {
        match self.work {
            Work::Paced(_) => Unit::Milliseconds,
            _ => Unit::RecordsPerSecond,
        }
    }

    /// Whether the broker and the generator get separate processors.
    pub(super) fn is_pinned(&self) -> bool {
        matches!(self.work, Work::Write | Work::Read | Work::ColdRead) && self.nodes == 1
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.work == Work::RemoteRead || self.background() == Some(Background::Uploads)
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.variant == Variant::Throttled
    }

    pub(super) fn background(&self) -> Option<Background> {
        match self.variant {
            Variant::During(background) => Some(background),
            _ => None,
        }
    }
}

const fn row(
    (id, name, target): (&'static str, &'static str, &'static str),
    work: Work,
    (bytes, partitions, nodes): (usize, u32, usize),
    variant: Variant,
) -> Row {
    let load = WarmLoad {
        work,
        partitions,
        bytes,
        nodes,
        variant,
    };
    Row {
        id,
        name,
        work: Workload::Warm(load),
        target,
    }
}

const fn during(id: &'static str, name: &'static str, background: Background) -> Row {
    let texts = (id, name, "p99 within 1.5x of `latency`");
    row(
        texts,
        Work::Paced(10_000),
        (1024, 16, 1),
        Variant::During(background),
    )
}

#[rustfmt::skip]
pub(super) const ROWS: [Row; 21] = {
    use Variant::{ComparesSyncs, Plain, Throttled, Tls};
    [
        row(("write-1p", "write 100 B, 1 partition", "2x"), Work::Write, (100, 1, 1), Plain),
        row(("write-16p", "write 1 KiB, 16 partitions", "2x"), Work::Write, (1024, 16, 1), Plain),
        row(("write-1000p", "write 100 B, 1,000 partitions, 1 KB batches", "2x; 2.2 GB written/GB; 128 MiB"), Work::Write, (100, 1000, 1), ComparesSyncs),
        row(("read", "read 1 KiB, 16 partitions, from memory", "2x"), Work::Read, (1024, 16, 1), Plain),
        row(("read-cold", "the same from the device", "2x"), Work::ColdRead, (1024, 16, 1), Plain),
        row(("read-remote", "read 1 KiB, 1 partition, from a bucket", "80 % of a plain download"), Work::RemoteRead, (1024, 1, 1), Plain),
        row(("librdkafka-write", "librdkafka writes 1 KiB, 16 partitions", "1.1x; CPU 1/3"), Work::LibrdkafkaWrite("none"), (1024, 16, 1), Plain),
        row(("librdkafka-lz4", "the same with lz4", "1.1x; CPU 1/2"), Work::LibrdkafkaWrite("lz4"), (1024, 16, 1), Plain),
        row(("librdkafka-zstd", "the same with zstd", "1.1x; CPU 1/2"), Work::LibrdkafkaWrite("zstd"), (1024, 16, 1), Plain),
        row(("librdkafka-write-tls", "the same with TLS, uncompressed", "1.1x; CPU 1/2"), Work::LibrdkafkaWrite("none"), (1024, 16, 1), Tls),
        row(("librdkafka-read", "librdkafka reads 1 KiB, 16 partitions", "1.1x; CPU 1/3"), Work::LibrdkafkaRead, (1024, 16, 1), Plain),
        row(("librdkafka-read-tls", "the same with TLS", "1.1x; CPU 1/2"), Work::LibrdkafkaRead, (1024, 16, 1), Tls),
        row(("replicated-100", "write 100 B, 12 partitions, 3 replicas", "2x"), Work::Write, (100, 12, 3), Plain),
        row(("replicated-1k", "the same with 1 KiB", "2x"), Work::Write, (1024, 12, 3), Plain),
        row(("latency", "publish p99 at 10,000 keyed records/s, 1 KiB, 16 partitions", "p99 and p99.9 no higher"), Work::Paced(10_000), (1024, 16, 1), ComparesSyncs),
        during("latency-compaction", "the same during compaction", Background::Compaction),
        during("latency-uploads", "the same during uploads", Background::Uploads),
        during("latency-cold-read", "the same during a read from the device", Background::ColdRead),
        during("latency-neighbour", "the same while another process writes", Background::Neighbour),
        row(("latency-throttled", "the same at 3,000 writes/s and 125 MB/s", "p99 within 1.5x of `latency`"), Work::Paced(10_000), (1024, 16, 1), Throttled),
        row(("latency-replicated", "publish p99 at 5,000/s, 12 partitions, 3 replicas", "p99 and p99.9 1/5"), Work::Paced(5_000), (1024, 12, 3), Plain),
    ]
};
