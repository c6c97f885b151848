//! The shard's timers. One ordered map of deadlines makes the firing order deterministic.
//!
//! Setting a timer replaces any timer with the same key. Timers with the same deadline fire in the
//! order in which they were set.

use alloc::collections::BTreeMap;

use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use crate::time::{Duration, Instant, Now};

/// The purpose of a shard's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TimerReason {
    /// A member's session expires, or a pending member has not rejoined with its assigned id.
    Session,
    /// A new group's `group.initial.rebalance.delay.ms` ends.
    InitialDelay,
    /// A rebalance stops waiting for members to rejoin.
    RebalanceTimeout,
    /// A generation stops waiting for members to send SyncGroup.
    PendingSync,
    /// The periodic check for expired offsets and empty groups is due.
    OffsetExpiry,
    /// The back-off before a write of a modern group's records ends.
    Write,
}

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum TimerKey {
    /// [`TimerReason::Session`] of a group's member, pending or not.
    Session(Str, Str),
    /// The end of a group's join phase: either the initial delay or the rebalance timeout.
    Join(Str),
    /// [`TimerReason::PendingSync`] of a group.
    PendingSync(Str),
    /// [`TimerReason::OffsetExpiry`].
    OffsetExpiry,
    /// [`TimerReason::RebalanceTimeout`] of a modern group's member.
    Revocation(Str, Str),
    /// [`TimerReason::Write`] of a group.
    Write(Str),
}

/// Deadlines, indexed by time and by key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Timers {
    due: BTreeMap<(Instant, u64), (TimerKey, TimerReason)>,
    set: BTreeMap<TimerKey, (Instant, u64)>,
    count: u64,
}

impl Timers {
    pub(super) fn set(&mut self, key: TimerKey, reason: TimerReason, at: Instant) {
        self.cancel(&key);
        self.count += 1;
        self.set.insert(key.clone(), (at, self.count));
        self.due.insert((at, self.count), (key, reason));
    }

    pub(super) fn set_session(&mut self, now: Now, group: &Str, member: &Str, timeout: Duration) {
        let key = TimerKey::Session(group.clone(), member.clone());
        self.set(key, TimerReason::Session, now.monotonic.after(timeout));
    }

    pub(super) fn cancel(&mut self, key: &TimerKey) {
        if let Some(slot) = self.set.remove(key) {
            self.due.remove(&slot);
        }
    }

    pub(super) fn due(&self, key: &TimerKey) -> Option<Instant> {
        self.set.get(key).map(|it| it.0)
    }

    pub(super) fn next(&self) -> Option<(Instant, TimerReason)> {
        self.due
            .first_key_value()
            .map(|((at, _), (_, reason))| (*at, *reason))
    }

    /// A value that separates the timers set so far from those set later.
    pub(super) fn cutoff(&self) -> u64 {
        self.count
    }

    /// Removes the first timer that is due at `now` and was set before `cutoff`. A timer set by a
    /// firing timer thus waits for the next step, even if it is already due.
    pub(super) fn pop(&mut self, now: Instant, cutoff: u64) -> Option<(TimerKey, TimerReason)> {
        let slot = *self
            .due
            .range(..=(now, u64::MAX))
            .map(|(slot, _)| slot)
            .find(|(_, count)| *count <= cutoff)?;
        let (key, reason) = self.due.remove(&slot)?;
        self.set.remove(&key);
        Some((key, reason))
    }

    pub(super) fn clear(&mut self) {
        self.due.clear();
        self.set.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_set_again_fires_once_at_the_later_time() {
        let mut timers = Timers::default();
        timers.set(
            TimerKey::OffsetExpiry,
            TimerReason::OffsetExpiry,
            Instant(5),
        );
        timers.set(
            TimerKey::OffsetExpiry,
            TimerReason::OffsetExpiry,
            Instant(9),
        );
        assert_eq!(timers.pop(Instant(8), timers.cutoff()), None);
        assert_eq!(timers.next(), Some((Instant(9), TimerReason::OffsetExpiry)));
        assert!(timers.pop(Instant(9), timers.cutoff()).is_some());
        assert_eq!(timers.pop(Instant(99), timers.cutoff()), None);
    }

    #[test]
    fn timer_set_after_the_cutoff_does_not_fire_even_if_due() {
        let mut timers = Timers::default();
        let set = |timers: &mut Timers| {
            timers.set(
                TimerKey::OffsetExpiry,
                TimerReason::OffsetExpiry,
                Instant(1),
            );
        };
        set(&mut timers);
        let cutoff = timers.cutoff();
        assert!(timers.pop(Instant(1), cutoff).is_some());
        set(&mut timers);
        assert_eq!(timers.pop(Instant(1), cutoff), None);
        assert!(timers.pop(Instant(1), timers.cutoff()).is_some());
    }

    #[test]
    fn timers_due_together_fire_in_the_order_they_were_set() {
        let mut timers = Timers::default();
        let (a, b) = (Str::from("a"), Str::from("b"));
        timers.set(
            TimerKey::PendingSync(b.clone()),
            TimerReason::PendingSync,
            Instant(1),
        );
        timers.set(
            TimerKey::Join(a.clone()),
            TimerReason::InitialDelay,
            Instant(1),
        );
        assert_eq!(
            timers.pop(Instant(1), timers.cutoff()).map(|(key, _)| key),
            Some(TimerKey::PendingSync(b))
        );
        assert_eq!(
            timers.pop(Instant(1), timers.cutoff()).map(|(key, _)| key),
            Some(TimerKey::Join(a))
        );
    }
}
