//! Followers whose fetch session skips an idle partition.

use alloc::vec;

use super::{
    super::{parking::SessionEntry, *},
    world::World,
};
use crate::time::Duration;

const LAG_MAX: Duration = Duration::from_secs(30);

/// The entry of follower 2 for the empty log.
const ENTRY: SessionEntry = SessionEntry {
    replica: FetchingReplica {
        id: 2,
        log_start: 0,
    },
    query: FetchQuery {
        offset: 0,
        max_bytes: 1,
        at_least_one: true,
        isolation: Isolation::LogEnd,
        current_leader_epoch: Some(0),
        last_fetched_epoch: None,
        anywhere: false,
    },
    high_watermark: 0,
    log_start: 0,
};

fn lead(epoch: i32, version: i32, is_in_sync: bool) -> Input {
    Input::Lead {
        epoch,
        version,
        members: vec![(1, true), (2, is_in_sync)],
    }
}

fn fetched() -> Input {
    Input::ReplicaFetched {
        replica: 2,
        durable_end: 0,
        last_epoch: None,
        log_start: 0,
        broker_epoch: 1,
        sent_after: Instant::default(),
    }
}

fn step(world: &mut World, input: Input) {
    world.partition.step(world.now, input, &mut Vec::new());
}

fn parked() -> World {
    let mut world = World::empty(1, FlushPolicy::Synced);
    step(&mut world, lead(0, 0, true));
    assert!(!world.partition.may_park(&ENTRY), "it has not fetched");
    step(&mut world, fetched());
    assert!(world.partition.may_park(&ENTRY));
    step(&mut world, Input::FollowerParked { replica: 2 });
    assert!(world.partition.stays_parked(&ENTRY));
    world
}

#[test]
fn parked_follower_has_no_deadline_and_lags_from_the_last_fetch_of_its_session() {
    let mut world = parked();
    assert_eq!(world.partition.replication().next_lag_deadline(), None);
    let last_fetch = world.now.monotonic.after(10 * LAG_MAX);
    world.now.monotonic = last_fetch.after(LAG_MAX / 2);
    step(&mut world, Input::Timer);
    assert!(world.partition.stays_parked(&ENTRY));
    let replica = 2;
    step(
        &mut world,
        Input::FollowerResumed {
            replica,
            last_fetch,
        },
    );
    let deadline = last_fetch.after(LAG_MAX);
    assert_eq!(
        world.partition.replication().next_lag_deadline(),
        Some(deadline)
    );
    world.now.monotonic = deadline;
    step(&mut world, Input::Timer);
    assert!(world.partition.has_pending_isr_change());
}

#[test]
fn any_change_that_concerns_the_follower_ends_its_parking() {
    let changes = [
        lead(1, 1, true),
        lead(0, 1, false),
        Input::Follow {
            epoch: 1,
            leader: 2,
        },
        Input::Detach { epoch: 0 },
        Input::SyncFailed,
        fetched(),
    ];
    for (at, input) in changes.into_iter().enumerate() {
        let mut world = parked();
        step(&mut world, input);
        assert!(!world.partition.stays_parked(&ENTRY), "change {at}");
    }
    let mut world = parked();
    world.append(Acks::Leader);
    assert!(!world.partition.stays_parked(&ENTRY));
    let mut world = parked();
    let from = world.ticket();
    world.step(Input::Close { from });
    world.run_until_idle();
    assert!(!world.partition.stays_parked(&ENTRY));
}

#[test]
fn follower_that_was_sent_other_offsets_is_not_parked() {
    let mut world = parked();
    step(&mut world, fetched());
    let stale = [
        SessionEntry {
            high_watermark: -1,
            ..ENTRY
        },
        SessionEntry {
            log_start: -1,
            ..ENTRY
        },
    ];
    assert!(world.partition.may_park(&ENTRY));
    assert!(!stale.iter().any(|it| world.partition.may_park(it)));
}

#[test]
fn follower_on_an_inactive_broker_is_not_proposed_until_that_is_active() {
    let mut world = World::empty(1, FlushPolicy::Synced);
    step(&mut world, lead(0, 0, false));
    for (version, is_eligible) in [(1, false), (2, true)] {
        let eligibility = Input::FollowerEligibility {
            replica: 2,
            is_eligible,
        };
        for input in [
            eligibility,
            lead(0, version, false),
            fetched(),
            Input::Timer,
        ] {
            step(&mut world, input);
        }
        assert_eq!(world.partition.has_pending_isr_change(), is_eligible);
    }
}
