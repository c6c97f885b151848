//! Internal invariants of [`Election`], asserted after every step when debug assertions are on.

use super::{Election, ElectionState, Role};

impl Election {
    /// `before` is the state at the start of the step.
    pub(super) fn assert_invariants(&self, before: ElectionState) {
        self.assert_valid_transition(before);
        self.assert_role_matches_state();
        self.assert_held_outputs_are_pending();
    }

    fn assert_valid_transition(&self, before: ElectionState) {
        let after = self.state;
        assert!(
            after.epoch >= before.epoch,
            "the epoch decreased: {before:?} -> {after:?}"
        );
        assert!(
            before.is_newcomer || !after.is_newcomer,
            "a normal voter became an empty voter: {before:?} -> {after:?}"
        );
        if after.epoch == before.epoch {
            assert!(
                before.voted.is_none() || after.voted == before.voted,
                "the vote changed within an epoch: {before:?} -> {after:?}"
            );
            assert!(
                before.leader.is_none() || after.leader == before.leader,
                "the leader changed within an epoch: {before:?} -> {after:?}"
            );
        }
    }

    fn assert_role_matches_state(&self) {
        let (id, role, state) = (self.me.id, &self.role, self.state);
        // Compare node ids, because this node's directory id changes with the voter set.
        let voted_for_self = state.voted.is_some_and(|voted| voted.id == id);
        let is_consistent = match role {
            Role::Unattached | Role::Prospective { .. } => true,
            Role::Follower { .. } => state.leader.is_some(),
            Role::Candidate { .. } => voted_for_self && state.leader.is_none(),
            Role::Leader { .. } => voted_for_self && state.leader == Some(id),
        };
        assert!(is_consistent, "node {id} is {role:?} with {state:?}");

        let is_passive = matches!(role, Role::Unattached | Role::Follower { .. });
        assert!(
            !self.stopped || (is_passive && self.deadline.is_none()),
            "node {id} has resigned, but is {role:?} with deadline {:?}",
            self.deadline
        );
    }

    fn assert_held_outputs_are_pending(&self) {
        let (Some((first, _)), Some((last, _))) = (self.held.front(), self.held.back()) else {
            return;
        };
        let (durable, latest) = (self.durable, self.last_state_id);
        assert!(
            durable < *first && first <= last && *last <= latest,
            "outputs are held for {first:?} to {last:?}, with {durable:?} durable and {latest:?} \
             the latest state"
        );
    }
}
