//! Local retention and appends of a tiered partition.

use alloc::sync::Arc;

use super::*;
use crate::log::remote::{Manifest, RemoteMode};

#[test]
fn local_retention_waits_while_the_manifest_is_rebuilt() {
    let mut world = World::new(FlushPolicy::Synced);
    world.config.remote.mode = RemoteMode::Copying;
    world.step(Input::Configure(Box::new(world.config.clone())));
    let mut manifest = Manifest::new(5, 0);
    manifest.leader_epoch = world.partition.replication().epoch();
    let committed = || RemoteInput::Committed(Arc::new(manifest.clone()));
    let mut deletable_after = |input| {
        world.step(Input::Remote(Box::new(input)));
        world.partition.local_retention().unwrap().uploaded_end
    };
    assert_eq!(deletable_after(committed()), 5);
    assert_eq!(deletable_after(RemoteInput::Rebuilding), 0);
    assert_eq!(deletable_after(committed()), 5);
}

fn accepts_append(world: &mut World) -> bool {
    let end = world.partition.offsets().log_end;
    world.append(Acks::None);
    let is_appended = world.partition.offsets().log_end > end;
    assert_eq!(
        world.rejections.pop(),
        (!is_appended).then_some(AppendError::Storage)
    );
    is_appended
}

/// Whether a follower with a longer log must wait, instead of truncating it.
fn holds_back_followers(world: &World) -> bool {
    let query = FetchQuery {
        offset: 11,
        max_bytes: 1000,
        at_least_one: true,
        isolation: Isolation::LogEnd,
        current_leader_epoch: None,
        last_fetched_epoch: Some(0),
        anywhere: false,
    };
    world.partition.fetch(&query).err() == Some(QueryError::RemoteUnavailable)
}

#[test]
fn leader_assigns_no_offset_that_the_store_may_have() {
    // The log ends at offset 1. A comparison has an epoch relative to the leader's, and an end.
    for (is_restored, uploaded_end, comparisons, expected) in [
        (false, 1, &[][..], true),
        (false, 2, &[], false),
        (false, 2, &[(0, 2)], false),
        (false, 1, &[(0, 2)], false),
        (false, 1, &[(-1, 2)], true),
        (true, 1, &[], false),
        (true, 1, &[(0, 1)], true),
        (true, 1, &[(-1, 1)], false),
        (true, 1, &[(0, 1), (0, 2)], false),
        (true, 1, &[(0, 2), (0, 1)], true),
    ] {
        let mut world = World::new(FlushPolicy::Synced);
        assert!(accepts_append(&mut world));
        world.config.remote.mode = RemoteMode::Copying;
        world.config.remote.is_restored = is_restored;
        world.config.remote.uploaded_end = uploaded_end;
        world.step(Input::Configure(Box::new(world.config.clone())));
        let mut readable = Manifest::new(0, 0);
        readable.leader_epoch = world.partition.replication().epoch();
        for &(age, stored_end) in comparisons {
            let epoch = readable.leader_epoch + age;
            world.step(Input::Remote(Box::new(RemoteInput::Compared {
                epoch,
                stored_end,
            })));
        }
        let case = (is_restored, uploaded_end, comparisons);
        assert_eq!(holds_back_followers(&world), uploaded_end > 1, "{case:?}");
        assert_eq!(accepts_append(&mut world), expected, "{case:?}");
        let stopped = RemoteInput::Stopped(readable.leader_epoch, Some(Arc::new(readable)));
        world.step(Input::Remote(Box::new(stopped)));
        assert_eq!(holds_back_followers(&world), uploaded_end > 1, "{case:?}");
        assert_eq!(accepts_append(&mut world), expected, "stopped, {case:?}");
    }
}

#[test]
fn leader_after_remote_records_waits_for_their_producers() {
    let mut world = World::new(FlushPolicy::Synced);
    world.config.remote.mode = RemoteMode::Copying;
    world.config.remote.uploaded_end = 9;
    world.step(Input::Configure(Box::new(world.config.clone())));
    let send = |world: &mut World, input| {
        world.step(Input::Remote(Box::new(input)));
        world.run_until_idle();
    };
    let epoch = world.partition.replication().epoch();
    let (from, to) = (0, 9);
    send(&mut world, RemoteInput::Advance { epoch, from, to });
    world.open(0, world.reopen);
    assert!(holds_back_followers(&world));
    let stopped = RemoteInput::Stopped(world.partition.replication().epoch(), None);
    send(&mut world, stopped);
    let restored = |world: &World, offset| RemoteInput::Restored {
        task: world.partition.remote_task().unwrap(),
        offset,
        snapshot: None,
    };
    for (offset, is_writable, log_end) in [(8, false, 9), (9, true, 10), (9, true, 11)] {
        let input = restored(&world, offset);
        send(&mut world, input);
        assert_eq!(accepts_append(&mut world), is_writable);
        assert_eq!(world.partition.offsets().log_end, log_end);
        assert_eq!(holds_back_followers(&world), !is_writable);
    }
}

#[test]
fn isr_member_keeps_its_log_when_it_diverges_at_the_leaders_local_start() {
    for (is_out_of_sync, log_start, expected) in [(false, 2, 2), (true, 2, 0), (false, 3, 0)] {
        let mut world = World::new(FlushPolicy::Synced);
        (0..4).for_each(|_| world.append(Acks::None));
        world.run_until_idle();
        world.config.remote.mode = RemoteMode::Copying;
        world.config.consent.is_out_of_sync = is_out_of_sync;
        // This test world has committed the tail.
        world.config.consent.unclean_epoch = Some(world.partition.replication().epoch() + 1);
        world.config.consent.allows_unclean_elections = true;
        world.step(Input::Configure(Box::new(world.config.clone())));
        let leader_epoch = world.partition.replication().epoch();
        let (epoch, leader) = (leader_epoch + 1, 9);
        world.role = world::AssignedRole::Follow { epoch, leader };
        world.step(Input::Follow { epoch, leader });
        world.run_until_idle();
        let found = Found::Parted(EpochEnd {
            leader_epoch,
            end_offset: 2,
        });
        let leader = LeaderLog {
            log_start,
            high_watermark: log_start,
            found,
        };
        let (to, mut out) = (world.fetch.take().unwrap(), Vec::new());
        world
            .partition
            .step(world.now, Input::LeaderAnswered { to, leader }, &mut out);
        let is_expected =
            |it: &Output| matches!(it, Output::Reopen { cut_to, .. } if *cut_to == expected);
        assert!(
            out.iter().any(is_expected),
            "{is_out_of_sync} {log_start}: {out:?}"
        );
    }
}

#[test]
fn reopened_follower_restores_its_producers_only_if_it_has_missed_an_unclean_election() {
    // Whether it has records from before the election, and the election after the reopen.
    for case @ (has_records, election, restores) in
        [(false, 0, false), (false, 1, true), (true, 0, true)]
    {
        let mut world = World::new(FlushPolicy::Synced);
        (0..2).for_each(|_| world.append(Acks::All));
        world.run_until_idle();
        world.partition.log.force_log_start(2);
        if has_records {
            world.append(Acks::None);
        }
        let (epoch, leader) = (world.partition.replication().epoch() + 1, 9);
        world.config.remote.mode = RemoteMode::Copying;
        world.config.consent.unclean_epoch = Some(epoch);
        let configure = |world: &mut World| {
            let (input, mut out) = (Input::Configure(Box::new(world.config.clone())), Vec::new());
            world.partition.step(world.now, input, &mut out);
        };
        configure(&mut world);
        world.role = world::AssignedRole::Follow { epoch, leader };
        world.config.remote.is_out_of_sync = true;
        world.config.consent.unclean_epoch = Some(epoch + election);
        world.open(2, Some(2));
        configure(&mut world);
        let offsets = world.partition.offsets();
        assert_eq!((world.partition.log.log_start(), offsets.log_end), (2, 2));
        assert_eq!(
            world.partition.remote_task().is_some(),
            restores,
            "{case:?}"
        );
    }
}
