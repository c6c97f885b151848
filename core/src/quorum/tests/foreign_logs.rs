//! Logs that continue the local one, and logs of other histories.

use alloc::collections::BTreeSet;

use ottla_wire::{
    metadata::{MetadataRecord, RegisterBrokerRecord, TopicRecord},
    records::{BatchBuilder, BatchHeader},
};

use super::*;
use crate::quorum::{
    continuity::{Comparison, EarlierEpochs, Verdict},
    lineage::Lineage,
};

/// Appends a batch for each epoch increment, with `time` as its timestamp.
fn extended(log: &[BatchHeader], increments: &[i32], time: i64) -> Vec<BatchHeader> {
    let mut log = log.to_vec();
    for increment in increments {
        let epoch = log.last().map_or(1, |it| it.partition_leader_epoch) + increment;
        let mut batch = BatchBuilder::new()
            .base_offset(log.len() as i64)
            .leader_epoch(epoch);
        batch.push(time, None, Some(b"equal")).unwrap();
        log.push(crate::batch::read_header(&batch.build()).unwrap());
    }
    log
}

proptest! {
    #[test]
    fn log_is_foreign_exactly_if_it_lacks_a_committed_batch(
        shared in prop::collection::vec(0..2, 0..5),
        own in prop::collection::vec(0..2, 0..5),
        leaders in prop::collection::vec(0..2, 0..5),
        committed in any::<prop::sample::Index>(),
    ) {
        let shared = extended(&[], &shared, 1);
        let (mut own, leaders) = (extended(&shared, &own, 2), extended(&shared, &leaders, 3));
        prop_assume!(!own.is_empty());
        let committed = committed.index(own.len());
        loop {
            let compare = |at: usize| {
                leaders.get(at).map_or(Comparison::Missing, |it| Comparison::of(&own[at], it))
            };
            let last = compare(own.len() - 1);
            let verdict = Verdict::of(last, compare(committed)).unwrap();
            prop_assert_eq!(verdict == Verdict::Foreign, committed >= shared.len());
            match (verdict, last) {
                (Verdict::Foreign, _) => break,
                (Verdict::DropLastBatch, _) | (_, Comparison::Missing) => own.pop(),
                (Verdict::Continues, _) => {
                    prop_assert_eq!(own.len(), shared.len());
                    break;
                }
            };
        }
    }
}

fn id(number: u64) -> Uuid {
    Uuid::from_parts(1, number)
}

fn topic(number: u64) -> MetadataRecord {
    let topic_id = id(number);
    TopicRecord {
        topic_id,
        ..Default::default()
    }
    .into()
}

fn broker(broker_id: i32, broker_epoch: i64, incarnation: u64) -> MetadataRecord {
    RegisterBrokerRecord {
        broker_id,
        broker_epoch,
        incarnation_id: id(incarnation),
        log_dirs: alloc::vec![id(broker_id as u64)],
        ..Default::default()
    }
    .into()
}

fn end(epoch: i32, offset: i64) -> LogEnd {
    LogEnd { epoch, offset }
}

fn lineage_of_node_1(stored: BTreeSet<Uuid>) -> Lineage {
    let mut lineage = Lineage::new(1, end(3, 50), [id(1)].into(), stored);
    for record in [
        broker(2, 5, 20),
        topic(10),
        broker(2, 40, 21),
        broker(2, 50, 22),
    ] {
        lineage.add(&record);
    }
    lineage
}

#[test]
fn other_brokers_prove_a_common_origin_only_to_a_node_without_partitions() {
    let records = [
        topic(10),
        topic(11),
        topic(12),
        broker(1, 90, 30),
        broker(2, 91, 31),
    ];
    let shared = |lineage: Lineage| records.each_ref().map(|it| lineage.shares(it));
    assert_eq!(
        shared(lineage_of_node_1([id(11)].into())),
        [true, true, false, true, false]
    );
    assert_eq!(
        shared(lineage_of_node_1([].into())),
        [true, false, false, true, true]
    );
}

#[test]
fn snapshot_of_a_restored_controller_contradicts_committed_registrations_and_epochs() {
    let lineage = lineage_of_node_1([].into());
    for (end, record, contradicts) in [
        (end(3, 90), broker(2, 40, 21), false),
        (end(4, 90), broker(2, 50, 23), false),
        (end(2, 30), broker(2, 5, 20), false),
        (end(4, 90), broker(2, 5, 20), true),
        (end(4, 90), broker(3, 45, 23), true),
        (end(2, 90), topic(10), true),
        (end(4, 30), topic(10), true),
    ] {
        assert_eq!(
            lineage.contradicts(end, &record),
            contradicts,
            "{end:?} {record:?}"
        );
    }
}

fn key(id: i32) -> ReplicaKey {
    let directory_id = Uuid::ZERO;
    ReplicaKey { id, directory_id }
}

#[test]
fn earlier_epoch_is_foreign_only_if_every_voter_reports_it() {
    let (voters, mut earlier) = ([1, 2, 3].map(key), EarlierEpochs::default());
    for (voter, epoch) in [
        (1, Some(4)),
        (2, Some(4)),
        (3, Some(5)),
        (3, Some(1)),
        (1, Some(1)),
    ] {
        assert!(!earlier.on_response(&voters, voter, epoch, 5));
    }
    assert!(earlier.on_response(&voters, 2, Some(1), 5));
}

#[test]
fn empty_voter_that_knows_no_other_voter_neither_votes_nor_leads() {
    // A dynamic quorum's log has no voter set at first, and then only its founder.
    for (voters, log) in [(Vec::new(), end(0, 0)), (alloc::vec![key(1)], end(1, 3))] {
        let state = ElectionState::recover(None, LogEnd::default(), true);
        let state = ElectionState::recover(Some(state), log, true);
        let mut election = Election::new(Instant(0), key(1), voters, state, TIMING, Seed([1, 2]));
        let request = Request::Vote {
            epoch: 5,
            candidate: key(2),
            log: end(4, 9),
            pre_vote: false,
        };
        for input in [
            Input::Timer,
            Input::Asked {
                from: Ticket(0),
                request,
            },
        ] {
            election.step(Instant(0), log, input, &mut Vec::new());
            assert_eq!(election.state().voted, None);
        }
    }
}
