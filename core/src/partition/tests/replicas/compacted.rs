//! A follower, against model leaders whose logs have gaps and whose epochs come from their batches.

use super::*;
use crate::log::epochs::{EpochEntry, LeaderEpochs};

/// The leader epoch of each offset that has a batch.
type Model = BTreeMap<i64, i32>;

fn encode((&offset, &epoch): (&i64, &i32)) -> Bytes {
    let mut batch = BatchBuilder::new().base_offset(offset).leader_epoch(epoch);
    batch.push(0, Some(b"key"), None).unwrap();
    batch.build()
}

fn stored(node: &World) -> Model {
    let bytes = node.disk.batches(0, i64::MAX, usize::MAX);
    let headers = crate::batch::Split::new(&bytes).map(|it| it.unwrap().1);
    headers
        .map(|it| (it.base_offset, it.partition_leader_epoch))
        .collect()
}

fn assign(node: &mut World, epoch: i32, unclean: Option<i32>) {
    node.config.consent.unclean_epoch = unclean;
    node.config.consent.is_out_of_sync = true;
    node.step(Input::Configure(Box::new(node.config.clone())));
    node.role = AssignedRole::Follow { epoch, leader: 0 };
    node.step(Input::Follow { epoch, leader: 0 });
}

/// Follows a leader until it would add the node to the ISR. Returns whether the log was ever empty.
fn follow(node: &mut World, epoch: i32, log: &Model, committed: i64, unclean: Option<i32>) -> bool {
    node.config.log.compact = true;
    assign(node, epoch, unclean);
    catch_up(node, epoch, log, committed)
}

fn catch_up(node: &mut World, epoch: i32, log: &Model, committed: i64) -> bool {
    let end = log.last_key_value().map_or(0, |it| it.0 + 1);
    let starts = log.iter().chain([(&end, &epoch)]);
    let epochs = LeaderEpochs::new(starts.map(|(&start_offset, &epoch)| EpochEntry {
        epoch,
        start_offset,
    }));
    let mut was_empty = false;
    for _ in 0..100 {
        node.run_until_idle();
        if node.reopen.is_some() {
            node.open(0, node.reopen);
        }
        let to = node.partition.pending_fetch().unwrap();
        was_empty |= node.partition.log().is_empty();
        let found = match to.last_epoch.and_then(|it| epochs.end_offset_for(it, end)) {
            Some(it) if Some(it.epoch) < to.last_epoch || it.end_offset < to.offset => {
                Found::Parted(EpochEnd {
                    leader_epoch: it.epoch,
                    end_offset: it.end_offset,
                })
            }
            _ if to.offset == end => return was_empty,
            _ => Found::Records(log.range(to.offset..).take(2).flat_map(encode).collect()),
        };
        let leader = LeaderLog {
            log_start: 0,
            high_watermark: committed.min(end),
            found,
        };
        node.step(Input::LeaderAnswered { to, leader });
    }
    panic!("the follower does not catch up");
}

/// A log that changes from epoch 0 to epoch 1 at `change`. Bit N of `removed` removes offset N.
fn model(end: i64, change: i64, removed: u16) -> Model {
    let kept = (0..end).filter(|offset| removed >> offset & 1 == 0 || offset + 1 == end);
    kept.map(|offset| (offset, i32::from(offset >= change)))
        .collect()
}

proptest! {
    #[test]
    fn follower_drops_uncommitted_records_although_the_start_of_an_epoch_is_compacted(
        (shared, uncommitted, later) in (1..5_i64, 0..5_i64, 1..6_i64),
        removed in prop_oneof![1 => Just(0), 5 => any::<u16>()],
    ) {
        let mut node = Replicas::node(1, 1, 1);
        follow(&mut node, 0, &model(shared + uncommitted, i64::MAX, 0), shared, None);
        let leader = model(shared + later, shared, removed);
        let was_empty = follow(&mut node, 2, &leader, i64::MAX, None);
        prop_assert!(stored(&node).range(shared..).eq(leader.range(shared..)));
        prop_assert!(!was_empty || removed >> (shared - 1) != 0, "it may be in the ISR");
    }

    #[test]
    fn follower_has_exactly_the_log_of_an_unclean_leader_before_it_can_join_the_isr(
        (own_end, elected_at, later) in (1..8_i64, 0..8_i64, 0..3_i64),
        (own_removed, removed) in any::<(u16, u16)>(),
    ) {
        let mut node = Replicas::node(1, 1, 1);
        follow(&mut node, 0, &model(own_end, i64::MAX, own_removed), i64::MAX, None);
        let leader = model(elected_at + later, elected_at, removed);
        follow(&mut node, 1, &leader, i64::MAX, Some(1));
        prop_assert_eq!(&stored(&node), &leader);
        let is_copied_twice = follow(&mut node, 2, &leader, i64::MAX, Some(1));
        prop_assert!(!is_copied_twice || leader.is_empty());
    }
}

/// Responds to the pending fetch a second later. Returns whether the follower reopens its log.
fn respond(node: &mut World, high_watermark: i64, found: Found) -> bool {
    node.now.monotonic = node
        .now
        .monotonic
        .after(crate::time::Duration::from_secs(1));
    let to = node.partition.pending_fetch().unwrap();
    let leader = LeaderLog {
        log_start: 0,
        high_watermark,
        found,
    };
    node.step(Input::LeaderAnswered { to, leader });
    node.run_until_idle();
    let reopens = node.reopen.is_some();
    if reopens {
        node.open(0, node.reopen);
    }
    reopens
}

#[test]
fn follower_that_may_have_joined_the_isr_keeps_its_copy_when_its_log_is_reopened() {
    let (mut node, log) = (Replicas::node(1, 1, 1), model(4, i64::MAX, 0));
    follow(&mut node, 0, &log, i64::MAX, None);
    assert!(follow(&mut node, 1, &log, i64::MAX, Some(1)));
    node.open(0, Some(4));
    assert!(!follow(&mut node, 2, &log, i64::MAX, Some(1)));
}

proptest! {
    #[test]
    fn slow_copy_from_kafka_has_no_value_whose_tombstone_it_missed(
        (value, tombstone, cleaned_at, restart_at) in (0..4_i64, 4..7_i64, 0..20, 0..16),
        removed in prop_oneof![Just(0), any::<u16>()],
    ) {
        let mut node = Replicas::node(1, 1, 1);
        node.config.consent.has_kafka_leader = true;
        node.config.log.compaction.delete_retention_ms = 0;
        follow(&mut node, 0, &Model::new(), 0, None);
        let mut log = model(8, i64::MAX, removed & !(1 << tombstone));
        for step in 0..48 {
            if step == restart_at {
                node.partition.rejoin = Default::default();
                node.open(0, None);
            }
            log.retain(|offset, _| step < cleaned_at || ![value, tombstone].contains(offset));
            let next = log.range(node.partition.log().log_end()..).next();
            respond(&mut node, 8, Found::Records(next.map(encode).unwrap_or_default()));
            let has = |offset| stored(&node).contains_key(&offset);
            prop_assert!(!has(7) || !has(value) || has(tombstone));
        }
        node.open(0, None);
        prop_assert!(!node.partition.has_lost_records());
        prop_assert_eq!(node.partition.log().log_end(), 8);
    }
}

#[test]
fn follower_with_other_records_in_the_same_epoch_keeps_them_and_stays_out_of_the_isr() {
    let own = encode((&3, &0));
    let mut other = BatchBuilder::new().base_offset(3).leader_epoch(0);
    other.push(0, Some(b"other"), None).unwrap();
    let other = other.build();
    for (batch, is_accepted, next_offset) in [
        (own.clone(), false, Some(4)),
        (encode((&5, &0)), false, Some(4)),
        (other.clone(), false, None),
        (other, true, Some(0)),
    ] {
        let mut node = Replicas::node(1, 1, 1);
        node.config.consent.allows_unclean_elections = is_accepted;
        follow(&mut node, 0, &model(4, i64::MAX, 0), 4, None);
        node.partition
            .compare_with_leader(crate::batch::read_header(&own));
        node.role = AssignedRole::Follow {
            epoch: 1,
            leader: 0,
        };
        node.step(Input::Follow {
            epoch: 1,
            leader: 0,
        });
        respond(
            &mut node,
            6,
            Found::Parted(EpochEnd {
                leader_epoch: 0,
                end_offset: 6,
            }),
        );
        assert_eq!(node.partition.pending_fetch().unwrap().offset, 3);
        assert_eq!(respond(&mut node, 6, Found::Records(batch)), is_accepted);
        assert_eq!(
            node.partition.pending_fetch().map(|it| it.offset),
            next_offset
        );
        assert_eq!(node.partition.loss_alert().is_some(), next_offset.is_none());
    }
}

proptest! {
    #[test]
    fn follower_that_may_have_missed_an_election_copies_once_unless_it_has_the_only_copy(
        (own_end, elected_at, later) in (1..8_i64, 1..8_i64, 0..3_i64),
        (own_removed, removed, is_accepted) in any::<(u16, u16, bool)>(),
    ) {
        let (mut node, own) = (Replicas::node(1, 1, 1), model(own_end, i64::MAX, own_removed));
        follow(&mut node, 0, &own, i64::MAX, None);
        respond(&mut node, own_end, Found::Records(Bytes::new()));
        node.config.consent.unseen_epoch = Some(1);
        node.config.consent.allows_unclean_elections = is_accepted;
        if elected_at < own_end && !is_accepted {
            node.step(Input::Configure(Box::new(node.config.clone())));
            node.role = AssignedRole::Follow { epoch: 1, leader: 0 };
            node.step(Input::Follow { epoch: 1, leader: 0 });
            let end = EpochEnd { leader_epoch: 0, end_offset: elected_at };
            respond(&mut node, elected_at, Found::Parted(end));
            prop_assert_eq!(stored(&node), own);
            prop_assert!(node.partition.loss_alert().is_some());
        } else {
            let leader = model(elected_at + later, elected_at, removed);
            follow(&mut node, 1, &leader, i64::MAX, None);
            prop_assert_eq!(&stored(&node), &leader);
            prop_assert!(!follow(&mut node, 2, &leader, i64::MAX, None));
        }
    }
}

#[test]
fn follower_whose_records_have_expired_copies_the_whole_log_of_an_unclean_leader() {
    for (leader_end, knows_election) in [4, 5, 9]
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let mut node = Replicas::node(1, 1, 1);
        assign(&mut node, 0, None);
        catch_up(&mut node, 0, &model(5, i64::MAX, 0), i64::MAX);
        respond(&mut node, 5, Found::Records(Bytes::new()));
        if knows_election {
            assign(&mut node, 1, Some(1));
        }
        node.config.log.retention_ms = Some(Duration::from_secs(1));
        node.step(Input::Configure(Box::new(node.config.clone())));
        node.now.wall.0 += 60_000;
        (0..3).for_each(|_| node.pass(Duration::from_hours(1)));
        assert!(node.partition.log().log_start() > 1);
        assert_eq!(node.partition.log().is_empty(), !knows_election);

        node.config.log.retention_ms = None;
        let leader = model(leader_end, 1, 0);
        assign(&mut node, 2, Some(1));
        catch_up(&mut node, 2, &leader, i64::MAX);
        assert_eq!(stored(&node), leader);
    }
}
