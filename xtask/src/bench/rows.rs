//! The benchmark's rows: each row's workload, size and target.

use super::{
    groups::GroupLoad,
    warm_rows::{self, WarmLoad},
};
use crate::chaos::Client;

/// One benchmark, shown as a row of the results table.
#[derive(Debug, PartialEq)]
pub(super) struct Row {
    /// The name that `--rows` selects.
    pub(super) id: &'static str,
    /// The description in the table.
    pub(super) name: &'static str,
    pub(super) work: Workload,
    /// Ottla's performance target.
    pub(super) target: &'static str,
}

/// A workload, and the quantity that it measures.
#[derive(Debug, PartialEq)]
pub(super) enum Workload {
    /// A load on brokers that stay up and are warmed up.
    Warm(WarmLoad),
    /// Throughput of one producer at its maximum rate.
    Produce(Load),
    /// Throughput of one consumer at its maximum rate. The records are produced first.
    Read(Load, Reading),
    /// End-to-end latency by Kafka's latency tool: one record at a time, acks=all.
    EndToEnd { bytes: u32, records: u64 },
    /// End-to-end latency of librdkafka at a fixed record rate, acks=all.
    Paced { per_second: u32, records: u64 },
    /// Throughput of producers that each send one 100-byte record at a time, acks=all.
    Synced {
        producers: u32,
        partitions: u32,
        /// Records per producer.
        records: u64,
    },
    /// Latency of small requests on this many connections, while a producer runs at its maximum
    /// rate.
    ManyConnections(u32, Load),
    /// Produce throughput with three brokers and replication factor 3.
    Replicated(Load),
    /// One of three brokers fails. Measures the longest stall of a partition, or the time without
    /// an active controller.
    FailOver(FailoverKind, Client),
    /// One of three brokers restarts. Measures the longest stall of a partition while the broker
    /// catches up.
    CatchUp(Load),
    /// All three brokers lose power. Counts the acknowledged records that are lost.
    PowerLoss,
    /// Three brokers with this many partitions. Measures the time for a killed broker to rejoin all
    /// ISRs.
    ManyPartitions(u32),
    /// Three brokers with this many partitions. Measures the failover time of the active
    /// controller.
    Metadata(u32),
    /// Time to load a topic into HDFS. This measures the loader, not the broker.
    ToHadoop(Load),
    /// Time of one pass of the log cleaner over records with this codec.
    Compaction(&'static str),
    /// Throughput of producers that commit one record per transaction.
    Commits { nodes: u32, producers: u32 },
    /// A consumer group's rebalance, or a share group's throughput.
    Groups(GroupLoad),
    /// Time from process start to the first response, on an empty directory.
    Start,
    /// Start-up time after SIGKILL. The partition holds `stored` GiB before `load` is produced.
    Crash { stored: u32, load: Load },
    /// Start-up time after a clean shutdown, and latency of single operations, with this many GiB
    /// in a partition.
    Stored(u32),
    /// Memory with this many connections, each of which has sent a request.
    Connections(u32),
    /// Memory a few seconds after start-up.
    Idle,
}

/// The event that moves leadership in a failover benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverKind {
    /// A broker gets SIGKILL.
    Killed,
    /// The active controller gets SIGKILL. The result is the time until a topic can be created.
    ControllerKilled,
    /// A broker performs a controlled shutdown.
    Stopped,
    /// No broker stops. Reassignments and preferred leader elections move leadership.
    LeadersMoved,
}

/// The records that a workload produces.
#[derive(Debug, PartialEq)]
pub(super) struct Load {
    pub(super) partitions: u32,
    pub(super) bytes: u32,
    pub(super) records: u64,
    /// In librdkafka's notation: -1 means all.
    pub(super) acks: &'static str,
    pub(super) producer: Producer,
}

/// The producer client and its partitioning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Producer {
    /// librdkafka's `rdkafka_performance` with a random partition per record, like keyed records.
    Librdkafka,
    /// librdkafka with sticky partitioning, its default without keys: one partition per 10 ms.
    Sticky,
    /// Kafka's `producer-perf` with round-robin partitioning.
    Java,
    /// `ottla-client`.
    Ottla,
}

/// The consumer client, and the state of the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// Partition 0, from the page cache.
    Warm,
    /// Partition 0, after a broker restart and with the log evicted from the page cache.
    Cold,
    /// All partitions, by the only member of a group.
    Group,
    /// Like [`Reading::Group`], with a cold page cache.
    ColdGroup,
    /// Like [`Reading::Group`], with Kafka's `consumer-perf`.
    Java,
    /// Like [`Reading::Group`], with `ottla-client`.
    Ottla,
}

/// The unit of a row's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    RecordsPerSecond,
    CommitsPerSecond,
    Milliseconds,
    Mebibytes,
    Records,
}

impl Unit {
    /// The label in the table.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::RecordsPerSecond => "records/s",
            Self::CommitsPerSecond => "commits/s",
            Self::Milliseconds => "ms",
            Self::Mebibytes => "MiB",
            Self::Records => "records",
        }
    }

    /// The factor by which `own` is better than `other`. It is infinite if lower is better and only
    /// `own` is zero.
    pub(super) fn times_better(self, own: f64, other: f64) -> f64 {
        match self {
            _ if own == other => 1.0,
            Self::RecordsPerSecond | Self::CommitsPerSecond => own / other,
            Self::Milliseconds | Self::Mebibytes | Self::Records => other / own,
        }
    }
}

impl Row {
    pub(super) fn unit(&self) -> Unit {
        match self.work {
            Workload::Produce(_)
            | Workload::Replicated(_)
            | Workload::Read(..)
            | Workload::Synced { .. } => Unit::RecordsPerSecond,
            Workload::EndToEnd { .. }
            | Workload::Paced { .. }
            | Workload::ManyConnections(..)
            | Workload::FailOver(..)
            | Workload::CatchUp(_)
            | Workload::ManyPartitions(_)
            | Workload::Metadata(_)
            | Workload::ToHadoop(_)
            | Workload::Compaction(_)
            | Workload::Start
            | Workload::Crash { .. }
            | Workload::Stored(_) => Unit::Milliseconds,
            Workload::Warm(ref load) => load.unit(),
            Workload::Commits { .. } => Unit::CommitsPerSecond,
            Workload::Groups(GroupLoad::Rebalance(_)) => Unit::Milliseconds,
            Workload::Groups(GroupLoad::Share(_)) => Unit::RecordsPerSecond,
            Workload::PowerLoss => Unit::Records,
            Workload::Idle | Workload::Connections(_) => Unit::Mebibytes,
        }
    }

    /// The partition count of the row's topic.
    pub(super) fn partitions(&self) -> u32 {
        match &self.work {
            Workload::Produce(load)
            | Workload::Replicated(load)
            | Workload::Read(load, _)
            | Workload::ManyConnections(_, load)
            | Workload::ToHadoop(load)
            | Workload::CatchUp(load)
            | Workload::Crash { load, .. } => load.partitions,
            Workload::Warm(load) => load.partitions,
            Workload::Synced { partitions, .. } => *partitions,
            Workload::Commits { .. } => super::transactions::PARTITIONS,
            Workload::Groups(load) => load.partitions(),
            Workload::FailOver(..) | Workload::PowerLoss => 12,
            Workload::ManyPartitions(partitions) | Workload::Metadata(partitions) => *partitions,
            Workload::EndToEnd { .. }
            | Workload::Paced { .. }
            | Workload::Compaction(_)
            | Workload::Start
            | Workload::Stored(_)
            | Workload::Idle
            | Workload::Connections(_) => 1,
        }
    }

    /// Bytes of records produced or consumed during the measurement. `None` if the row does not
    /// measure throughput.
    pub(super) fn moved(&self, scale: f64) -> Option<f64> {
        match &self.work {
            Workload::Produce(load)
            | Workload::Replicated(load)
            | Workload::Read(load, _)
            | Workload::ToHadoop(load) => {
                Some(scaled(load.records, scale) as f64 * f64::from(load.bytes))
            }
            _ => None,
        }
    }
}

/// Applies `--scale` to a record count. Latency rows are not scaled, because percentiles need many
/// samples.
pub(super) fn scaled(records: u64, scale: f64) -> u64 {
    ((records as f64 * scale) as u64).max(1)
}

/// Looks up a row by its ID.
pub(super) fn of(id: &str) -> Option<&'static Row> {
    all().find(|row| row.id == id)
}

pub(super) fn all() -> impl Iterator<Item = &'static Row> {
    warm_rows::ROWS.iter().chain(&ROWS)
}

/// The rows that run without `--rows`. All of them warm up their brokers.
pub(super) fn by_default() -> impl Iterator<Item = &'static Row> {
    let others = ["commit-64", "share-16"];
    warm_rows::ROWS
        .iter()
        .chain(others.into_iter().filter_map(of))
}

/// Small records to one partition.
const SMALL: Load = Load {
    partitions: 1,
    bytes: 100,
    records: 8_000_000,
    acks: "1",
    producer: Producer::Librdkafka,
};

/// Records of 1 KiB to 16 partitions, acks=all.
const LARGER: Load = Load {
    partitions: 16,
    bytes: 1024,
    records: 1_500_000,
    acks: "-1",
    producer: Producer::Librdkafka,
};

/// Enough records that reading them from the device takes longer than the client's start-up.
const LONGER: Load = Load {
    records: 4_000_000,
    ..LARGER
};

/// Small records to many partitions.
const MANY: Load = Load {
    partitions: 1000,
    producer: Producer::Sticky,
    ..SMALL
};

/// The rows that run only on request. Each of their runs starts new brokers.
const ROWS: [Row; 51] = [
    Row {
        id: "produce-100",
        name: "write 100 B, acks=1, 1 partition",
        work: Workload::Produce(SMALL),
        target: "90 % of the client alone; CPU 1/5 of Kafka's",
    },
    Row {
        id: "produce-1k",
        name: "write 1 KiB, acks=all, 16 partitions",
        work: Workload::Produce(LARGER),
        target: "3x Kafka, 2x klite; CPU 1/5 of Kafka's; 64 MiB",
    },
    Row {
        id: "produce-1000p",
        name: "write 100 B, acks=1, 1,000 partitions, sticky partitioning (10 ms)",
        work: Workload::Produce(MANY),
        target: "4.5x Kafka; CPU 1/5 of Kafka's",
    },
    Row {
        id: "produce-10000p",
        name: "write 100 B, acks=1, 10,000 partitions, sticky partitioning (10 ms)",
        work: Workload::Produce(Load {
            partitions: 10_000,
            ..MANY
        }),
        target: "at most 30 % less than with 1 partition",
    },
    Row {
        id: "keyed-1000p",
        name: "write 100 B, acks=1, random partitioning over 1,000 partitions, as with keys",
        work: Workload::Produce(Load {
            records: 4_000_000,
            producer: Producer::Librdkafka,
            ..MANY
        }),
        target: "4.5x Kafka; CPU 1/5 of Kafka's",
    },
    Row {
        id: "keyed-10000p",
        name: "write 100 B, acks=1, random partitioning over 10,000 partitions",
        work: Workload::Produce(Load {
            partitions: 10_000,
            records: 1_000_000,
            producer: Producer::Librdkafka,
            ..MANY
        }),
        target: "at most 30 % less than with 1 partition",
    },
    Row {
        id: "java-1p",
        name: "Kafka's Java producer writes 100 B, acks=1, 1 partition",
        work: Workload::Produce(Load {
            records: 2_000_000,
            producer: Producer::Java,
            ..SMALL
        }),
        target: "above Kafka",
    },
    Row {
        id: "java-1000p",
        name: "Kafka's Java producer, round-robin over 1,000 partitions",
        work: Workload::Produce(Load {
            partitions: 1000,
            records: 500_000,
            producer: Producer::Java,
            ..SMALL
        }),
        target: "4.5x Kafka",
    },
    Row {
        id: "read-100-warm",
        name: "read 100 B, 1 partition, from the page cache",
        work: Workload::Read(SMALL, Reading::Warm),
        target: "1.5x Kafka where the client allows; CPU 1/2",
    },
    Row {
        id: "read-1k-cold",
        name: "read 1 KiB, 1 partition, from the device",
        work: Workload::Read(
            Load {
                partitions: 1,
                ..LONGER
            },
            Reading::Cold,
        ),
        target: "within 20 % of the device; CPU 1/2",
    },
    Row {
        id: "read-1k-group-cold",
        name: "one group member reads 1 KiB from 16 partitions, from the device",
        work: Workload::Read(LONGER, Reading::ColdGroup),
        target: "within 20 % of the device; CPU 1/2",
    },
    Row {
        id: "read-1k-group",
        name: "one group member reads 1 KiB from 16 partitions",
        work: Workload::Read(LARGER, Reading::Group),
        target: "1.5x Kafka where the client allows; CPU 1/2",
    },
    Row {
        id: "java-read-1k",
        name: "Kafka's consumer-perf reads 1 KiB from 16 partitions",
        work: Workload::Read(LARGER, Reading::Java),
        target: "above Kafka",
    },
    Row {
        id: "paced",
        name: "librdkafka writes 200 records a second, acks=all: p50 end-to-end latency",
        work: Workload::Paced {
            per_second: 200,
            records: 2_000,
        },
        target: "0.3 ms; p99 and p99.9 1/3 of Kafka's",
    },
    Row {
        id: "end-to-end",
        name: "one record of 100 B at a time, acks=all: mean end-to-end latency",
        work: Workload::EndToEnd {
            bytes: 100,
            records: 2_000,
        },
        target: "p99 and p99.9 1/3 of Kafka's",
    },
    Row {
        id: "synced-1",
        name: "1 producer, one record at a time, acks=all",
        work: Workload::Synced {
            producers: 1,
            partitions: 1,
            records: 3_000,
        },
        target: "within 15 % of the device",
    },
    Row {
        id: "synced-1-1000p",
        name: "the same over 1,000 partitions",
        work: Workload::Synced {
            producers: 1,
            partitions: 1000,
            records: 3_000,
        },
        target: "within 15 % of the device",
    },
    Row {
        id: "synced-64",
        name: "64 producers, one record at a time each, acks=all, 1 partition",
        work: Workload::Synced {
            producers: 64,
            partitions: 1,
            records: 200,
        },
        target: "above the device: waiting producers share a sync",
    },
    Row {
        id: "synced-64-1000p",
        name: "the same over 1,000 partitions",
        work: Workload::Synced {
            producers: 64,
            partitions: 1000,
            records: 200,
        },
        target: "above the device",
    },
    Row {
        id: "crowd",
        name: "small requests on 1,000 connections, with a producer at full rate: p99",
        work: Workload::ManyConnections(1_000, SMALL),
        target: "1/3 of Kafka's",
    },
    Row {
        id: "cluster-100",
        name: "3 brokers, 3 replicas, min ISR 2: write 100 B, acks=all, 12 partitions",
        work: Workload::Replicated(Load {
            partitions: 12,
            records: 4_000_000,
            acks: "-1",
            ..SMALL
        }),
        target: "2x Kafka; CPU 1/4 of Kafka's",
    },
    Row {
        id: "cluster-1k",
        name: "the same with 1 KiB",
        work: Workload::Replicated(Load {
            partitions: 12,
            records: 500_000,
            ..LARGER
        }),
        target: "2x Kafka; CPU 1/4 of Kafka's",
    },
    Row {
        id: "cluster-fail-over",
        name: "kill -9 of one broker: longest produce stall of a partition",
        work: Workload::FailOver(FailoverKind::Killed, Client::Librdkafka),
        target: "500 ms",
    },
    Row {
        id: "cluster-stop",
        name: "controlled shutdown of one broker: longest produce stall",
        work: Workload::FailOver(FailoverKind::Stopped, Client::Librdkafka),
        target: "50 ms",
    },
    Row {
        id: "cluster-stop-java",
        name: "the same with the Java client, which follows leader hints at once (KIP-951)",
        work: Workload::FailOver(FailoverKind::Stopped, Client::Java),
        target: "50 ms",
    },
    Row {
        id: "cluster-move",
        name: "leader change of all partitions, no broker stops: longest produce stall",
        work: Workload::FailOver(FailoverKind::LeadersMoved, Client::Librdkafka),
        target: "50 ms",
    },
    Row {
        id: "cluster-return",
        name: "a restarted broker catches up on 1 GB: longest produce stall",
        work: Workload::CatchUp(Load {
            partitions: 12,
            records: 1_000_000,
            ..LARGER
        }),
        target: "no added stall",
    },
    Row {
        id: "cluster-controller",
        name: "kill -9 of the active controller: time until a topic is created",
        work: Workload::FailOver(FailoverKind::ControllerKilled, Client::Librdkafka),
        target: "500 ms, also for producers",
    },
    Row {
        id: "cluster-power",
        name: "power loss of all three brokers under load: acknowledged records lost",
        work: Workload::PowerLoss,
        target: "none",
    },
    Row {
        id: "cluster-3000p",
        name: "3,000 partitions on each of three brokers: time for a killed broker to rejoin all ISRs",
        work: Workload::ManyPartitions(3_000),
        target: "3 s",
    },
    Row {
        id: "cluster-50000p",
        name: "50,000 partitions with one replica on three brokers: controller failover",
        work: Workload::Metadata(50_000),
        target: "each in seconds",
    },
    Row {
        id: "start",
        name: "start on an empty directory, to the first response",
        work: Workload::Start,
        target: "50 ms",
    },
    Row {
        id: "crash-10000p",
        name: "start after kill -9, 10,000 partitions",
        work: Workload::Crash {
            stored: 0,
            load: Load {
                partitions: 10_000,
                records: 100_000,
                ..SMALL
            },
        },
        target: "2 s",
    },
    Row {
        id: "crash-50g",
        name: "start after kill -9, 5 GB just written to 1 partition that holds 45 GB (Kafka's holds nothing else)",
        work: Workload::Crash {
            stored: 45,
            load: Load {
                partitions: 1,
                records: 5_000_000,
                ..LARGER
            },
        },
        target: "1 s",
    },
    Row {
        id: "stored-1g",
        name: "1 GiB stored in one partition: clean start, and one operation at a time",
        work: Workload::Stored(1),
        target: "baseline for the next row",
    },
    Row {
        id: "stored-1t",
        name: "1 TiB stored",
        work: Workload::Stored(1024),
        target: "within 5 % of the row above",
    },
    Row {
        id: "compact",
        name: "one cleaner pass over 1 GB with a million keys",
        work: Workload::Compaction("none"),
        target: "2x Kafka; CPU 1/2",
    },
    Row {
        id: "compact-lz4",
        name: "the same with lz4",
        work: Workload::Compaction("lz4"),
        target: "2x Kafka; CPU 1/2",
    },
    Row {
        id: "commit-1",
        name: "transactions, 1 producer, one node",
        work: Workload::Commits {
            nodes: 1,
            producers: 1,
        },
        target: "none",
    },
    Row {
        id: "commit-64",
        name: "transactions, 64 producers, one node",
        work: Workload::Commits {
            nodes: 1,
            producers: 64,
        },
        target: "2x Kafka",
    },
    Row {
        id: "commit-1-replicated",
        name: "transactions, 1 producer, three nodes",
        work: Workload::Commits {
            nodes: 3,
            producers: 1,
        },
        target: "none",
    },
    Row {
        id: "commit-64-replicated",
        name: "transactions, 64 producers, three nodes",
        work: Workload::Commits {
            nodes: 3,
            producers: 64,
        },
        target: "2x Kafka",
    },
    Row {
        id: "rebalance-100",
        name: "a consumer group of 100 is stable after one more joins",
        work: Workload::Groups(GroupLoad::Rebalance(100)),
        target: "none",
    },
    Row {
        id: "share-1",
        name: "share group, 1 consumer, 100 B, 4 partitions",
        work: Workload::Groups(GroupLoad::Share(1)),
        target: "1.5x Kafka",
    },
    Row {
        id: "share-16",
        name: "share group, 16 consumers, 100 B, 4 partitions",
        work: Workload::Groups(GroupLoad::Share(16)),
        target: "1.5x Kafka",
    },
    Row {
        id: "client-produce-100",
        name: "ottla-client writes 100 B, acks=1, 1 partition",
        work: Workload::Produce(Load {
            producer: Producer::Ottla,
            ..SMALL
        }),
        target: "none",
    },
    Row {
        id: "client-produce-1k",
        name: "ottla-client writes 1 KiB, acks=all, 16 partitions",
        work: Workload::Produce(Load {
            producer: Producer::Ottla,
            ..LARGER
        }),
        target: "none",
    },
    Row {
        id: "client-read-1k",
        name: "ottla-client reads 1 KiB from 16 partitions in a group",
        work: Workload::Read(LARGER, Reading::Ottla),
        target: "none",
    },
    Row {
        id: "load-hdfs",
        name: "2 GB of JSON in 16 partitions, loaded into Parquet on HDFS",
        work: Workload::ToHadoop(Load {
            records: 2_000_000,
            ..LARGER
        }),
        target: "3x Spark's source; CPU 1/3",
    },
    Row {
        id: "idle",
        name: "memory 5 s after a start",
        work: Workload::Idle,
        target: "10 MiB",
    },
    Row {
        id: "connections",
        name: "memory with 10,000 connections",
        work: Workload::Connections(10_000),
        target: "200 MiB",
    },
];
