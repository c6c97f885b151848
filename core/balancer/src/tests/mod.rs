//! The balancer in a model of a cluster, one situation at a time.

mod seeded;
mod world;

use alloc::{vec, vec::Vec};

use ottla_wire::Uuid;

use self::world::{GIB, World, brokers, bytes};
use crate::{Obstacle, Reason, cluster::Role, report::Load};

fn sized(bytes: u64) -> Load {
    Load {
        bytes,
        ..Load::default()
    }
}

/// Twelve partitions of 10 GiB with three replicas, evenly placed.
fn cluster(brokers: i32, racks: i32) -> World {
    let mut world = World::new(0, brokers, racks);
    world.create_evenly(12, 3, sized(10 * GIB));
    world
}

fn replicas(world: &World) -> Vec<u64> {
    world.sums(false, |_| 1)
}

fn count(world: &World, reason: Reason) -> usize {
    let moves = world.history.iter();
    moves.filter(|it| it.reason == reason).count()
}

#[test]
fn new_broker_gets_its_share_with_the_fewest_copies_and_then_nothing_moves() {
    let mut world = cluster(3, 0);
    world.run(10);
    assert_eq!(world.history, []);
    world.join(None);
    world.run(60);
    assert_eq!(replicas(&world), [9; 4]);
    assert_eq!(world.sums(true, |_| 1), [3; 4]);
    assert_eq!(count(&world, Reason::Load), 9);
    let moves = world.history.len();
    world.run(120);
    assert_eq!((world.history.len(), world.rate), (moves, None));
    assert!(world.notes.moves.is_empty() && world.alarms.is_empty());
}

#[test]
fn bytes_and_traffic_are_evened_out_where_the_counts_are_equal() {
    let busy = |write_rate, read_rate| Load {
        bytes: 0,
        write_rate,
        read_rate,
    };
    let weight = |it: &Load| it.bytes + it.write_rate + it.read_rate;
    for heavy in [sized(40 * GIB), busy(4 << 20, 0)] {
        let mut world = World::new(0, 2, 0);
        world.create(10, |_| (vec![0], heavy));
        world.create(10, |_| (vec![1], Load::default()));
        world.run(180);
        assert_eq!(world.sums(false, weight), [5 * weight(&heavy); 2]);
        assert_eq!(replicas(&world), [10; 2]);
    }
    let mut world = World::new(0, 2, 0);
    world.create(10, |_| (vec![0, 1], busy(0, 4 << 20)));
    world.create(10, |_| (vec![1, 0], Load::default()));
    world.run(10);
    assert_eq!(world.sums(true, weight), [20 << 20; 2]);
    assert_eq!(count(&world, Reason::Leader), world.history.len());
}

#[test]
fn broker_that_restarts_keeps_its_replicas_and_a_dead_one_loses_them() {
    let mut world = cluster(4, 0);
    world.set_active(1, false);
    world.run(14);
    world.set_active(1, true);
    world.run(1);
    world.set_active(1, false);
    world.run(14);
    assert_eq!(world.history, []);
    world.run(30);
    assert_eq!(replicas(&world), [12, 0, 12, 12]);
    assert_eq!((count(&world, Reason::Dead), &*world.alarms), (9, &[][..]));
}

#[test]
fn dead_broker_that_returns_gets_its_rack_and_its_share_back_without_a_cooldown() {
    for (racks, reason, expected) in [(3, Reason::Rack, 12), (0, Reason::Load, 9)] {
        let mut world = World::new(0, 4, racks);
        world.create_evenly(12, 3, sized(1));
        world.run(40);
        world.set_active(1, false);
        world.run(17);
        assert_eq!(replicas(&world)[1], 0);
        world.history.clear();
        world.set_active(1, true);
        world.run(3);
        assert_eq!(replicas(&world)[1], expected);
        assert_eq!(count(&world, reason) as u64, expected);
    }
}

#[test]
fn cordoned_broker_is_emptied_across_controller_failovers() {
    let mut world = cluster(4, 0);
    world.broker(2).is_cordoned = true;
    for _ in 0..20 {
        world.run(2);
        world.fail_over();
    }
    assert_eq!(replicas(&world), [12, 12, 0, 12]);
    assert_eq!(count(&world, Reason::Cordoned), 9);
    assert!(!world.notes.is_paused && world.alarms.is_empty());
}

#[test]
fn impossible_drain_is_reported_once_and_moves_nothing() {
    let mut crowded = cluster(4, 0);
    crowded.disks.values_mut().for_each(|it| it.1 = 640 * GIB);
    let mut racked = World::new(0, 4, 3);
    racked.create(12, |it| (vec![it % 2 * 3, 1, 2], sized(GIB)));
    for (mut world, obstacle) in [
        (cluster(3, 0), Obstacle::TooFewBrokers),
        (racked, Obstacle::Racks),
        (crowded, Obstacle::NoSpace),
    ] {
        // This topic alone could leave.
        world.create_evenly(12, 1, sized(1));
        world.broker(2).is_cordoned = true;
        world.run(60);
        world.fail_over();
        world.run(60);
        assert!(world.history.iter().all(|it| it.from != 2), "{obstacle:?}");
        assert_eq!(world.alarms, [(2, obstacle)]);
        world.broker(2).is_cordoned = false;
        world.run(1);
        assert!(world.notes.obstacles.is_empty());
    }
}

#[test]
fn broker_without_a_rack_among_others_is_reported_and_gets_no_replica_until_it_has_one() {
    let mut world = cluster(4, 3);
    let new = world.join(None);
    world.run(60);
    assert_eq!(world.alarms, [(new, Obstacle::NoRack)]);
    world.broker(3).is_cordoned = true;
    world.run(60);
    assert_eq!(replicas(&world)[3..], [0, 0]);
    world.broker(new).rack = Some("rack1".into());
    world.run(120);
    assert!(replicas(&world)[4] > 0 && world.notes.obstacles.is_empty());
}

#[test]
fn live_replica_outside_the_isr_is_never_removed() {
    let mut world = cluster(4, 0);
    world.partition("t1", 0).replicas[2].is_in_sync = false;
    world.broker(2).is_cordoned = true;
    world.run(60);
    assert_eq!(replicas(&world)[2], 1);
    assert_eq!(world.alarms, [(2, Obstacle::Unavailable)]);
}

#[test]
fn move_is_cancelled_if_its_old_replica_returns_outside_the_isr_or_its_new_one_is_lost() {
    let mut world = cluster(4, 0);
    world.set_active(2, false);
    world.run(16);
    let moves = Vec::from_iter(world.copying.keys().cloned());
    let [lagging, lost, healthy] = &moves[..] else {
        panic!("{moves:?}");
    };
    world.set_active(2, true);
    for (one, broker) in [(lagging, lagging.from), (lost, lost.to)] {
        let replicas = &mut world.partition(&one.topic, one.partition).replicas;
        let replica = replicas.iter_mut().find(|it| it.broker == broker).unwrap();
        (replica.is_in_sync, replica.directory) = (false, Uuid::LOST_DIR);
    }
    world.run(1);
    assert_eq!(Vec::from_iter(world.copying.keys()), [healthy]);
    assert!(!world.notes.is_paused);
}

#[test]
fn partition_on_two_unregistered_brokers_is_reported_and_the_others_are_repaired() {
    let mut world = cluster(6, 0);
    for id in [0, 2] {
        world.set_active(id, false);
        world.broker(id).is_registered = false;
    }
    world.run(60);
    let left = replicas(&world);
    assert_eq!((left[0], left[2]), (2, 2));
    assert_eq!(world.alarms, [0, 2].map(|it| (it, Obstacle::Unregistered)));
}

#[test]
fn full_disk_is_relieved_and_takes_nothing_back() {
    let mut world = cluster(4, 0);
    world.disks.insert(0, (1000 * GIB, 775 * GIB));
    world.run(240);
    // 86.5 % is full, and seven replicas bring that below 80 %.
    assert_eq!(world.sums(false, bytes)[0], 20 * GIB);
    assert_eq!(count(&world, Reason::Disk), 7);
    assert!(world.history.iter().all(|it| it.to != 0 || !it.copies()));
    assert_eq!(world.alarms, [(0, Obstacle::NoRoom)]);
}

#[test]
fn full_disks_everywhere_are_reported_and_move_nothing() {
    let mut world = cluster(4, 0);
    world.disks.values_mut().for_each(|it| it.1 = 800 * GIB);
    world.run(60);
    assert_eq!(world.history, []);
    assert_eq!(
        world.alarms,
        [0, 1, 2, 3].map(|it| (it, Obstacle::DiskFull))
    );
}

#[test]
fn replicas_spread_to_a_new_rack_and_a_smaller_rack_keeps_its_larger_share() {
    let mut world = cluster(4, 2);
    world.join(Some(2));
    world.run(180);
    assert_eq!(replicas(&world), [6, 6, 6, 6, 12]);
    for partition in &world.cluster.topics["t1"].partitions {
        assert_eq!(world.racks_of(brokers(partition).into_iter()), 3);
    }
}

#[test]
fn cancelled_move_pauses_the_balancer_for_the_cooldown_also_across_a_failover() {
    let mut world = cluster(4, 0);
    world.broker(2).is_cordoned = true;
    world.run(1);
    let started = Vec::from_iter(world.copying.keys().cloned());
    assert!(!started.is_empty());
    started.iter().for_each(|it| world.cancel(it));
    world.run(1);
    world.fail_over();
    world.run(29);
    assert_eq!((world.history.len(), world.rate), (started.len(), None));
    assert!(world.notes.is_paused);
    world.run(40);
    assert_eq!(replicas(&world)[2], 0);
}

#[test]
fn move_to_a_broker_that_dies_is_cancelled_without_a_pause() {
    let mut world = cluster(3, 0);
    let new = world.join(None);
    world.run(2);
    assert!(!world.copying.is_empty());
    world.set_active(new, false);
    world.run(17);
    assert!(world.copying.is_empty() && world.notes.moves.is_empty() && !world.notes.is_paused);
    assert_eq!(replicas(&world), [12, 12, 12, 0]);
}

#[test]
fn nothing_is_evened_out_during_a_restart_or_a_clients_reassignment_or_without_reports() {
    let disturbances: [fn(&mut World); 3] = [
        |world| world.set_active(4, false),
        |world| world.partition("t2", 0).replicas[1].role = Role::Removing,
        |world| _ = world.silent.insert(4),
    ];
    for (number, disturb) in disturbances.into_iter().enumerate() {
        let mut world = cluster(3, 0);
        (0..2).for_each(|_| _ = world.join(None));
        world.create(1, |_| (vec![4, 0], Load::default()));
        disturb(&mut world);
        world.run(14);
        assert_eq!(world.history, [], "{number}");
        let expected = (number == 2).then_some((4, Obstacle::NoReport));
        assert_eq!(world.alarms, expected.as_slice());
    }
}

#[test]
fn turning_it_off_lets_started_moves_finish_and_leaves_no_notes() {
    let mut world = cluster(3, 0);
    world.join(None);
    world.run(2);
    world.settings.is_enabled = false;
    world.run(30);
    assert_eq!(replicas(&world)[3], 1);
    assert_eq!((world.notes, world.rate), Default::default());
}

#[test]
fn throttle_is_raised_only_if_producers_would_take_half_of_it() {
    for (write_rate, expected) in [(1 << 20, 50 << 20), (20 << 20, 150 << 20)] {
        let mut world = World::new(0, 4, 0);
        let mut load = sized(100 * GIB);
        load.write_rate = write_rate;
        world.create_evenly(1, 3, load);
        world.broker(0).is_cordoned = true;
        world.run(1);
        assert_eq!(world.rate, Some(expected));
    }
}
