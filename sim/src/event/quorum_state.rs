//! A node's persisted election state for the metadata quorum, read directly from its disk.

use ottla::quorum::QuorumState;
use ottla_core::quorum::ElectionState;

use super::WorkloadEvent;

pub(crate) fn election_state(quorum_state: &[u8]) -> Option<ElectionState> {
    let state: QuorumState = serde_json::from_slice(quorum_state).ok()?;
    Some(state.election())
}

/// The event for the leader in a `quorum-state` file, if the file names one.
pub(crate) fn controller_known(quorum_state: &[u8]) -> Option<WorkloadEvent> {
    let state = election_state(quorum_state)?;
    let (epoch, leader) = (state.epoch, state.leader?);
    Some(WorkloadEvent::ControllerKnown { epoch, leader })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_state_yields_an_event_only_if_it_names_a_leader() {
        let written = |state: &QuorumState| controller_known(&serde_json::to_vec(state).unwrap());
        let (epoch, leader) = (7, 3);
        let leads = QuorumState::leading(leader, epoch, true);
        let known = WorkloadEvent::ControllerKnown { epoch, leader };
        assert_eq!(written(&leads), Some(known));
        let none = QuorumState::leading(-1, epoch, true);
        assert_eq!(written(&none), None);
        assert_eq!(controller_known(b""), None);
    }
}
