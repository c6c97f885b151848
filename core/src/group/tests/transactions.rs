//! TxnOffsetCommit and markers.

use super::*;
use crate::partition::{Claim, Marker, ProducerIdAndEpoch, VerificationError};

const PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 7, epoch: 3 };

impl Fixture {
    fn txn_commit(&mut self, by: Option<&JoinResult>, offset: i64) -> Ticket {
        let claim = Claim {
            transactional_id: "id".into(),
            producer: PRODUCER,
            adds_partition: false,
        };
        let commit = Self::commit_request("g", by, offset);
        self.send(Request::TxnOffsetCommit(TxnOffsetCommit {
            commit,
            claim,
            needs_verification: true,
        }))
    }

    fn verify(&mut self, result: Result<(), VerificationError>) {
        let verification = self.verifications.pop_front().expect("a verification");
        self.step(Input::Verified(verification, result));
    }

    fn marker(&mut self, commit: bool) {
        let marker = Marker {
            producer: PRODUCER,
            commit,
            coordinator_epoch: 0,
            bumps_epoch: false,
        };
        assert_eq!(self.call(Request::Marker(marker)), Response::Marker(Ok(())));
    }

    fn is_stable(&mut self) -> bool {
        let topic = TopicName {
            name: "t".into(),
            id: Uuid::ZERO,
        };
        let request = OffsetFetch {
            group_id: "g".into(),
            topics: Some(alloc::vec![(topic, alloc::vec![0])]),
            require_stable: true,
            member: None,
        };
        let Response::OffsetFetch(Ok(topics)) = self.call(Request::OffsetFetch(request)) else {
            panic!("OffsetFetch failed");
        };
        topics[0].partitions[0].error != Some(GroupError::UnstableOffsetCommit)
    }
}

#[test]
fn offset_takes_effect_only_with_a_commit_marker() {
    for (commit, expected) in [(true, 9), (false, 4)] {
        let mut f = Fixture::new();
        assert_eq!(f.commit("g", None, 4), Ok(()));
        let ticket = f.txn_commit(None, 9);
        assert_eq!(f.response(ticket), None);
        f.verify(Ok(()));
        assert_eq!(f.committed(ticket), Ok(()));
        assert_eq!((f.fetch("g"), f.is_stable()), (4, false));
        f.marker(commit);
        assert_eq!((f.fetch("g"), f.is_stable()), (expected, true));
    }
}

#[test]
fn unconfirmed_commit_changes_nothing() {
    let mut f = Fixture::new();
    let ticket = f.txn_commit(None, 9);
    f.verify(Err(VerificationError::Fenced));
    assert_eq!(f.committed(ticket), Err(VerificationError::Fenced.into()));
    assert_eq!((f.next_offset, f.state("g")), (0, None));
}

#[test]
fn marker_during_a_verification_repeats_it() {
    let mut f = Fixture::new();
    let ticket = f.txn_commit(None, 9);
    f.marker(false);
    f.verify(Ok(()));
    assert_eq!(f.response(ticket), None);
    f.verify(Err(VerificationError::NotAdded));
    assert_eq!(f.committed(ticket), Err(VerificationError::NotAdded.into()));
    assert!(f.is_stable());
}

#[test]
fn member_that_left_during_the_verification_is_rejected() {
    let mut f = Fixture::new();
    let member = f.stable("g", 1).remove(0);
    let ticket = f.txn_commit(Some(&member), 9);
    assert_eq!(f.leave("g", &member.member_id), Ok(()));
    f.verify(Ok(()));
    assert_eq!(f.committed(ticket), Err(GroupError::UnknownMemberId));
}

#[test]
fn offset_with_a_pending_successor_does_not_expire() {
    let mut f = Fixture::new();
    assert_eq!(f.commit("g", None, 4), Ok(()));
    f.txn_commit(None, 9);
    f.verify(Ok(()));
    f.advance(seconds(30 * 24 * 3600));
    assert_eq!(f.fetch("g"), 4);
    f.marker(true);
    assert_eq!(f.fetch("g"), 9);
}
