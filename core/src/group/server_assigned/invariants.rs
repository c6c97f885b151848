//! Invariants of a [`ModernGroup`], asserted when debug assertions are on.
//!
//! Loaded records may hold any assignment, so ownership is checked when a member gains a task.

use super::{
    GroupType, ModernGroup,
    member::{Current, Member, MemberState},
    tasks::Role,
};

impl ModernGroup {
    pub(super) fn assert_epochs(&self) {
        let (assignment, group) = (self.assignment_epoch, self.epoch);
        assert!(
            (1..=group).contains(&assignment),
            "the assignment epoch is {assignment} in group epoch {group}"
        );
    }

    /// Checks that `next` may replace the member's current assignment.
    pub(super) fn assert_reconciliation(&self, member: &Member, next: &Current) {
        let (current, epoch) = (&member.current, self.assignment_epoch);
        let is_revoking = !next.revoking.is_empty();
        assert!(
            current.epoch <= epoch
                && next.epoch == if is_revoking { current.epoch } else { epoch }
                && is_revoking == (next.state == MemberState::Unrevoked),
            "a member moves from {current:?} to {next:?} in assignment epoch {epoch}"
        );
        for task in next.assigned.keys().filter(|task| !current.holds(task)) {
            assert!(
                !is_revoking && member.target.contains(task),
                "a member gains {task:?} while it revokes, or outside its target"
            );
            let is_exclusive = self.kind != GroupType::Share && task.role == Role::Active;
            assert!(
                !is_exclusive || self.members.values().all(|it| !it.current.holds(task)),
                "{task:?} gets a second owner"
            );
        }
    }
}
