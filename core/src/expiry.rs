//! The time by which a node deletes records, committed offsets and producer state.
//!
//! A wall clock that jumps ahead would make everything look expired. One that jumps back does
//! that to whatever it stamps. The node therefore keeps a reference that advances with the
//! monotonic clock.
//!
//! | event | the reference | result |
//! | --- | --- | --- |
//! | the process starts | the wall clock | |
//! | the controller sends the nodes' median time | that time | |
//! | the wall clock is within a minute of the reference | | the wall clock applies |
//! | it is further ahead | | expiry uses the reference |
//! | it is further behind | | new timestamps use the reference |
//!
//! A node reports its time without the jumps since its start, so a time server that misleads all
//! nodes does not move the median.

use alloc::{collections::BTreeMap, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use ottla_wire::RawTaggedField;

use crate::time::{Duration, Now, Timestamp};

/// Smaller differences are ordinary corrections, or the delay of a heartbeat.
const SKEW_MS_MAX: u64 = 60_000;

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

/// The reference of one process.
#[derive(Debug)]
pub struct ExpiryClock {
    own_origin: i64,
    origin: AtomicI64,
    is_wrong: AtomicBool,
}

impl ExpiryClock {
    /// `start` is the time at which the process starts.
    #[must_use]
    pub fn new(start: Now) -> Self {
        Self {
            own_origin: origin_of(start),
            origin: origin_of(start).into(),
            is_wrong: false.into(),
        }
    }

    /// Replaces the wall clock in `now` with the expiry time.
    pub fn limit(&self, now: Now) -> Now {
        let steady = steadied(now, self.origin.load(Relaxed));
        let seconds = now.wall.0.saturating_sub(steady.wall.0) / 1000;
        if !self.is_wrong.swap(seconds != 0, Relaxed) && seconds != 0 {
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
        field(steadied(now, self.own_origin).wall.0)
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
        self.0.insert(controller, steadied(now, clock.own_origin));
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

    proptest! {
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
