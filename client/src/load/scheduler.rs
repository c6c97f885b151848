//! Time-slices the partitions of a followed topic that has more partitions than slots.
//!
//! In each run, a partition is loaded up to its last known end offset. It then releases its slot,
//! and is due again when its new records reach the file age. So it writes as many files as with a
//! dedicated slot, and an idle partition uses no slot. The partition that has waited longest runs
//! first. A partition with a large backlog yields after each range.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_core::time::Instant;

/// The parameters of one run of a partition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunSpec {
    /// The offset at which to stop, if any.
    pub(super) target: Option<i64>,
    /// The start offset of the last committed range, if known from an earlier run.
    pub(super) newest: Option<i64>,
}

/// The result of one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunResult {
    /// The loaded offset (exclusive). Negative if unknown.
    pub(super) loaded: i64,
    /// The start offset of the last committed range, if known and no temporary files remain.
    pub(super) newest: Option<i64>,
}

/// Signals to running partitions that others are waiting for a slot. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub(super) struct Contention(Arc<AtomicBool>);

impl Contention {
    pub(super) fn set(&self, contended: bool) {
        self.0.store(contended, Ordering::Relaxed);
    }

    pub(super) fn is_contended(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(super) struct Scheduler {
    /// How long new records may wait.
    file_age: Duration,
    partitions: BTreeMap<i32, PartitionSchedule>,
}

#[derive(Clone, Copy, Debug)]
struct PartitionSchedule {
    result: RunResult,
    /// The last known end offset, and when it was requested.
    end: (i64, Instant),
    /// When the partition becomes runnable, if it has new records by then.
    due: Instant,
    /// The value of `end` when the current run started.
    run: Option<(i64, Instant)>,
}

impl PartitionSchedule {
    fn new(result: RunResult, end: i64, now: Instant) -> Self {
        Self {
            result,
            end: (end, now),
            due: now,
            run: None,
        }
    }
}

impl Scheduler {
    pub(super) fn new(file_age: Duration) -> Self {
        Self {
            file_age,
            partitions: BTreeMap::new(),
        }
    }

    /// Records end offsets. A partition that is new to this loader is due immediately, even if it
    /// is empty, because its origin may not be committed yet.
    pub(super) fn on_end_offsets(&mut self, ends: &BTreeMap<i32, i64>, now: Instant) {
        for (&partition, &end) in ends {
            let unknown = RunResult {
                loaded: -1,
                newest: None,
            };
            let known = self.partitions.entry(partition);
            let known = known.or_insert(PartitionSchedule::new(unknown, end, now));
            known.end = (end, now);
            if end <= known.result.loaded {
                known.due = now.after(self.file_age);
            }
        }
    }

    /// Records the assignment. Other loaders may leave temporary files in all other partitions.
    pub(super) fn keep(&mut self, assigned: &BTreeSet<i32>) {
        let all = self.partitions.iter_mut();
        for (_, known) in all.filter(|(one, _)| !assigned.contains(one)) {
            known.result.newest = None;
        }
    }

    /// The runnable partitions among `assigned`, longest waiting first.
    pub(super) fn waiting(&self, assigned: &BTreeSet<i32>, now: Instant) -> Vec<i32> {
        let is_runnable = |known: &PartitionSchedule| {
            known.run.is_none() && known.due <= now && known.end.0 > known.result.loaded
        };
        let all = self.partitions.iter();
        let waiting = all.filter(|(one, known)| assigned.contains(one) && is_runnable(known));
        let mut waiting: Vec<_> = waiting.map(|(one, known)| (known.due, *one)).collect();
        waiting.sort_unstable();
        waiting.into_iter().map(|(_, one)| one).collect()
    }

    /// Starts a run of a partition.
    pub(super) fn begin(&mut self, partition: i32) -> RunSpec {
        let Some(known) = self.partitions.get_mut(&partition) else {
            return RunSpec::default();
        };
        known.run = Some(known.end);
        RunSpec {
            target: Some(known.end.0),
            newest: known.result.newest,
        }
    }

    /// Records the result of a partition's run.
    pub(super) fn ended(&mut self, partition: i32, result: RunResult, now: Instant) {
        let known = self.partitions.entry(partition);
        let known = known.or_insert(PartitionSchedule::new(result, result.loaded, now));
        // A run that was not time-sliced is assumed to have reached the end.
        let (target, seen) = known.run.take().unwrap_or((result.loaded, now));
        known.due = match result.loaded >= target {
            // All unloaded records arrived after that end offset was requested.
            true => seen.after(self.file_age),
            false => now,
        };
        known.result.loaded = known.result.loaded.max(result.loaded);
        known.result.newest = result.newest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGE: Duration = Duration::from_secs(600);

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    fn result(loaded: i64) -> RunResult {
        RunResult {
            loaded,
            newest: Some(0),
        }
    }

    /// The runnable partitions at this time.
    fn waiting(scheduler: &Scheduler, seconds: u64) -> Vec<i32> {
        scheduler.waiting(&(0..9).collect(), at(seconds))
    }

    /// A scheduler whose partitions are loaded up to their end offset 5.
    fn loaded(partitions: i32) -> Scheduler {
        let mut scheduler = Scheduler::new(AGE);
        scheduler.on_end_offsets(&(0..partitions).map(|one| (one, 5)).collect(), at(0));
        for partition in 0..partitions {
            assert_eq!(scheduler.begin(partition).target, Some(5));
            scheduler.ended(partition, result(5), at(1));
        }
        scheduler
    }

    #[test]
    fn idle_partition_is_never_due_and_empty_one_only_for_its_origin() {
        let mut scheduler = loaded(2);
        scheduler.on_end_offsets(&[(0, 5), (2, 0)].into(), at(9_000));
        assert_eq!(waiting(&scheduler, 9_000), [2]);
        let run = scheduler.begin(2);
        assert_eq!((run.target, run.newest), (Some(0), None));
        assert!(waiting(&scheduler, 9_000).is_empty());
        scheduler.ended(2, result(0), at(9_001));
        scheduler.on_end_offsets(&[(0, 5), (1, 5), (2, 0)].into(), at(99_000));
        assert!(waiting(&scheduler, 99_999).is_empty());
    }

    #[test]
    fn new_records_become_due_at_file_age() {
        let mut scheduler = loaded(1);
        // The new records arrive after the check at 1,000 s.
        scheduler.on_end_offsets(&[(0, 5)].into(), at(1_000));
        scheduler.on_end_offsets(&[(0, 6)].into(), at(1_010));
        scheduler.on_end_offsets(&[(0, 9)].into(), at(1_590));
        assert!(waiting(&scheduler, 1_599).is_empty());
        assert_eq!(waiting(&scheduler, 1_600), [0]);
        let run = scheduler.begin(0);
        assert_eq!((run.target, run.newest), (Some(9), Some(0)));
        // Records that arrive during a run belong to the next run, and do not make it due sooner.
        scheduler.on_end_offsets(&[(0, 12)].into(), at(1_610));
        scheduler.ended(0, result(9), at(1_620));
        assert!(waiting(&scheduler, 2_189).is_empty());
        assert_eq!(waiting(&scheduler, 2_190), [0]);
    }

    #[test]
    fn run_after_abandoned_range_has_no_hint_and_sweeps() {
        let mut scheduler = loaded(1);
        scheduler.on_end_offsets(&[(0, 9)].into(), at(700));
        assert_eq!(scheduler.begin(0).newest, Some(0));
        let abandoned = RunResult {
            newest: None,
            ..result(5)
        };
        scheduler.ended(0, abandoned, at(701));
        assert_eq!(scheduler.begin(0).newest, None);
    }

    #[test]
    fn longest_waiting_runs_first_and_yielding_partition_goes_last() {
        let mut scheduler = loaded(3);
        scheduler.on_end_offsets(&[(2, 9)].into(), at(10));
        scheduler.on_end_offsets(&[(0, 5), (1, 5)].into(), at(20));
        scheduler.on_end_offsets(&[(0, 9), (1, 9), (2, 9)].into(), at(700));
        assert_eq!(waiting(&scheduler, 700), [2, 0, 1]);
        scheduler.begin(2);
        scheduler.ended(2, result(7), at(701));
        assert_eq!(waiting(&scheduler, 701), [0, 1, 2]);
        let others = scheduler.waiting(&[1, 2].into(), at(701));
        assert_eq!(others, [1, 2]);
    }
}
