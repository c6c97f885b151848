//! The time by which a node deletes records, committed offsets and producer state.
//!
//! A wall clock that jumps ahead would make everything look expired. One that jumps back does
//! that to whatever it stamps. The node therefore keeps a reference that advances with the
//! monotonic clock.
//!
//! | event | the reference | result |
//! | --- | --- | --- |
//! | the process starts | the wall clock | |
//! | the wall clock is over an hour past the node's last run | the end of that run | the clock is in doubt |
//! | a clock in doubt is synchronized, or within an hour of the reference | the wall clock | the doubt ends |
//! | the controller sends the nodes' median time | that time | |
//! | the wall clock is within a minute of the reference | | the wall clock applies |
//! | it is further ahead | | expiry uses the reference |
//! | it is further behind | | new timestamps use the reference |
//! | the expiry time is before the node's last run, and the clock is not synchronized | | the stored time stays |
//!
//! A node reports its time without the jumps since its start, so a time server that misleads all
//! nodes does not move the median. Nor do clocks in doubt confirm each other.

use alloc::{collections::BTreeMap, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use ottla_wire::RawTaggedField;

use crate::time::{Duration, Now, Timestamp};

/// Smaller differences are ordinary corrections, or the delay of a heartbeat.
const SKEW_MS_MAX: u64 = 60_000;

/// The longest downtime that a node believes without evidence. Kafka tolerates as much in a
/// producer's timestamps, and a wrong time zone exceeds it.
const DOWNTIME_MS_MAX: i64 = 3_600_000;

/// A broker that has sent no heartbeat for this long no longer counts.
const REPORT_AGE_MAX: Duration = Duration::from_secs(60);

/// The field of a heartbeat and of its response, far from the tags that Kafka assigns.
const TIME_TAG: u32 = 0x6fa0;

fn uptime_ms(now: Now) -> i64 {
    (now.monotonic.0 / 1_000_000).cast_signed()
}

/// The wall time at which the monotonic clock was zero.
fn origin_of(now: Now) -> i64 {
    now.wall.0.saturating_sub(uptime_ms(now))
}

#[inline]
fn steadied(now: Now, origin: i64) -> Now {
    let wall = match origin_of(now).abs_diff(origin) > SKEW_MS_MAX {
        true => Timestamp(origin.saturating_add(uptime_ms(now))),
        false => now.wall,
    };
    Now { wall, ..now }
}

fn field(time: i64) -> RawTaggedField {
    RawTaggedField {
        tag: TIME_TAG,
        data: Bytes::copy_from_slice(&time.to_be_bytes()),
    }
}

/// Removes the sender's time from `fields`, and pairs it with the local monotonic clock.
fn take(now: Now, fields: &mut Vec<RawTaggedField>) -> Option<Now> {
    let field = fields.remove(fields.iter().position(|it| it.tag == TIME_TAG)?);
    let wall = Timestamp(i64::from_be_bytes(*field.data.first_chunk()?).max(0));
    Some(Now { wall, ..now })
}

/// The time to store for the next [`ExpiryClock::resume`]. After a run with a clock that is behind,
/// the right time would look like a long downtime.
#[doc(hidden)]
pub fn time_to_store(
    time: Timestamp,
    last_run: Option<Timestamp>,
    is_synchronized: impl FnOnce() -> bool,
) -> Timestamp {
    let later = last_run.filter(|it| *it > time && !is_synchronized());
    later.unwrap_or(time)
}

/// The reference of one process.
#[derive(Debug)]
pub struct ExpiryClock {
    own_origin: AtomicI64,
    origin: AtomicI64,
    is_wrong: AtomicBool,
    is_in_doubt: AtomicBool,
}

impl ExpiryClock {
    /// `start` is the time at which the process starts.
    #[must_use]
    pub fn new(start: Now) -> Self {
        Self {
            own_origin: origin_of(start).into(),
            origin: origin_of(start).into(),
            is_wrong: false.into(),
            is_in_doubt: false.into(),
        }
    }

    /// Takes the last expiry time of the node's previous run, before anything expires.
    pub fn resume(&self, now: Now, last: Timestamp) {
        if now.wall.0.saturating_sub(last.0) > DOWNTIME_MS_MAX {
            self.count_from(Now { wall: last, ..now }, true);
        }
    }

    /// Ends the doubt if there is evidence for the wall clock. Returns whether a doubt remains.
    pub fn review(&self, now: Now, is_synchronized: impl FnOnce() -> bool) -> bool {
        let ahead = origin_of(now).saturating_sub(self.origin.load(Relaxed));
        if self.is_in_doubt.load(Relaxed) && (ahead <= DOWNTIME_MS_MAX || is_synchronized()) {
            self.count_from(now, false);
        }
        self.is_in_doubt.load(Relaxed)
    }

    fn count_from(&self, now: Now, is_in_doubt: bool) {
        self.own_origin.store(origin_of(now), Relaxed);
        self.origin.store(origin_of(now), Relaxed);
        self.is_in_doubt.store(is_in_doubt, Relaxed);
    }

    /// Replaces the wall clock in `now` with the expiry time.
    pub fn limit(&self, now: Now) -> Now {
        let steady = steadied(now, self.origin.load(Relaxed));
        let seconds = now.wall.0.saturating_sub(steady.wall.0) / 1000;
        let is_wrong = seconds != 0 && !self.is_in_doubt.load(Relaxed);
        if !self.is_wrong.swap(is_wrong, Relaxed) && is_wrong {
            tracing::error!(
                seconds,
                "the wall clock has jumped, or differs from the other nodes'; nothing expires early \
                 because of that. Correct the clock or, only if it is right, restart the nodes"
            );
        }
        Now {
            wall: steady.wall.min(now.wall),
            ..now
        }
    }

    /// Replaces the wall clock in `now` with the time for something that will expire.
    #[inline]
    #[must_use]
    pub fn stamp(&self, now: Now) -> Now {
        Now {
            wall: steadied(now, self.origin.load(Relaxed)).wall.max(now.wall),
            ..now
        }
    }

    /// The field for a heartbeat.
    #[must_use]
    pub fn report(&self, now: Now) -> RawTaggedField {
        field(steadied(now, self.own_origin.load(Relaxed)).wall.0)
    }

    /// Takes the median out of a heartbeat's response. Kafka's controllers send none.
    pub fn on_response(&self, now: Now, fields: &mut Vec<RawTaggedField>) {
        if let Some(median) = take(now, fields) {
            self.origin.store(origin_of(median), Relaxed);
        }
    }
}

/// The last time that each node has reported to a controller.
#[derive(Debug, Default)]
pub struct ReportedTimes(BTreeMap<i32, Now>);

impl ReportedTimes {
    /// Takes a broker's time out of its heartbeat, and returns the field for the response. Of two
    /// middle times the earlier one counts, which deletes less.
    pub fn on_heartbeat(
        &mut self,
        now: Now,
        (controller, clock): (i32, &ExpiryClock),
        (broker, fields): (i32, &mut Vec<RawTaggedField>),
    ) -> Option<RawTaggedField> {
        self.0.insert(broker, take(now, fields)?);
        self.0
            .insert(controller, steadied(now, clock.own_origin.load(Relaxed)));
        self.0
            .retain(|_, it| now.monotonic.since(it.monotonic) <= REPORT_AGE_MAX);
        let mut origins: Vec<_> = self.0.values().copied().map(origin_of).collect();
        origins.sort_unstable();
        Some(field(
            origins[(origins.len() - 1) / 2].saturating_add(uptime_ms(now)),
        ))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::time::Instant;

    const DAY: i64 = 86_400_000;

    fn at(seconds: u64, error_ms: i64) -> Now {
        Now {
            monotonic: Instant(0).after(Duration::from_secs(seconds)),
            wall: Timestamp(20_000 * DAY + 1000 * seconds.cast_signed() + error_ms),
        }
    }

    #[test]
    fn single_node_follows_corrections_and_ignores_jumps_that_would_delete() {
        let clock = ExpiryClock::new(at(5, 0));
        for (error, expected) in [
            (60_000, 60_000),
            (60_001, 0),
            (-DAY, -DAY),
            (DAY, 0),
            (0, 0),
        ] {
            assert_eq!(clock.limit(at(9, error)), at(9, expected));
        }
        for (error, expected) in [(-60_000, -60_000), (-60_001, 0), (DAY, DAY)] {
            assert_eq!(clock.stamp(at(9, error)), at(9, expected));
        }
    }

    fn restarted(now: Now, last: Timestamp) -> ExpiryClock {
        let clock = ExpiryClock::new(now);
        clock.resume(now, last);
        clock
    }

    #[test]
    fn downtime_counts_if_it_is_short_or_the_clock_is_synchronized() {
        for (at_start, later, is_synchronized, expected) in [
            (3_600_000, 3_600_000, false, 3_600_000),
            (3_600_001, 3_600_001, false, 0),
            (DAY, DAY, true, DAY),
            (DAY, 600_000, false, 600_000),
        ] {
            let clock = restarted(at(0, at_start), at(0, 0).wall);
            assert_eq!(
                clock.review(at(9, later), || is_synchronized),
                expected == 0
            );
            assert_eq!(clock.limit(at(9, later)), at(9, expected));
        }
    }

    proptest! {
        #[test]
        fn only_a_synchronized_clock_moves_the_stored_time_back(error in -DAY..DAY) {
            let (last, time) = (at(0, 0).wall, at(0, error).wall);
            prop_assert_eq!(time_to_store(time, None, || false), time);
            prop_assert_eq!(time_to_store(time, Some(last), || true), time);
            let stored = time_to_store(time, Some(last), || false);
            prop_assert_eq!(stored, time.max(last));
            prop_assert!(!restarted(at(9, 0), stored).review(at(9, 0), || false));
        }

        #[test]
        fn restarts_with_a_clock_far_ahead_count_only_the_uptime(
            runs in prop::collection::vec((1..400_i64, 0..100_000_u64), 1..6),
        ) {
            let (mut last, mut uptime) = (at(0, 0).wall, 0);
            for (days, seconds) in runs {
                let clock = restarted(at(uptime, days * DAY), last);
                uptime += seconds;
                prop_assert!(clock.review(at(uptime, days * DAY), || false));
                last = clock.limit(at(uptime, days * DAY)).wall;
                prop_assert_eq!(last, at(uptime, 0).wall);
            }
        }

        #[test]
        fn only_a_majority_without_doubt_confirms_a_clock(nodes in 1..7_usize, in_doubt in 1..7_usize) {
            let now = at(0, DAY);
            let last = |node| if node < in_doubt { at(0, 0).wall } else { now.wall };
            let clocks: Vec<_> = (0..nodes).map(|node| restarted(now, last(node))).collect();
            let mut reported = ReportedTimes::default();
            for (node, clock) in clocks.iter().enumerate().rev() {
                let mut fields = vec![clock.report(now)];
                let median = reported.on_heartbeat(now, (0, &clocks[0]), (node as i32, &mut fields));
                clock.on_response(now, &mut Vec::from_iter(median));
            }
            prop_assert_eq!(clocks[0].review(now, || false), 2 * in_doubt >= nodes);
        }

        /// Node 0 starts with a wrong clock, and then every clock may jump ahead.
        #[test]
        fn one_wrong_start_and_any_jumps_leave_the_expiry_time_right(
            first_error in -400..400_i64,
            errors in prop::collection::vec(0..3_i64, 3..7),
            controller in 0..3_usize,
        ) {
            let start = |node| ExpiryClock::new(at(0, if node == 0 { first_error * DAY } else { 0 }));
            let clocks: Vec<_> = (0..errors.len()).map(start).collect();
            let (mut reported, now) = (ReportedTimes::default(), |node: usize| at(7, errors[node] * DAY));
            for (node, clock) in clocks.iter().enumerate().cycle().take(2 * clocks.len()) {
                let mut fields = vec![clock.report(now(node))];
                let own = (controller as i32, &clocks[controller]);
                let median = reported.on_heartbeat(now(controller), own, (node as i32, &mut fields));
                clock.on_response(now(node), &mut Vec::from_iter(median));
            }
            for (node, clock) in clocks.iter().enumerate() {
                prop_assert_eq!(clock.limit(now(node)), at(7, 0));
            }
        }
    }
}
