//! Moves one member towards its target assignment, so that no task ever has two owners.
//!
//! | the member | its state | its epoch |
//! | --- | --- | --- |
//! | may still own a task outside its target | Unrevoked | unchanged |
//! | waits for a task that another member holds | Unreleased | the assignment epoch |
//! | has its whole target | Stable | the assignment epoch |
//!
//! A member gains nothing while it is Unrevoked. It holds a task until a heartbeat shows that it
//! does not own it, or until it is removed. Members of a share group hold nothing exclusively.

use alloc::borrow::Cow;

use ottla_wire::Str;

use super::{
    GroupType, ModernGroup, Topics,
    member::{Current, Member, MemberState},
    records::Part,
    tasks::{Held, Listed, Role, Task, Tasks},
};
use crate::marks;

impl ModernGroup {
    /// Updates a member's current assignment. `owned` is what the member reports in a request with
    /// `sent_epoch`. Returns whether the assigned tasks have changed.
    pub(super) fn reconcile(
        &mut self,
        id: &Str,
        (sent_epoch, owned): (i32, Option<&Listed<'_>>),
        topics: &Topics,
    ) -> bool {
        let Some((id, member)) = self.members.get_key_value(id) else {
            return false;
        };
        let next = self.next_current(id, member, owned, topics);
        let Some(next) = next.filter(|next| *next != member.current) else {
            return false;
        };
        if cfg!(debug_assertions) {
            self.assert_reconciliation(member, &next);
        }
        let (id, has_changed) = (
            id.clone(),
            !next.assigned.keys().eq(member.current.assigned.keys()),
        );
        if let Some(member) = self.members.get_mut(&id) {
            member.current = Current {
                previous_epoch: sent_epoch,
                ..next
            };
            member.rebalance_deadline = None;
        }
        self.changed.insert(Part::Current(id));
        has_changed
    }

    fn next_current(
        &self,
        id: &Str,
        member: &Member,
        owned: Option<&Listed<'_>>,
        topics: &Topics,
    ) -> Option<Current> {
        let current = &member.current;
        let may_own = |held: &Held| {
            !held.is_empty()
                && owned.is_none_or(|owned| owned.tasks().any(|task| held.contains_key(&task)))
        };
        if may_own(&current.revoking) {
            return None;
        }
        let target = self.effective_target(member, topics);
        let tasks = current.assigned.clone().into_iter();
        let (mut assigned, revoking): (Held, Held) =
            tasks.partition(|(task, _)| target.contains(task));
        if may_own(&revoking) {
            let state = MemberState::Unrevoked;
            return Some(Current {
                state,
                assigned,
                revoking,
                ..*current
            });
        }
        let missing = target.iter().filter(|task| !assigned.contains_key(task));
        let mut state = MemberState::Stable;
        for task in missing.cloned().collect::<Tasks>() {
            if self.is_held_by_another(id, member, &task) {
                marks::GROUP_TASK_UNRELEASED.reach();
                state = MemberState::Unreleased;
            } else {
                assigned.insert(task, self.assignment_epoch);
            }
        }
        Some(Current {
            epoch: self.assignment_epoch,
            previous_epoch: current.previous_epoch,
            state,
            assigned,
            revoking: Held::new(),
        })
    }

    /// The member's target. An outdated one may include topics that the member has unsubscribed.
    fn effective_target<'a>(&self, member: &'a Member, topics: &Topics) -> Cow<'a, Tasks> {
        if self.assignment_epoch == self.epoch || self.kind == GroupType::Streams {
            return Cow::Borrowed(&member.target);
        }
        let is_subscribed = |task: &&Task| {
            let name = topics.name(task.source.topic_id());
            name.is_some_and(|name| self.subscribes(&member.profile.subscription, name))
        };
        Cow::Owned(
            member
                .target
                .iter()
                .filter(is_subscribed)
                .cloned()
                .collect(),
        )
    }

    /// Whether giving the task to a member would make two active owners, or would put it twice
    /// into one Streams process.
    pub(super) fn is_held_by_another(&self, id: &Str, member: &Member, task: &Task) -> bool {
        if self.kind == GroupType::Share {
            return false;
        }
        self.members.iter().any(|(other_id, other)| {
            let conflicts = if self.kind == GroupType::Streams
                && other.profile.process.id == member.profile.process.id
            {
                let roles = [Role::Active, Role::Standby, Role::Warmup];
                roles.iter().any(|role| {
                    other
                        .current
                        .holds(&Task::new(*role, &task.source, task.partition))
                })
            } else {
                task.role == Role::Active && other.current.holds(task)
            };
            conflicts && other_id != id
        })
    }
}
