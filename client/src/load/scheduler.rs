//! Whose turn it is, where a topic that is followed has more partitions than may be loaded at once.
//!
//! In its turn a partition is loaded up to where it ended just before. Then it gives its place back, and waits for the next one when
//! what has come since is as old as a file may become. So it has as many files as if it were loaded all the time, and one that has
//! nothing new takes no place at all. Those that have waited longest come first. Who has much to load lets others go first after
//! each range.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_core::time::Instant;

/// What a partition's load begins with.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunSpec {
    /// Where it ends; nowhere if there is none.
    pub(super) target: Option<i64>,
    /// The first offset of the last range that was decided on, if that is known from an earlier turn.
    pub(super) newest: Option<i64>,
}

/// What it ends with.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunResult {
    /// Everything below it is loaded; negative if that is not known.
    pub(super) loaded: i64,
    /// The first offset of the last range that was decided on, if that is known and nothing was left behind it.
    pub(super) newest: Option<i64>,
}

/// Whether others wait for a place, for those that have one. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Contention(Arc<AtomicBool>);

impl Contention {
    pub(super) fn set(&self, waits: bool) {
        self.0.store(waits, Ordering::Relaxed);
    }

    pub(super) fn waits(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The turns of a topic's partitions.
#[derive(Debug)]
pub(super) struct Scheduler {
    /// How long what is new may wait.
    file_age: Duration,
    partitions: BTreeMap<i32, PartitionSchedule>,
}

/// A partition that is followed.
#[derive(Clone, Copy, Debug)]
struct PartitionSchedule {
    result: RunResult,
    /// Where it ended at the last look, and when that was.
    end: (i64, Instant),
    /// From when on it waits for a turn, if it has something new by then.
    due: Instant,
    /// The end that its turn goes to, while it has one.
    turn: Option<(i64, Instant)>,
}

impl PartitionSchedule {
    fn new(result: RunResult, end: i64, now: Instant) -> Self {
        Self {
            result,
            end: (end, now),
            due: now,
            turn: None,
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

    /// Takes where partitions end. One that was never loaded here waits for its turn at once, though it may be empty: where it begins
    /// is yet to be decided.
    pub(super) fn look(&mut self, ends: &BTreeMap<i32, i64>, now: Instant) {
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

    /// Takes which partitions are loaded here. Of all others somebody else may leave something behind.
    pub(super) fn keep(&mut self, assigned: &BTreeSet<i32>) {
        let all = self.partitions.iter_mut();
        for (_, known) in all.filter(|(one, _)| !assigned.contains(one)) {
            known.result.newest = None;
        }
    }

    /// Those among `assigned` that wait for their turn, and have waited longest first.
    pub(super) fn waiting(&self, assigned: &BTreeSet<i32>, now: Instant) -> Vec<i32> {
        let waits = |known: &PartitionSchedule| {
            known.turn.is_none() && known.due <= now && known.end.0 > known.result.loaded
        };
        let all = self.partitions.iter();
        let waiting = all.filter(|(one, known)| assigned.contains(one) && waits(known));
        let mut waiting: Vec<_> = waiting.map(|(one, known)| (known.due, *one)).collect();
        waiting.sort_unstable();
        waiting.into_iter().map(|(_, one)| one).collect()
    }

    /// Gives a partition its turn.
    pub(super) fn begin(&mut self, partition: i32) -> RunSpec {
        let Some(known) = self.partitions.get_mut(&partition) else {
            return RunSpec::default();
        };
        known.turn = Some(known.end);
        RunSpec {
            target: Some(known.end.0),
            newest: known.result.newest,
        }
    }

    /// Takes how far a partition's load has come that has ended.
    pub(super) fn ended(&mut self, partition: i32, result: RunResult, now: Instant) {
        let known = self.partitions.entry(partition);
        let known = known.or_insert(PartitionSchedule::new(result, result.loaded, now));
        // Who was loaded all the time has come to the end, as far as anybody knows.
        let (target, seen) = known.turn.take().unwrap_or((result.loaded, now));
        known.due = match result.loaded >= target {
            // What is new has come since that look.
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

    /// Who waits at this second.
    fn waiting(scheduler: &Scheduler, seconds: u64) -> Vec<i32> {
        scheduler.waiting(&(0..9).collect(), at(seconds))
    }

    /// Partitions that are loaded up to their ends at offset 5.
    fn loaded(partitions: i32) -> Scheduler {
        let mut scheduler = Scheduler::new(AGE);
        scheduler.look(&(0..partitions).map(|one| (one, 5)).collect(), at(0));
        for partition in 0..partitions {
            assert_eq!(scheduler.begin(partition).target, Some(5));
            scheduler.ended(partition, result(5), at(1));
        }
        scheduler
    }

    #[test]
    fn a_partition_with_nothing_new_never_waits_and_an_empty_one_only_for_its_beginning() {
        let mut scheduler = loaded(2);
        scheduler.look(&[(0, 5), (2, 0)].into(), at(9_000));
        assert_eq!(waiting(&scheduler, 9_000), [2]);
        let turn = scheduler.begin(2);
        assert_eq!((turn.target, turn.newest), (Some(0), None));
        assert!(waiting(&scheduler, 9_000).is_empty());
        scheduler.ended(2, result(0), at(9_001));
        scheduler.look(&[(0, 5), (1, 5), (2, 0)].into(), at(99_000));
        assert!(waiting(&scheduler, 99_999).is_empty());
    }

    #[test]
    fn what_is_new_waits_until_it_is_as_old_as_a_file_may_become() {
        let mut scheduler = loaded(1);
        // It has come since the last look.
        scheduler.look(&[(0, 5)].into(), at(1_000));
        scheduler.look(&[(0, 6)].into(), at(1_010));
        scheduler.look(&[(0, 9)].into(), at(1_590));
        assert!(waiting(&scheduler, 1_599).is_empty());
        assert_eq!(waiting(&scheduler, 1_600), [0]);
        let turn = scheduler.begin(0);
        assert_eq!((turn.target, turn.newest), (Some(9), Some(0)));
        // What comes during a turn is for the next one, which is due no sooner.
        scheduler.look(&[(0, 12)].into(), at(1_610));
        scheduler.ended(0, result(9), at(1_620));
        assert!(waiting(&scheduler, 2_189).is_empty());
        assert_eq!(waiting(&scheduler, 2_190), [0]);
    }

    #[test]
    fn a_turn_that_left_something_behind_is_followed_by_one_that_looks_for_it() {
        let mut scheduler = loaded(1);
        scheduler.look(&[(0, 9)].into(), at(700));
        assert_eq!(scheduler.begin(0).newest, Some(0));
        let given_up = RunResult {
            newest: None,
            ..result(5)
        };
        scheduler.ended(0, given_up, at(701));
        assert_eq!(scheduler.begin(0).newest, None);
    }

    #[test]
    fn who_has_waited_longest_is_next_and_who_gave_way_is_behind_all_others() {
        let mut scheduler = loaded(3);
        scheduler.look(&[(2, 9)].into(), at(10));
        scheduler.look(&[(0, 5), (1, 5)].into(), at(20));
        scheduler.look(&[(0, 9), (1, 9), (2, 9)].into(), at(700));
        assert_eq!(waiting(&scheduler, 700), [2, 0, 1]);
        scheduler.begin(2);
        scheduler.ended(2, result(7), at(701));
        assert_eq!(waiting(&scheduler, 701), [0, 1, 2]);
        let others = scheduler.waiting(&[1, 2].into(), at(701));
        assert_eq!(others, [1, 2]);
    }
}
