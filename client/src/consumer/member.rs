//! A member of a group, as a pure state machine (KIP-62, KIP-394, KIP-429, KIP-848).
//!
//! The group task calls [`Member::next`], performs the action, and reports the result. Assignment
//! changes become a [`Rebalance`], which the next poll applies. An eager member does not rejoin
//! until it has revoked all partitions.
//!
//! | state | ends when |
//! | --- | --- |
//! | `Unjoined` | JoinGroup and SyncGroup succeed |
//! | `Stable` | a heartbeat reports a rebalance, or the subscription changes |
//!
//! With the consumer protocol, a heartbeat joins the group and returns the target assignment. The
//! member reports a partition as held until a poll has revoked it.
//!
//! After an unknown member ID or illegal generation, other members may already own the partitions.
//! They are *lost*, and their offsets must not be committed.

use std::{collections::BTreeSet, time::Duration};

use ottla_core::time::Instant;
use ottla_wire::{ErrorCode, Str};

use crate::types::TopicPartition;

#[derive(Clone, Debug)]
pub(crate) struct MemberConfig {
    pub(crate) cooperative: bool,
    pub(crate) is_static: bool,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) max_poll_interval: Duration,
}

/// The next action of the group task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    FindCoordinator,
    /// Send JoinGroup, then SyncGroup.
    Join,
    Heartbeat,
    Leave,
    /// Wait for an event, or until the deadline.
    Wait(Option<Instant>),
}

/// An assignment change that a poll must apply before the member continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rebalance {
    /// Still owned, so their offsets can be committed before release.
    pub(crate) revoked: BTreeSet<TopicPartition>,
    /// Possibly owned by another member already.
    pub(crate) lost: BTreeSet<TopicPartition>,
    /// Newly assigned.
    pub(crate) assigned: BTreeSet<TopicPartition>,
}

impl Rebalance {
    pub(crate) fn is_empty(&self) -> bool {
        self.revoked.is_empty() && self.lost.is_empty() && self.assigned.is_empty()
    }
}

#[derive(Debug)]
pub(crate) struct Member {
    config: MemberConfig,
    pub(crate) is_classic: bool,
    /// The coordinator's assignment, from a heartbeat response until the next request.
    target: Option<BTreeSet<TopicPartition>>,
    /// What the last heartbeat reported as held.
    reported: BTreeSet<TopicPartition>,
    pub(crate) topics: BTreeSet<Str>,
    pub(crate) coordinator: Option<i32>,
    pub(crate) member_id: Str,
    pub(crate) generation: i32,
    pub(crate) owned: BTreeSet<TopicPartition>,
    stable: bool,
    rejoin: bool,
    leaving: bool,
    /// `max.poll.interval.ms` was exceeded. The member rejoins at the next poll.
    poll_timed_out: bool,
    pending: Option<Rebalance>,
    retry_at: Instant,
    heartbeat_at: Instant,
    polled_at: Instant,
}

impl Member {
    pub(crate) fn new(config: MemberConfig, now: Instant) -> Self {
        Self {
            config,
            is_classic: true,
            target: None,
            reported: BTreeSet::new(),
            topics: BTreeSet::new(),
            coordinator: None,
            member_id: Str::new(),
            generation: -1,
            owned: BTreeSet::new(),
            stable: false,
            rejoin: false,
            leaving: false,
            poll_timed_out: false,
            pending: None,
            retry_at: Instant(0),
            heartbeat_at: Instant(0),
            polled_at: now,
        }
    }

    /// Replaces the subscription. An empty set leaves the group.
    pub(crate) fn subscribe(&mut self, topics: BTreeSet<Str>, now: Instant) {
        self.rejoin |= self.topics != topics;
        if topics.is_empty() {
            // Leave even if the application resubscribes first. It has dropped all its partitions,
            // and only a new membership assigns them again.
            self.leaving = true;
            self.drop_unapplied();
        }
        self.topics = topics;
        self.polled_at = now;
    }

    /// Clears the subscription. Returns the partitions that the application held.
    pub(crate) fn unsubscribe(&mut self, now: Instant) -> BTreeSet<TopicPartition> {
        self.subscribe(BTreeSet::new(), now);
        let mut held = std::mem::take(&mut self.owned);
        let mut pending = self.pending.take().unwrap_or_default();
        held.append(&mut pending.revoked);
        held.append(&mut pending.lost);
        held
    }

    /// Whether the member owns no partitions and has no pending rebalance.
    pub(crate) fn holds_nothing(&self) -> bool {
        self.owned.is_empty() && self.pending.is_none()
    }

    /// Drops assigned partitions that no poll has applied yet.
    fn drop_unapplied(&mut self) {
        if let Some(pending) = &mut self.pending {
            let unapplied = std::mem::take(&mut pending.assigned);
            self.owned.retain(|p| !unapplied.contains(p));
        }
        self.pending = self.pending.take().filter(|p| !p.is_empty());
    }

    /// Records a poll. Returns whether to wake the group task.
    pub(crate) fn polled(&mut self, now: Instant) -> bool {
        self.polled_at = now;
        std::mem::take(&mut self.poll_timed_out)
    }

    /// The assignment change that the next poll must apply.
    pub(crate) fn pending(&self) -> Option<&Rebalance> {
        self.pending.as_ref()
    }

    /// Completes the revocations of `done` and returns the partitions to add. Returns none if the
    /// member was fenced meanwhile, because another member may own them.
    pub(crate) fn rebalanced(&mut self, done: &Rebalance) -> BTreeSet<TopicPartition> {
        match self.pending.take() {
            Some(pending) if pending == *done => pending.assigned,
            Some(mut other) => {
                // Do not report partitions as lost that the application has already released.
                let gone = |p: &_| done.revoked.contains(p) || done.lost.contains(p);
                other.lost.retain(|p| !gone(p));
                self.pending = Some(other).filter(|p| !p.is_empty());
                BTreeSet::new()
            }
            None => BTreeSet::new(),
        }
    }

    /// Whether it is in a generation and may commit.
    pub(crate) fn is_stable(&self) -> bool {
        self.stable
    }

    /// Requests a rebalance because topic metadata has changed.
    pub(crate) fn request_rejoin(&mut self) {
        self.rejoin = true;
    }

    pub(crate) fn next(&mut self, now: Instant) -> Action {
        let joined = !self.member_id.is_empty();
        if self.leaving {
            if joined {
                return Action::Leave;
            }
            self.leaving = false;
        }
        if self.topics.is_empty() || self.poll_timed_out {
            return Action::Wait(None);
        }
        let poll_deadline = self.polled_at.after(self.config.max_poll_interval);
        if now >= poll_deadline {
            self.poll_timed_out = true;
            if joined && !self.config.is_static {
                return Action::Leave;
            }
            self.reset_generation(false);
            return Action::Wait(None);
        }
        if now < self.retry_at {
            return Action::Wait(Some(self.retry_at));
        }
        if self.coordinator.is_none() {
            return Action::FindCoordinator;
        }
        if !self.is_classic {
            return self.next_heartbeat(now, poll_deadline);
        }
        if (self.rejoin || !self.stable) && self.may_join() {
            return Action::Join;
        }
        if !self.stable {
            return Action::Wait(Some(poll_deadline));
        }
        if now >= self.heartbeat_at {
            return Action::Heartbeat;
        }
        Action::Wait(Some(self.heartbeat_at.min(poll_deadline)))
    }

    fn next_heartbeat(&mut self, now: Instant, poll_deadline: Instant) -> Action {
        if let Some(target) = self.target.take_if(|_| self.pending.is_none()) {
            self.adopt(target);
        }
        let has_changed = self.pending.is_none() && (!self.stable || self.reported != self.owned);
        match self.stable {
            true if self.rejoin || now >= self.heartbeat_at => Action::Heartbeat,
            _ if has_changed => Action::Heartbeat,
            true => Action::Wait(Some(self.heartbeat_at.min(poll_deadline))),
            false => Action::Wait(Some(poll_deadline)),
        }
    }

    /// The partitions that a heartbeat reports. The coordinator may give away any other, so the
    /// previous target is void.
    pub(crate) fn report(&mut self) -> BTreeSet<TopicPartition> {
        let revoking = self.pending.iter().flat_map(|it| &it.revoked);
        self.target = None;
        self.reported = self.owned.iter().chain(revoking).cloned().collect();
        // A failed heartbeat is repeated after its back-off.
        self.heartbeat_at = Instant(0);
        self.reported.clone()
    }

    /// Applies a successful ConsumerGroupHeartbeat, whose request had the `subscribed` topics.
    pub(crate) fn on_epoch(
        &mut self,
        epoch: i32,
        subscribed: &BTreeSet<Str>,
        interval: Duration,
        now: Instant,
    ) {
        (self.generation, self.stable) = (epoch, true);
        self.rejoin = self.topics != *subscribed;
        self.heartbeat_at = now.after(interval);
    }

    pub(crate) fn on_target(&mut self, target: BTreeSet<TopicPartition>) {
        self.target = Some(target);
    }

    /// Whether the member can join now. Schedules any revocation that must happen first.
    fn may_join(&mut self) -> bool {
        if self.pending.is_some() {
            return false;
        }
        let revoked: BTreeSet<_> = if self.config.cooperative {
            self.owned
                .iter()
                .filter(|p| !self.topics.contains(&p.topic))
                .cloned()
                .collect()
        } else {
            self.owned.clone()
        };
        if revoked.is_empty() {
            return true;
        }
        self.owned.retain(|p| !revoked.contains(p));
        self.pending = Some(Rebalance {
            revoked,
            ..Rebalance::default()
        });
        false
    }

    pub(crate) fn on_coordinator(&mut self, node: i32) {
        self.coordinator = Some(node);
    }

    /// Applies the assignment after JoinGroup and SyncGroup succeeded.
    pub(crate) fn on_joined(
        &mut self,
        member_id: Str,
        generation: i32,
        assigned: BTreeSet<TopicPartition>,
        subscribed: &BTreeSet<Str>,
        now: Instant,
    ) {
        self.member_id = member_id;
        self.generation = generation;
        self.stable = true;
        self.rejoin = self.topics != *subscribed;
        self.heartbeat_at = now.after(self.config.heartbeat_interval);
        self.adopt(assigned);
    }

    fn adopt(&mut self, assigned: BTreeSet<TopicPartition>) {
        // A leaving member accepts no partitions.
        let assigned = if self.leaving {
            BTreeSet::new()
        } else {
            assigned
        };
        let revoked: BTreeSet<_> = self.owned.difference(&assigned).cloned().collect();
        let added: BTreeSet<_> = assigned.difference(&self.owned).cloned().collect();
        // Rejoin, so that a second rebalance assigns the revoked partitions to others.
        self.rejoin |= self.is_classic && self.config.cooperative && !revoked.is_empty();
        self.owned = assigned;
        let change = Rebalance {
            revoked,
            assigned: added,
            ..Rebalance::default()
        };
        if !change.is_empty() {
            self.pending = Some(change);
        }
    }

    /// Stores the member ID that the coordinator assigned (KIP-394).
    pub(crate) fn on_member_id(&mut self, member_id: Str) {
        self.member_id = member_id;
    }

    /// Schedules the next heartbeat after a successful one.
    pub(crate) fn on_heartbeat(&mut self, now: Instant) {
        self.heartbeat_at = now.after(self.config.heartbeat_interval);
    }

    /// Handles an error code from the coordinator. Returns `false` if the error is fatal.
    pub(crate) fn on_error_code(&mut self, code: ErrorCode, now: Instant, wait: Duration) -> bool {
        if self.is_classic {
            self.heartbeat_at = now.after(self.config.heartbeat_interval);
        }
        match code {
            ErrorCode::RebalanceInProgress => self.rejoin = true,
            ErrorCode::UnknownMemberId => self.reset_generation(true),
            ErrorCode::IllegalGeneration | ErrorCode::FencedMemberEpoch => {
                self.reset_generation(false)
            }
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {
                self.on_no_coordinator(now, wait);
            }
            code if code.is_retriable() => self.retry_at = now.after(wait),
            _ => return false,
        }
        true
    }

    /// The coordinator is unreachable or has moved.
    pub(crate) fn on_no_coordinator(&mut self, now: Instant, wait: Duration) {
        self.coordinator = None;
        self.retry_at = now.after(wait);
    }

    /// Called after LeaveGroup, whether or not it succeeded.
    pub(crate) fn on_left(&mut self) {
        self.leaving = false;
        self.reset_generation(true);
    }

    /// Resets the generation and marks all owned partitions as lost.
    fn reset_generation(&mut self, reset_member_id: bool) {
        if reset_member_id {
            self.member_id = Str::new();
        }
        self.generation = -1;
        self.stable = false;
        self.target = None;
        let mut pending = self.pending.take().unwrap_or_default();
        // Partitions that no poll applied are not lost. Pending revocations are.
        let mut lost: BTreeSet<_> = self.owned.difference(&pending.assigned).cloned().collect();
        lost.append(&mut pending.revoked);
        lost.append(&mut pending.lost);
        self.owned.clear();
        if !lost.is_empty() {
            self.pending = Some(Rebalance {
                lost,
                ..Rebalance::default()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    fn member(cooperative: bool) -> Member {
        let config = MemberConfig {
            cooperative,
            is_static: false,
            heartbeat_interval: Duration::from_secs(3),
            max_poll_interval: Duration::from_secs(300),
        };
        let mut member = Member::new(config, Instant(0));
        member.subscribe(["t".into()].into(), Instant(0));
        member
    }

    fn partitions(list: &[i32]) -> BTreeSet<TopicPartition> {
        list.iter().map(|p| TopicPartition::new("t", *p)).collect()
    }

    fn join(member: &mut Member, assigned: &[i32], now: Instant) {
        member.on_coordinator(1);
        assert_eq!(member.next(now), Action::Join);
        let topics = member.topics.clone();
        member.on_joined("m".into(), 1, partitions(assigned), &topics, now);
        while let Some(pending) = member.pending().cloned() {
            member.rebalanced(&pending);
        }
    }

    #[test]
    fn eager_member_revokes_all_partitions_before_rejoining() {
        let mut member = member(false);
        assert_eq!(member.next(Instant(0)), Action::FindCoordinator);
        join(&mut member, &[0, 1], Instant(0));
        let later = Instant(0).after(Duration::from_secs(3));
        assert_eq!(member.next(later), Action::Heartbeat);
        assert!(member.on_error_code(ErrorCode::RebalanceInProgress, later, TICK));
        assert!(matches!(member.next(later), Action::Wait(_)));
        let pending = member.pending().cloned().unwrap();
        assert_eq!(pending.revoked, partitions(&[0, 1]));
        member.rebalanced(&pending);
        assert_eq!(member.next(later), Action::Join);
    }

    #[test]
    fn cooperative_member_keeps_partitions_and_rejoins_after_a_revocation() {
        let mut member = member(true);
        join(&mut member, &[0, 1], Instant(0));
        assert!(member.on_error_code(ErrorCode::RebalanceInProgress, Instant(1), TICK));
        assert_eq!(member.next(Instant(1)), Action::Join);
        let topics = member.topics.clone();
        member.on_joined("m".into(), 2, partitions(&[0]), &topics, Instant(1));
        let pending = member.pending().cloned().unwrap();
        assert_eq!(
            (pending.revoked.clone(), pending.assigned.len()),
            (partitions(&[1]), 0)
        );
        assert!(matches!(member.next(Instant(1)), Action::Wait(_)));
        member.rebalanced(&pending);
        assert_eq!(member.next(Instant(1)), Action::Join);
    }

    #[test]
    fn unknown_member_loses_only_applied_partitions() {
        let mut member = member(true);
        join(&mut member, &[0], Instant(0));
        let topics = member.topics.clone();
        member.on_joined("m".into(), 2, partitions(&[0, 1]), &topics, Instant(1));
        assert!(member.on_error_code(ErrorCode::UnknownMemberId, Instant(2), TICK));
        assert_eq!(member.pending().unwrap().lost, partitions(&[0]));
        assert_eq!(member.member_id, "");
        assert!(!member.is_stable());
    }

    #[test]
    fn assignment_is_dropped_if_the_member_is_fenced_during_revocation() {
        let mut member = member(true);
        join(&mut member, &[0, 1], Instant(0));
        let topics = member.topics.clone();
        member.on_joined("m".into(), 2, partitions(&[1, 2]), &topics, Instant(1));
        let change = member.pending().cloned().unwrap();
        // The coordinator removes the member while it commits the revoked partitions.
        assert!(member.on_error_code(ErrorCode::UnknownMemberId, Instant(2), TICK));
        assert_eq!(member.rebalanced(&change), partitions(&[]));
        let lost = member.pending().cloned().unwrap();
        assert_eq!(lost.lost, partitions(&[1]));
        assert!(lost.assigned.is_empty());
        assert_eq!(member.rebalanced(&lost), partitions(&[]));
        assert_eq!(member.next(Instant(2)), Action::Join);
    }

    #[test]
    fn member_leaves_between_empty_subscription_and_resubscribe() {
        let mut member = member(true);
        join(&mut member, &[0], Instant(0));
        let topics = member.topics.clone();
        member.subscribe(BTreeSet::new(), Instant(1));
        member.subscribe(topics, Instant(1));
        assert_eq!(member.next(Instant(1)), Action::Leave);
        member.on_left();
        let pending = member.pending().cloned().unwrap();
        assert_eq!(pending.lost, partitions(&[0]));
        member.rebalanced(&pending);
        assert!(member.owned.is_empty());
        join(&mut member, &[0], Instant(1));
    }

    #[test]
    fn unsubscribed_member_loses_no_partitions_on_leaving() {
        let mut member = member(true);
        join(&mut member, &[0], Instant(0));
        let topics = member.topics.clone();
        member.on_joined("m".into(), 2, partitions(&[1, 2]), &topics, Instant(1));
        // No poll has applied the revocation of 0 or the assignment of 1 and 2.
        assert_eq!(member.unsubscribe(Instant(1)), partitions(&[0]));
        assert!(member.holds_nothing());
        assert_eq!(member.next(Instant(1)), Action::Leave);
        member.on_left();
        assert_eq!(member.pending(), None);
    }

    #[test]
    fn leaving_member_ignores_the_assignment_of_a_late_join() {
        let mut member = member(true);
        member.on_coordinator(1);
        assert_eq!(member.next(Instant(0)), Action::Join);
        let topics = member.topics.clone();
        member.subscribe(BTreeSet::new(), Instant(1));
        member.on_joined("m".into(), 1, partitions(&[0]), &topics, Instant(1));
        assert_eq!(member.pending(), None);
        assert_eq!(member.next(Instant(1)), Action::Leave);
        member.on_left();
        assert_eq!(member.next(Instant(1)), Action::Wait(None));
    }

    #[test]
    fn member_leaves_after_max_poll_interval_and_rejoins_on_poll() {
        let mut member = member(false);
        join(&mut member, &[0], Instant(0));
        let late = Instant(0).after(Duration::from_secs(300));
        assert_eq!(member.next(late), Action::Leave);
        member.on_left();
        assert_eq!(member.next(late), Action::Wait(None));
        assert_eq!(member.pending().unwrap().lost, partitions(&[0]));
        let pending = member.pending().cloned().unwrap();
        member.rebalanced(&pending);
        assert!(member.polled(late));
        assert!(!member.polled(late));
        assert_eq!(member.next(late), Action::Join);
    }

    #[test]
    fn fenced_instance_id_is_fatal() {
        let mut member = member(false);
        join(&mut member, &[0], Instant(0));
        assert!(!member.on_error_code(ErrorCode::FencedInstanceId, Instant(1), TICK));
    }
}
