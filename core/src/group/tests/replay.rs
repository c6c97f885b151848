//! Loading the log.

use super::*;

fn load(f: &mut Fixture, records: impl IntoIterator<Item = (Record, Option<i64>)>) {
    for (record, producer_id) in records {
        let offset = f.next_offset;
        f.next_offset += 1;
        f.log.push_back((offset, record.clone()));
        f.step(Input::Loaded {
            record,
            offset,
            producer_id,
        });
    }
}

fn offset(group: &str, offset: i64) -> Record {
    let commit = CommitPartition {
        partition: 0,
        offset,
        leader_epoch: -1,
        metadata: None,
    };
    let stored = records::StoredOffset::new(&commit, Uuid::ZERO, Timestamp(1), -1);
    records::offset_record(&group.into(), &"t".into(), 0, Some(&stored)).unwrap()
}

#[test]
fn a_loaded_group_is_stable_with_its_members() {
    let mut f = Fixture::new();
    let members = f.stable("g", 3);
    f.commit("g", Some(&members[2]), 77).unwrap();
    f.crash();
    assert_eq!(f.state("g"), Some(GroupState::Stable));
    for (n, member) in members.iter().enumerate() {
        assert_eq!(f.heartbeat("g", member), Ok(()));
        let ticket = f.sync("g", member, &[]);
        assert_eq!(f.synced(ticket), Ok(alloc::format!("p{n}")));
    }
    assert_eq!(f.fetch("g"), 77);
}

#[test]
fn transactional_offsets_apply_only_once_committed() {
    let mut f = Fixture::loading(GroupConfig::default());
    load(
        &mut f,
        [
            (offset("g", 1), None),
            (offset("g", 2), Some(7)),
            (offset("h", 3), Some(8)),
        ],
    );
    f.step(Input::LoadedMarker {
        producer_id: 8,
        committed: false,
    });
    f.step(Input::LoadDone);
    assert_eq!((f.fetch("g"), f.fetch("h")), (1, -1));
    let stable = OffsetFetch {
        group_id: "g".into(),
        topics: Some(alloc::vec![(
            TopicName {
                name: "t".into(),
                id: Uuid::ZERO
            },
            alloc::vec![0]
        )]),
        require_stable: true,
        member: None,
    };
    let Response::OffsetFetch(Ok(topics)) = f.call(Request::OffsetFetch(stable)) else {
        panic!()
    };
    assert_eq!(
        topics[0].partitions[0].error,
        Some(GroupError::UnstableOffsetCommit)
    );
}

#[test]
fn transaction_can_end_during_or_after_loading() {
    for (committed, is_loaded) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut f = Fixture::loading(GroupConfig::default());
        load(
            &mut f,
            [
                (offset("g", 1), None),
                (offset("g", 2), Some(7)),
                (offset("h", 3), Some(7)),
            ],
        );
        let ended = Input::TransactionEnded {
            producer_id: 7,
            committed,
        };
        let both = match is_loaded {
            true => [Input::LoadDone, ended],
            false => [ended, Input::LoadDone],
        };
        for input in both {
            f.step(input);
        }
        let expected = if committed { (2, 3) } else { (1, -1) };
        assert_eq!((f.fetch("g"), f.fetch("h")), expected);
        assert_eq!(f.state("h").is_some(), committed);
        assert!(f.shard.offsets().all_pending().next().is_none());
    }
}

#[test]
fn later_record_wins_regardless_of_marker_order() {
    for (first, then) in [(7, 8), (8, 7)] {
        let mut f = Fixture::loading(GroupConfig::default());
        load(
            &mut f,
            [(offset("g", 1), Some(7)), (offset("g", 2), Some(8))],
        );
        f.step(Input::LoadedMarker {
            producer_id: first,
            committed: true,
        });
        f.step(Input::LoadedMarker {
            producer_id: then,
            committed: true,
        });
        load(&mut f, [(offset("h", 1), Some(9)), (offset("h", 2), None)]);
        f.step(Input::LoadedMarker {
            producer_id: 9,
            committed: true,
        });
        f.step(Input::LoadDone);
        assert_eq!((f.fetch("g"), f.fetch("h")), (2, 2));
    }
}

#[test]
fn unknown_and_malformed_records_do_not_affect_the_state() {
    let unknown = Record {
        key: Bytes::from_static(b"\0\x63???"),
        value: Some(Bytes::from_static(b"anything")),
    };
    let malformed = Record {
        value: Some(Bytes::from_static(b"\0\x09")),
        ..offset("g", 1)
    };
    let mut f = Fixture::loading(GroupConfig::default());
    load(
        &mut f,
        [unknown, offset("g", 5), malformed].map(|record| (record, None)),
    );
    f.step(Input::LoadDone);
    assert_eq!(f.fetch("g"), 5);
}

#[test]
fn tombstones_respect_the_batch_size_limit() {
    let mut f = Fixture::new();
    for n in 0..5 {
        f.commit(&alloc::format!("g{n}"), None, n).unwrap();
    }
    f.is_durable_at_once = false;
    f.step(Input::BatchBytesMax(2 * offset("g0", 1).size()));
    f.step(Input::TopicsDeleted(alloc::vec![("t".into(), Uuid::ZERO)]));
    assert!(f.in_flight.len() > 1);
    f.commit_all();
    assert!(f.shard.groups().is_empty());
}
