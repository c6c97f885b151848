//! The invariants that every history must satisfy, regardless of faults.
//!
//! Each invariant has its own file, is named after its violation, reads only workload events, and
//! has a test that shows it can fail. The ground truth is the final read: the whole log, read at
//! the end of the run while the cluster is idle. A consumer's view alone could not distinguish a
//! lost record from a late one.

mod aliases;
mod commit_regression;
mod corrupt_record;
mod damage;
mod double_leader;
mod double_owner;
mod duplicate_write;
mod early_deletion;
mod evidence;
mod finding;
mod incomplete_leader;
mod incomplete_maximal_isr;
mod inconsistent_offset;
mod invalid_index;
mod invalid_producer_snapshot;
mod log_start_regression;
mod lost_write;
mod metadata_divergence;
mod non_durable_log;
mod offset_gap;
mod order;
mod out_of_order_response;
mod overdue_deletion;
mod overlapping_owner;
pub(crate) mod registry;
mod reordered_write;
mod replica_divergence;
mod skipped_read;
mod spurious_rebalance;
mod stale_commit;
mod stale_end_offset;
mod stale_fetch_session;
mod stuck_operation;
mod unclean;
mod unconsumed_record;
mod under_replicated_partition;
mod undetected_truncation;
mod unknown_server_error;
mod unrequested_batch;
mod vanished_read;
mod wrong_timestamp_lookup;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use self::damage::NEVER_EXEMPT;
pub use self::finding::Finding;
pub(crate) use self::{evidence::comparisons, invalid_index::index_errors, order::earliest_first};
use crate::event::{Contents, DeliveryGuarantee, TopicPartition, WorkloadEvent};

/// A violated invariant, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name, such as `lost_write`.
    pub invariant: &'static str,
    /// The observed and the expected behaviour.
    pub detail: String,
    /// The index in [`History::work`] of the event that established the guarantee, if there is a
    /// single one.
    pub promised: Option<usize>,
    /// The index of the event that revealed the violation, if there is a single one.
    pub seen: Option<usize>,
}

impl Violation {
    /// Creates a violation that refers to no event.
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Self {
        Self::found(invariant, Finding::new(detail))
    }

    fn found(invariant: &'static str, finding: Finding) -> Self {
        Self {
            invariant,
            detail: finding.detail,
            promised: finding.promised,
            seen: finding.seen,
        }
    }

    /// The guarantee that was violated, in one sentence.
    #[must_use]
    pub fn promise(&self) -> &'static str {
        let name = canonical_name(self.invariant);
        let promise = registry::all().find(|it| it.0 == name).map(|it| it.1);
        match (promise, self.invariant) {
            (Some(promise), _) => promise,
            (None, "unfired_trigger") => "Every trigger that is not optional fires.",
            (None, "untested_scenario") => "A run tests everything that its scenario asks for.",
            (None, "panic") => "Nothing panics.",
            (None, "expect") => "The scenario's expectations are met.",
            (None, _) => "The run completes as specified.",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// The workload's events, and the logs at the end of the run.
#[derive(Debug)]
pub struct History<'a> {
    /// All events, in order.
    pub work: Vec<&'a WorkloadEvent>,
    /// The records of the final read, by offset. Contains only partitions that were read to the
    /// end.
    pub logs: BTreeMap<&'a TopicPartition, BTreeMap<i64, Contents>>,
    /// The log start offsets of the final read.
    starts: BTreeMap<&'a TopicPartition, i64>,
    /// The delivery guarantee of each producer.
    promises: BTreeMap<u32, DeliveryGuarantee>,
    /// The `group.instance.id` of each static member.
    instances: BTreeMap<u32, &'a str>,
    /// The topics whose records retention may delete.
    retained: BTreeSet<&'a str>,
    /// The highest offset of any DeleteRecords request, by partition.
    deletions: BTreeMap<&'a TopicPartition, i64>,
    final_reads: BTreeMap<&'a TopicPartition, BTreeMap<i64, usize>>,
    ends: BTreeMap<&'a TopicPartition, usize>,
    elections: Vec<unclean::Election<'a>>,
    is_damaged: bool,
}

type Checker = fn(&History<'_>) -> Vec<Finding>;

/// A property that every history must have.
#[derive(Debug)]
pub struct Invariant {
    /// A noun for the violation, such as `lost_write`.
    pub name: &'static str,
    /// The guarantee, in one sentence.
    pub promise: &'static str,
    check: Checker,
}

/// Builds an invariant from the module of the same name.
macro_rules! invariant {
    ($name:ident) => {
        Invariant {
            name: stringify!($name),
            promise: $name::PROMISE,
            check: $name::check,
        }
    };
}

/// All invariants, in the order in which they are checked.
pub const INVARIANTS: [Invariant; 34] = [
    invariant!(lost_write),
    invariant!(duplicate_write),
    invariant!(reordered_write),
    invariant!(corrupt_record),
    invariant!(vanished_read),
    invariant!(inconsistent_offset),
    invariant!(offset_gap),
    invariant!(skipped_read),
    invariant!(undetected_truncation),
    invariant!(unconsumed_record),
    invariant!(commit_regression),
    invariant!(stale_commit),
    invariant!(double_owner),
    invariant!(overlapping_owner),
    invariant!(spurious_rebalance),
    invariant!(non_durable_log),
    invariant!(log_start_regression),
    invariant!(early_deletion),
    invariant!(overdue_deletion),
    invariant!(wrong_timestamp_lookup),
    invariant!(stale_end_offset),
    invariant!(out_of_order_response),
    invariant!(unrequested_batch),
    invariant!(invalid_index),
    invariant!(invalid_producer_snapshot),
    invariant!(replica_divergence),
    invariant!(under_replicated_partition),
    invariant!(incomplete_maximal_isr),
    invariant!(double_leader),
    invariant!(incomplete_leader),
    invariant!(metadata_divergence),
    invariant!(unknown_server_error),
    invariant!(stale_fetch_session),
    invariant!(stuck_operation),
];

/// The maximum number of findings reported per invariant. A failed run may have thousands.
const DETAILS_MAX: usize = 5;

impl<'a> History<'a> {
    /// Indexes events that are in chronological order.
    pub fn new(work: impl IntoIterator<Item = &'a WorkloadEvent>) -> Self {
        let work: Vec<&WorkloadEvent> = work.into_iter().collect();
        let mut logs: BTreeMap<&TopicPartition, BTreeMap<i64, Contents>> = BTreeMap::new();
        let mut starts = BTreeMap::new();
        let mut promises = BTreeMap::new();
        let mut instances = BTreeMap::new();
        let mut retained = BTreeSet::new();
        let mut deletions: BTreeMap<&TopicPartition, i64> = BTreeMap::new();
        let mut final_reads: BTreeMap<&TopicPartition, BTreeMap<i64, usize>> = BTreeMap::new();
        let mut ends = BTreeMap::new();
        for (index, event) in work.iter().enumerate() {
            match event {
                WorkloadEvent::ProducerBegan { producer, promise } => {
                    promises.insert(*producer, *promise);
                }
                WorkloadEvent::Named { consumer, instance } => {
                    instances.insert(*consumer, &**instance);
                }
                WorkloadEvent::Retained {
                    topic, ms: Some(_), ..
                }
                | WorkloadEvent::Retained {
                    topic,
                    bytes: Some(_),
                    ..
                } => {
                    retained.insert(&**topic);
                }
                WorkloadEvent::DeletionAsked { partition, before } => {
                    let below = deletions.entry(partition).or_default();
                    *below = (*below).max(*before);
                }
                WorkloadEvent::FinalStart {
                    partition, offset, ..
                } => {
                    starts.insert(partition, *offset);
                }
                WorkloadEvent::Final {
                    partition,
                    offset,
                    contents,
                    ..
                } => {
                    logs.entry(partition)
                        .or_default()
                        .insert(*offset, *contents);
                    final_reads
                        .entry(partition)
                        .or_default()
                        .insert(*offset, index);
                }
                WorkloadEvent::FinalEnd { partition, .. } => {
                    ends.insert(partition, index);
                }
                _ => {}
            }
        }
        for partition in ends.keys() {
            logs.entry(partition).or_default();
        }
        // A log that was not read to its end proves nothing about missing records.
        logs.retain(|partition, _| ends.contains_key(partition));
        Self {
            elections: unclean::Election::all(&work),
            is_damaged: work
                .iter()
                .any(|it| matches!(it, WorkloadEvent::Damaged { .. })),
            work,
            logs,
            starts,
            promises,
            instances,
            retained,
            deletions,
            final_reads,
            ends,
        }
    }

    /// The part that `invariant` judges. `None` if that is the whole history.
    fn without_exempt_events(&self, invariant: &str) -> Option<Self> {
        let undamaged = (self.is_damaged && !NEVER_EXEMPT.contains(&invariant))
            .then(|| damage::without_exempt_events(self, invariant))
            .flatten();
        unclean::without_exempt_events(undamaged.as_ref().unwrap_or(self), invariant).or(undamaged)
    }

    /// A producer's delivery guarantee. Defaults to the strongest.
    fn promise(&self, producer: u32) -> DeliveryGuarantee {
        self.promises
            .get(&producer)
            .copied()
            .unwrap_or(DeliveryGuarantee::Once)
    }

    /// Whether two consumers are the same group member. A static member inherits the assignment of
    /// the consumer that it replaces (KIP-345).
    fn is_same_member(&self, one: u32, other: u32) -> bool {
        let instance = |consumer| self.instances.get(&consumer);
        one == other || (instance(one).is_some() && instance(one) == instance(other))
    }

    /// Whether retention or DeleteRecords has legitimately moved the log start offset past
    /// `offset`.
    fn may_be_deleted(&self, partition: &TopicPartition, offset: i64) -> bool {
        let start = self.starts.get(partition).copied().unwrap_or(0);
        let requested = self.deletions.get(partition).copied().unwrap_or(0);
        offset < start && (offset < requested || self.is_retained(partition))
    }

    /// Whether a partition's topic has a retention limit.
    fn is_retained(&self, partition: &TopicPartition) -> bool {
        self.retained.contains(&*partition.topic)
    }

    /// Whether a partition's log start offset may be above 0.
    fn may_start_late(&self, partition: &TopicPartition) -> bool {
        self.is_retained(partition) || self.deletions.contains_key(partition)
    }

    /// The index of the event in which the final read returned `offset`.
    #[must_use]
    pub fn final_read_index(&self, partition: &TopicPartition, offset: i64) -> Option<usize> {
        self.final_reads.get(partition)?.get(&offset).copied()
    }

    /// The index of the event in which the final read reached the partition's end.
    #[must_use]
    pub fn end(&self, partition: &TopicPartition) -> Option<usize> {
        self.ends.get(partition).copied()
    }
}

/// Returns the current name of an invariant that was released under another one, such as
/// `replica_divergence` for `parted_replica`. Any other name is returned unchanged.
#[must_use]
pub fn canonical_name(name: &str) -> &str {
    aliases::resolve(name)
}

/// Checks a history against every invariant.
#[must_use]
pub fn check(history: &History<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for invariant in &INVARIANTS {
        let filtered = history.without_exempt_events(invariant.name);
        let checked = filtered.as_ref().unwrap_or(history);
        let findings = (invariant.check)(checked);
        // A finding counts the events of the filtered history, which borrows the same ones.
        let position = |index: Option<usize>| {
            let event = *checked.work.get(index?)?;
            history.work.iter().position(|it| std::ptr::eq(*it, event))
        };
        let more = findings.len().saturating_sub(DETAILS_MAX);
        violations.extend(findings.into_iter().take(DETAILS_MAX).map(|finding| {
            let (promised, seen) = (position(finding.promised), position(finding.seen));
            Violation::found(invariant.name, finding.promised(promised).seen(seen))
        }));
        if let Some(last) = violations.last_mut().filter(|_| more > 0) {
            last.detail += &format!(" (and {more} similar)");
        }
    }
    violations
}

/// Builders for the histories in the checkers' tests.
#[cfg(test)]
mod fixture {
    use super::*;
    use crate::event::RecordId;

    pub(super) fn topic_partition(partition: i32) -> TopicPartition {
        TopicPartition {
            topic: "t".into(),
            partition,
        }
    }

    pub(super) fn record(sequence: u64) -> RecordId {
        RecordId {
            producer: 1,
            sequence,
        }
    }

    pub(super) fn acknowledged(sequence: u64, offset: i64) -> WorkloadEvent {
        WorkloadEvent::Acknowledged {
            record: record(sequence),
            partition: topic_partition(0),
            offset: Some(offset),
        }
    }

    pub(super) fn read(offset: i64, sequence: u64) -> WorkloadEvent {
        let contents = Contents::Whole(record(sequence));
        WorkloadEvent::Read {
            consumer: 1,
            partition: topic_partition(0),
            offset,
            contents,
        }
    }

    pub(super) fn assigned(consumer: u32, generation: i32, partitions: &[i32]) -> WorkloadEvent {
        WorkloadEvent::Assigned {
            group: "g".into(),
            consumer,
            generation,
            partitions: partitions.iter().copied().map(topic_partition).collect(),
        }
    }

    /// The final read of partition 0: one record per sequence number, from offset 0.
    pub(super) fn log(sequences: &[u64]) -> Vec<WorkloadEvent> {
        let mut work: Vec<WorkloadEvent> = sequences
            .iter()
            .zip(0..)
            .map(|(sequence, offset)| WorkloadEvent::Final {
                partition: topic_partition(0),
                offset,
                timestamp: offset * 10,
                contents: Contents::Whole(record(*sequence)),
            })
            .collect();
        work.push(WorkloadEvent::FinalEnd {
            partition: topic_partition(0),
            offset: sequences.len() as i64,
        });
        work
    }

    pub(super) fn promised(promise: DeliveryGuarantee) -> WorkloadEvent {
        let producer = record(0).producer;
        WorkloadEvent::ProducerBegan { producer, promise }
    }

    pub(super) fn started(offset: i64, now: i64) -> WorkloadEvent {
        WorkloadEvent::FinalStart {
            partition: topic_partition(0),
            offset,
            now,
        }
    }

    pub(super) fn retained(ms: Option<i64>, bytes: Option<i64>) -> WorkloadEvent {
        let topic = "t".into();
        WorkloadEvent::Retained { topic, ms, bytes }
    }

    pub(super) fn delete_records_request(before: i64) -> WorkloadEvent {
        let partition = topic_partition(0);
        WorkloadEvent::DeletionAsked { partition, before }
    }

    pub(super) fn count_findings(
        check: fn(&History<'_>) -> Vec<Finding>,
        before: Vec<WorkloadEvent>,
        log: Vec<WorkloadEvent>,
    ) -> usize {
        let work: Vec<WorkloadEvent> = before.into_iter().chain(log).collect();
        check(&History::new(&work)).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alias_resolves_to_an_invariant_and_shadows_none() {
        let find = |name| INVARIANTS.iter().find(|invariant| invariant.name == name);
        for (alias, current) in aliases::ALIASES {
            assert!(find(alias).is_none(), "{alias} is still in use");
            assert_eq!(canonical_name(alias), current);
            assert_eq!(canonical_name(current), current);
            let promise = Violation::new(alias, "").promise();
            assert_eq!(find(current).map(|found| found.promise), Some(promise));
        }
    }
}
