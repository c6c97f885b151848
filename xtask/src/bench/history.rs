//! Computes partition stalls and lost records from the histories of the clients in
//! `xtask/interop/chaos`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, de::IgnoredAny};

/// One event in a history. It may cover `count` consecutive records.
#[derive(Deserialize)]
struct Line {
    at: u64,
    #[serde(default)]
    count: u64,
    work: Event,
}

#[derive(Deserialize)]
struct Event {
    acknowledged: Option<Acknowledged>,
    /// Records found by the final read, after the run.
    #[serde(rename = "final")]
    found: Option<FinalRead>,
    /// The final read reached the end of a partition.
    final_end: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Acknowledged {
    partition: TopicPartition,
    record: Record,
}

#[derive(Deserialize)]
struct FinalRead {
    partition: TopicPartition,
    contents: Contents,
}

#[derive(Deserialize)]
struct Contents {
    whole: Option<Record>,
}

#[derive(Deserialize)]
struct TopicPartition {
    partition: i32,
}

/// A record's sequence number for its producer and partition.
#[derive(Deserialize)]
struct Record {
    sequence: u64,
}

fn lines(history: &str) -> impl Iterator<Item = Line> {
    let lines = history.lines();
    lines.filter_map(|line| serde_json::from_str(line).ok())
}

/// Returns each partition's longest gap between two acknowledgements, in milliseconds and in
/// ascending order.
pub(super) fn stalls_ms(history: &str) -> Vec<f64> {
    let mut partitions = BTreeMap::new();
    let mut lines: Vec<Line> = lines(history).collect();
    lines.sort_by_key(|line| line.at);
    for line in lines {
        let Some(acknowledged) = line.work.acknowledged else {
            continue;
        };
        let partition = acknowledged.partition.partition;
        let (last, longest) = partitions.entry(partition).or_insert((line.at, 0));
        *longest = (line.at - *last).max(*longest);
        *last = line.at;
    }
    let mut stalls: Vec<u64> = partitions
        .into_values()
        .map(|(_, longest)| longest)
        .collect();
    stalls.sort_unstable();
    stalls.into_iter().map(|stall| stall as f64 / 1e6).collect()
}

/// The longest time for which any one partition acknowledged nothing, in milliseconds.
pub(super) fn longest_stall_ms(history: &str) -> f64 {
    stalls_ms(history).pop().unwrap_or_default()
}

/// Record counts of one producer.
#[derive(Debug, PartialEq)]
pub(super) struct RecordCounts {
    pub(super) acknowledged: usize,
    /// Acknowledged records that the final read did not find.
    pub(super) lost: usize,
}

/// Compares one producer's acknowledged records with the final read. Returns `None` if that read
/// did not finish all `partitions`.
pub(super) fn count_losses(written: &str, read: &str, partitions: u32) -> Option<RecordCounts> {
    let mut found = BTreeSet::new();
    let mut finished = 0;
    for line in lines(read) {
        finished += u32::from(line.work.final_end.is_some());
        if let Some(it) = line.work.found
            && let Some(first) = it.contents.whole
        {
            found.extend(records(it.partition, first, line.count));
        }
    }
    let acked = lines(written).filter_map(|line| {
        let it = line.work.acknowledged?;
        Some(records(it.partition, it.record, line.count))
    });
    let acked: BTreeSet<_> = acked.flatten().collect();
    (finished == partitions).then(|| RecordCounts {
        acknowledged: acked.len(),
        lost: acked.difference(&found).count(),
    })
}

/// The records of an event, as (partition, sequence) pairs.
fn records(
    topic_partition: TopicPartition,
    first: Record,
    count: u64,
) -> impl Iterator<Item = (i32, u64)> {
    let sequences = first.sequence..first.sequence + count;
    sequences.map(move |sequence| (topic_partition.partition, sequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(at: u64, partition: i32, sequence: u64, count: u64) -> String {
        let record = format!("{{\"producer\":1,\"sequence\":{sequence}}}");
        let partition = format!("{{\"topic\":\"t\",\"partition\":{partition}}}");
        format!(
            "{{\"at\":{at},\"count\":{count},\"work\":{{\"acknowledged\":{{\"partition\":{partition},\"record\":{record},\"offset\":9}}}}}}\n"
        )
    }

    #[test]
    fn stall_of_one_partition_counts_while_another_makes_progress() {
        let line = |at, partition| acknowledged(at, partition, 0, 3);
        let other = "{\"at\":9000000,\"work\":{\"sent\":{}}}\n";
        let history = [line(1_000_000, 0), line(2_000_000, 1), other.to_owned()].concat()
            + &[line(3_000_000, 1), line(8_000_000, 0)].concat();
        assert_eq!(stalls_ms(&history), [1.0, 7.0]);
        assert_eq!(longest_stall_ms(&history), 7.0);
    }

    #[test]
    fn acknowledged_records_missing_from_the_final_read_are_lost() {
        let written = [acknowledged(1, 0, 0, 10), acknowledged(2, 1, 0, 5)].concat();
        let found = |partition: i32, contents: &str, count: u64| {
            format!(
                "{{\"at\":3,\"count\":{count},\"work\":{{\"final\":{{\"partition\":{{\"topic\":\"t\",\"partition\":{partition}}},\"contents\":{contents},\"offset\":0}}}}}}\n"
            )
        };
        let end = |partition: i32| {
            format!(
                "{{\"at\":4,\"count\":1,\"work\":{{\"final_end\":{{\"partition\":{{\"topic\":\"t\",\"partition\":{partition}}},\"offset\":8}}}}}}\n"
            )
        };
        let own = "{\"whole\":{\"producer\":1,\"sequence\":2}}";
        let changed = "{\"changed\":{\"digest\":0}}";
        // Partition 0 has eight of its ten records and an unacknowledged one. Partition 1 has only
        // corrupt records.
        let read = [found(0, own, 9), end(0), found(1, changed, 5)].concat();
        assert_eq!(count_losses(&written, &read, 2), None);
        let lost = RecordCounts {
            acknowledged: 15,
            lost: 7,
        };
        assert_eq!(count_losses(&written, &(read + &end(1)), 2), Some(lost));
    }
}
