//! The voter set, its changes, and the fetches that count towards the majority.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec,
    vec::Vec,
};
use core::time::Duration;

use ottla_wire::{
    ErrorCode, Uuid,
    messages::describe_quorum_response::{PartitionData, ReplicaState},
    raft::{VotersRecord, voters_record},
};
use proptest::prelude::*;

use crate::{
    partition::Ticket,
    quorum::{
        self, AutoJoin, ElectionState, LogEnd, Membership, OwnChange, ReplicaKey, VoterChange,
        VoterHistory, VoterSet,
        voter_changes::{Ack, Input, Output, VoterChanges},
    },
    time::Timestamp,
};

fn on_disk(id: i32, disk: u64) -> ReplicaKey {
    let directory_id = Uuid::from_parts(disk, disk);
    ReplicaKey { id, directory_id }
}

fn replica(id: i32) -> ReplicaKey {
    on_disk(id, 1)
}

fn entry(key: ReplicaKey, port: u16) -> voters_record::Voter {
    voters_record::Voter {
        voter_id: key.id,
        voter_directory_id: key.directory_id,
        endpoints: vec![voters_record::Endpoint {
            port,
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn record(ids: impl IntoIterator<Item = i32>) -> VotersRecord {
    VotersRecord {
        voters: ids.into_iter().map(|id| entry(replica(id), 1)).collect(),
        ..Default::default()
    }
}

fn dynamic(ids: impl IntoIterator<Item = i32>) -> VoterSet {
    VoterSet::from_record(record(ids))
}

fn configured(ids: &[i32]) -> VoterSet {
    VoterSet::configured(ids.iter().map(|id| on_disk(*id, 0)).collect())
}

fn membership(voters: VoterSet) -> Membership<VoterSet> {
    Membership::new(replica(1), VoterHistory::new(Arc::new(voters)))
}

#[test]
fn voters_are_added_updated_and_removed_but_the_last_cannot_be_removed() {
    use VoterChange::{Add, Remove, Update};
    let next = |ids: &[i32], change: VoterChange| {
        let next = change.next_record(&dynamic(ids.iter().copied()));
        next.map_err(|error| error.code)
    };
    let new_disk = on_disk(2, 2);
    assert_eq!(
        next(&[1], Remove(replica(1))),
        Err(ErrorCode::InvalidRequest)
    );
    assert_eq!(
        next(&[2], Add(entry(replica(1), 1))),
        Ok(Some(record([1, 2])))
    );
    assert_eq!(
        next(&[1, 2], Add(entry(new_disk, 1))),
        Err(ErrorCode::DuplicateVoter)
    );
    assert_eq!(
        next(&[1, 2], Remove(new_disk)),
        Err(ErrorCode::VoterNotFound)
    );
    assert_eq!(next(&[1, 2], Remove(replica(1))), Ok(Some(record([2]))));
    assert_eq!(next(&[1, 2], Update(entry(replica(2), 1))), Ok(None));
    let moved = next(&[1, 2], Update(entry(replica(2), 3)))
        .unwrap()
        .unwrap();
    assert_eq!(moved.voters[1].endpoints[0].port, 3);
}

#[test]
fn static_quorum_accepts_only_an_upgrade_that_knows_every_directory_id() {
    let next = |change: VoterChange| change.next_record(&configured(&[1, 2])).map_err(|e| e.code);
    assert_eq!(
        next(VoterChange::Remove(replica(2))),
        Err(ErrorCode::UnsupportedVersion)
    );
    assert_eq!(
        next(VoterChange::Upgrade(None)),
        Err(ErrorCode::InvalidUpdateVersion)
    );
    let upgrade = VoterChange::Upgrade(Some(record([1, 2])));
    assert_eq!(next(upgrade.clone()), Ok(Some(record([1, 2]))));
    assert_eq!(upgrade.next_record(&dynamic([1])), Ok(None));
}

#[test]
fn only_a_static_voter_set_excludes_unknown_nodes() {
    assert_eq!(
        [1, 3].map(|id| configured(&[1, 2]).excludes(id)),
        [false, true]
    );
    assert!(!dynamic([1, 2]).excludes(3));
}

#[test]
fn request_for_another_directory_id_is_not_addressed_to_this_replica() {
    let addressees = [
        replica(1),
        on_disk(1, 0),
        on_disk(-1, 0),
        on_disk(1, 2),
        replica(2),
    ];
    let matches = addressees.map(|voter| replica(1).is_addressed_as(voter));
    assert_eq!(matches, [true, true, true, false, false]);
}

#[test]
fn fetch_with_a_new_directory_id_counts_as_a_disk_replacement() {
    let mut members = membership(configured(&[1, 2]));
    let generations =
        [1, 1, 2, 2].map(|disk| members.on_fetch(Timestamp(0), on_disk(2, disk), 5, 9));
    assert_eq!(generations, [0, 0, 1, 1].map(Some));
    assert_eq!(members.full_key(Timestamp(0), 2), Some(on_disk(2, 2)));
}

#[test]
fn observer_is_tracked_until_the_leader_changes_but_does_not_count() {
    let (mut members, now) = (membership(dynamic([1, 2])), Timestamp(1_000_000));
    assert_eq!(members.on_fetch(now, on_disk(2, 2), 9, 9), None);
    assert_eq!(members.on_fetch(now, replica(3), 5, 9), None);
    assert!(members.has_reached(now, replica(3), 5) && !members.has_reached(now, replica(3), 6));
    assert!(members.was_caught_up(now, on_disk(2, 2)) && !members.was_caught_up(now, replica(3)));
    assert!(!members.was_caught_up(Timestamp(1_100_000), on_disk(2, 2)));
    members.on_leader_change();
    assert_eq!(members.replicas(now).count(), 0);
}

#[test]
fn controller_removes_its_old_disk_only_after_that_voter_has_stopped_fetching() {
    let mut join = AutoJoin::new(on_disk(2, 2), true);
    let old = replica(2);
    let next = |voters| join.next_change(&voters, false);
    assert_eq!(next(dynamic([1, 2])), Some(OwnChange::RemoveOldDisk(old)));
    assert_eq!(next(dynamic([1])), Some(OwnChange::Add));
    assert_eq!([next(dynamic([])), next(configured(&[1]))], [None, None]);
    let mut is_inactive = |leader_epoch, now, last_fetch| {
        let state = |key: ReplicaKey, last_fetch_timestamp| ReplicaState {
            replica_id: key.id,
            replica_directory_id: key.directory_id,
            last_fetch_timestamp,
            ..Default::default()
        };
        let quorum = PartitionData {
            leader_epoch,
            current_voters: vec![state(replica(1), now), state(old, last_fetch)],
            ..Default::default()
        };
        join.is_inactive(old, &quorum, Duration::from_secs(2))
    };
    assert!(!is_inactive(1, 10_000, 9_000));
    assert!(is_inactive(1, 12_000, 9_000));
    // A new leader has seen no fetch, so the timeout starts again.
    assert!(!is_inactive(2, 20_000, -1));
    assert!(is_inactive(2, 22_001, -1));
    // The leader's clock steps back, and then ahead. At worst the voter is removed, as in Kafka.
    assert!(!is_inactive(2, 1_000, 23_000));
    assert!(is_inactive(2, 900_000, 23_000));
}

#[test]
fn recovered_election_state_never_reuses_an_epoch_of_the_log() {
    let stored = ElectionState {
        epoch: 3,
        voted: Some(replica(2)),
        ..Default::default()
    };
    let log = |epoch| LogEnd { epoch, offset: 7 };
    assert_eq!(ElectionState::recover(Some(stored), log(3), true), stored);
    for stored in [Some(stored), None] {
        let state = ElectionState::recover(stored, log(5), true);
        assert_eq!(
            (state.epoch, state.voted, state.is_newcomer),
            (5, None, false)
        );
    }
    let is_empty_voter = |is_static| ElectionState::recover(None, LogEnd::default(), is_static);
    assert_eq!(
        [true, false].map(|it| is_empty_voter(it).is_newcomer),
        [true, false]
    );
}

/// Whether some majority of `a` and some majority of `b` share no voter.
fn have_disjoint_majorities(a: &VoterSet, b: &VoterSet) -> bool {
    let majorities = |voters: &VoterSet| {
        let all = voters
            .keys()
            .iter()
            .fold(0_u32, |all, key| all | 1 << key.id);
        let is_majority =
            move |set: &u32| set & !all == 0 && set.count_ones() * 2 > all.count_ones();
        (0..64).filter(is_majority).collect::<Vec<u32>>()
    };
    let others = majorities(b);
    majorities(a)
        .iter()
        .any(|a| others.iter().any(|b| a & b == 0))
}

#[derive(Clone, Debug)]
enum LeaderEvent {
    Request(VoterChange, Ack),
    AppendOther,
    Commit(usize),
    /// The uncommitted records are lost, or the next epoch commits them.
    Abort {
        is_lost: bool,
    },
}

fn leader_event() -> impl Strategy<Value = LeaderEvent> {
    let change = prop_oneof![
        (1..6).prop_map(|id| VoterChange::Add(entry(replica(id), 1))),
        (1..6).prop_map(|id| VoterChange::Remove(replica(id))),
        (1..6, 1..3_u16).prop_map(|(id, port)| VoterChange::Update(entry(replica(id), port))),
    ];
    let ack = prop_oneof![Just(Ack::Committed), Just(Ack::Appended)];
    prop_oneof![
        6 => (change, ack).prop_map(|(change, ack)| LeaderEvent::Request(change, ack)),
        2 => Just(LeaderEvent::AppendOther),
        4 => (1..3_usize).prop_map(LeaderEvent::Commit),
        1 => any::<bool>().prop_map(|is_lost| LeaderEvent::Abort { is_lost }),
    ]
}

/// A leader's log, as the voter set in effect after each record.
struct Leader {
    changes: VoterChanges,
    log: Vec<VoterSet>,
    committed: usize,
    unanswered: BTreeMap<Ticket, Ack>,
}

impl Leader {
    fn step(&mut self, input: Input) {
        let (voters, mut out) = (self.log.last().unwrap().clone(), Vec::new());
        let committed = self.log[self.committed - 1].clone();
        self.changes.step(&voters, input, &mut out);
        for output in out {
            match output {
                Output::Append { record, .. } => {
                    self.log.push(VoterSet::from_record(record));
                    self.step(Input::Queued(self.log.len() as i64 - 1));
                }
                Output::Reply(to, result) => {
                    let ack = self.unanswered.remove(&to).expect("one response");
                    if result.is_ok() && ack == Ack::Committed {
                        assert_eq!(voters, committed, "acknowledged before the commit");
                    }
                }
                Output::Resign => assert!(!committed.has(replica(1))),
                Output::Revert(offset) => assert!(offset > 0),
            }
        }
    }
}

#[derive(Clone, Debug)]
enum LogEvent {
    Append(Option<BTreeSet<i32>>),
    Truncate(usize),
    Commit(usize),
}

fn log_event() -> impl Strategy<Value = LogEvent> {
    let voters = proptest::collection::btree_set(1..4, 1..4);
    prop_oneof![
        3 => proptest::option::of(voters).prop_map(LogEvent::Append),
        1 => (1..4_usize).prop_map(LogEvent::Truncate),
        1 => (1..4_usize).prop_map(LogEvent::Commit),
    ]
}

proptest! {
    #[test]
    fn voter_sets_that_may_be_in_effect_together_have_no_disjoint_majorities(
        events in proptest::collection::vec(leader_event(), 0..60),
    ) {
        let mut leader = Leader {
            changes: VoterChanges::new(replica(1)),
            log: vec![dynamic([1, 2, 3])],
            committed: 1,
            unanswered: BTreeMap::new(),
        };
        for (ticket, event) in (0..).map(Ticket).zip(events) {
            match event {
                LeaderEvent::Request(change, ack) => {
                    leader.unanswered.insert(ticket, ack);
                    leader.step(Input::Request { from: ticket, change, ack });
                }
                LeaderEvent::AppendOther => leader.log.push(leader.log.last().unwrap().clone()),
                LeaderEvent::Commit(records) => {
                    leader.committed = (leader.committed + records).min(leader.log.len());
                    leader.step(Input::Committed(leader.committed as i64 - 1));
                }
                LeaderEvent::Abort { is_lost } => {
                    leader.step(Input::Aborted);
                    prop_assert!(leader.unanswered.is_empty());
                    leader.log.truncate(if is_lost { leader.committed } else { usize::MAX });
                    leader.committed = leader.log.len();
                }
            }
            // An electable replica has every committed record, and any prefix of the others.
            let possible = &leader.log[leader.committed - 1..];
            for (a, b) in possible.iter().flat_map(|a| possible.iter().map(move |b| (a, b))) {
                prop_assert!(!have_disjoint_majorities(a, b), "{:?} and {:?}", a.keys(), b.keys());
            }
        }
    }

    #[test]
    fn election_and_high_watermark_use_the_last_voter_set_in_the_log(
        events in proptest::collection::vec(log_event(), 0..60),
    ) {
        let initial = BTreeSet::from([1, 2]);
        let mut members = membership(dynamic(initial.clone()));
        let (mut log, mut committed) = (Vec::<Option<BTreeSet<i32>>>::new(), 0);
        let mut election = (initial.clone(), false);
        for event in events {
            match event {
                LogEvent::Append(voters) => {
                    let offset = log.len() as i64;
                    members.history_mut().truncate(offset);
                    if let Some(voters) = voters.clone() {
                        members.history_mut().add(offset, Arc::new(dynamic(voters)));
                    }
                    log.push(voters);
                }
                LogEvent::Truncate(by) => log.truncate(log.len().saturating_sub(by).max(committed)),
                LogEvent::Commit(by) => committed = (committed + by).min(log.len()),
            }
            let log_end = log.len() as i64;
            if let Some(quorum::Input::Voters { voters, is_leaving, .. }) =
                members.update(committed as i64, log_end)
            {
                election = (voters.iter().map(|key| key.id).collect(), is_leaving);
            }
            let mut sets = log.iter().flatten().rev().chain([&initial]);
            let (last, previous) = (sets.next().unwrap(), sets.next());
            let is_uncommitted = log[committed..].iter().any(Option::is_some);
            let is_removed = !last.contains(&1) && previous.is_some_and(|it| it.contains(&1));
            prop_assert_eq!(&election, &(last.clone(), is_uncommitted && is_removed));
            let counted = members.partition_replicas().into_iter().filter(|(_, counts)| *counts);
            prop_assert_eq!(&counted.map(|(id, _)| id).collect::<BTreeSet<_>>(), last);
            let counts = members.on_fetch(Timestamp(0), replica(3), 0, log_end).is_some();
            prop_assert_eq!(counts, last.contains(&3));
        }
    }
}
