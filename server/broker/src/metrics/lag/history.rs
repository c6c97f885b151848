//! When a partition reached its offsets. This turns a committed offset into a lag in seconds.
//!
//! Each scrape adds the end offset. Where the scrapes do not cover a committed offset, as after a
//! restart, lookups by timestamp add points from the past. The result is a lower bound.

/// The uncertainty that is accepted for any age, in milliseconds. It exceeds the usual scrape
/// intervals, so a consumer that keeps up causes no lookups.
const UNCERTAINTY_MIN_MS: i64 = 75_000;

/// Larger ages may be uncertain by this fraction. That keeps the number of points logarithmic in
/// their age: at most 120 for a year of scrapes every 15 s.
const UNCERTAINTY_DIVISOR: i64 = 4;

/// The timestamp of a lookup for the first record.
const EARLIEST: i64 = 0;

/// At `time`, in milliseconds since the epoch, the partition ended at `offset`.
#[derive(Clone, Copy, Debug)]
struct Point {
    offset: i64,
    time: i64,
}

/// Points in order of both offset and time.
#[derive(Debug, Default)]
pub(super) struct History(Vec<Point>);

impl History {
    /// The last known end offset.
    pub(super) fn end(&self) -> Option<i64> {
        self.0.last().map(|point| point.offset)
    }

    /// Adds the current end offset. Offsets below `needed_from` are forgotten.
    pub(super) fn record(&mut self, end: i64, now: i64, needed_from: i64) {
        // The log may have been truncated, or the clock set back.
        while self
            .0
            .pop_if(|it| it.offset > end || it.time > now)
            .is_some()
        {}
        self.0.push(Point {
            offset: end,
            time: now,
        });
        self.0.drain(..self.after(needed_from).saturating_sub(1));
        let mut at = 1;
        while let Some(&[before, _, after]) = self.0.get(at - 1..at + 2) {
            let is_close = after.time - before.time <= (now - after.time) / UNCERTAINTY_DIVISOR;
            match is_close || before.offset == after.offset {
                true => _ = self.0.remove(at),
                false => at += 1,
            }
        }
    }

    /// The index of the first point at which the record at `offset` existed.
    fn after(&self, offset: i64) -> usize {
        self.0.partition_point(|point| point.offset <= offset)
    }

    /// The minimum age of the record at `offset`, in milliseconds; 0 if it does not exist yet.
    pub(super) fn age(&self, offset: i64, now: i64) -> i64 {
        let point = self.0.get(self.after(offset));
        point.map_or(0, |point| (now - point.time).max(0))
    }

    /// The timestamp to look up next, while that age is too uncertain.
    pub(super) fn next_lookup(&self, offset: i64, now: i64) -> Option<i64> {
        let at = self.after(offset);
        let least = now - self.0.get(at)?.time;
        let Some(before) = at.checked_sub(1) else {
            return Some(EARLIEST);
        };
        let most = now - self.0[before].time;
        let is_uncertain = most - least > UNCERTAINTY_MIN_MS.max(least / UNCERTAINTY_DIVISOR);
        let middle = || (least.max(UNCERTAINTY_MIN_MS / 4) as f64 * most as f64).sqrt();
        is_uncertain.then(|| now - middle() as i64)
    }

    /// Adds the result of a lookup: the offset and time of the first record at or after
    /// `timestamp`, if there is one. Producers choose timestamps, so they may be in any order.
    pub(super) fn on_lookup(&mut self, timestamp: i64, found: Option<(i64, i64)>) {
        let at = match timestamp {
            EARLIEST => 0,
            _ => self.0.partition_point(|point| point.time <= timestamp),
        };
        let Some(&after) = self.0.get(at) else {
            return;
        };
        let before = at.checked_sub(1).map(|it| self.0[it]);
        let (offset, time) = found.unwrap_or((after.offset, after.time));
        let offset = offset.clamp(before.map_or(i64::MIN, |it| it.offset), after.offset);
        let time = time.max(timestamp).min(after.time);
        let first = match before {
            Some(_) => (offset, timestamp),
            // Deleted records count as being as old as the first one that is left.
            None => (i64::MIN, time),
        };
        let points = [first, (offset, time), (after.offset.min(offset + 1), time)];
        self.0
            .splice(at..at, points.map(|(offset, time)| Point { offset, time }));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: i64 = 1_700_000_000_000;

    /// Looks up `timestamps`, a log, until the age of `offset` is certain enough.
    fn refine(history: &mut History, timestamps: &[i64], offset: i64, now: i64) {
        for _ in 0..10 {
            let Some(wanted) = history.next_lookup(offset, now) else {
                return;
            };
            let found = timestamps.iter().position(|it| *it >= wanted);
            history.on_lookup(wanted, found.map(|at| (at as i64, timestamps[at])));
        }
        panic!("the lookups do not converge: {history:?}");
    }

    #[test]
    fn age_counts_from_the_first_scrape_that_saw_the_record() {
        let mut history = History::default();
        for (end, seconds) in [(10, 0), (10, 15), (10, 30), (20, 45), (30, 60)] {
            history.record(end, START + seconds * 1000, 10);
        }
        let now = START + 60_000;
        assert_eq!(
            [10, 19, 20, 30].map(|it| history.age(it, now)),
            [15_000, 15_000, 0, 0]
        );
        assert_eq!(history.next_lookup(10, now), None);
        history.record(15, now + 1000, 10);
        assert_eq!((history.end(), history.age(15, now + 9000)), (Some(15), 0));
    }

    #[test]
    fn history_of_a_stalled_consumer_stays_small() {
        let (mut history, scrapes) = (History::default(), 20_000);
        for scrape in 0..scrapes {
            history.record(scrape, START + scrape * 15_000, 0);
        }
        assert!(history.0.len() < 80, "{}", history.0.len());
        let age = history.age(0, START + scrapes * 15_000);
        assert!((scrapes * 12_000..scrapes * 15_000).contains(&age), "{age}");
    }

    proptest! {
        #[test]
        fn lookups_find_a_close_lower_bound_of_the_age(
            gaps in prop::collection::vec((0..1_000_000_000_i64, 0..30_u32), 1..50),
            index: prop::sample::Index,
        ) {
            let (mut now, mut timestamps) = (START, Vec::new());
            for (gap, shift) in gaps {
                timestamps.push(now);
                now += gap >> shift;
            }
            let (mut history, offset) = (History::default(), index.index(timestamps.len()));
            history.record(timestamps.len() as i64, now, offset as i64);
            refine(&mut history, &timestamps, offset as i64, now);
            let (age, actual) = (history.age(offset as i64, now), now - timestamps[offset]);
            prop_assert!(age <= actual && actual - age <= UNCERTAINTY_MIN_MS.max(age / 4));
        }

        #[test]
        fn lookups_end_with_timestamps_in_any_order(
            timestamps in prop::collection::vec(-1..2 * START, 1..20),
            offset in 0..20_i64,
        ) {
            let mut history = History::default();
            history.record(timestamps.len() as i64, START, offset);
            refine(&mut history, &timestamps, offset, START);
            prop_assert!(history.0.is_sorted_by(|a, b| a.offset <= b.offset && a.time <= b.time));
        }
    }
}
