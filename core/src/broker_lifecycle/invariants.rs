//! Internal invariants of [`Lifecycle`], asserted after every step when debug assertions are on.

use super::{Lease, Lifecycle, Output, State};

impl Lifecycle {
    /// `output` is the result of the step.
    pub(super) fn assert_invariants(&self, output: Option<Output>) {
        let may_hold_lease = match self.state {
            State::Idle(session, _) | State::Heartbeating(session) => {
                self.is_unfenced && session.last_heartbeat.wants_to_serve()
            }
            _ => false,
        };
        assert!(
            may_hold_lease || self.lease == Lease::default(),
            "a broker that does not serve holds a lease: {self:?}"
        );
        assert!(
            !(self.has_lost_data && matches!(self.state, State::Idle(..))),
            "an idle broker has not reported its data loss: {self:?}"
        );
        let state_matches_output = match output {
            None => true,
            Some(Output::Register { .. }) => matches!(self.state, State::Registering(_)),
            Some(Output::Heartbeat { .. }) => {
                matches!(self.state, State::Heartbeating(_) | State::Fencing)
            }
            Some(Output::Stop | Output::Rejected(_)) => matches!(self.state, State::Stopped(_)),
        };
        assert!(state_matches_output, "{output:?} leaves {self:?}");
    }
}
