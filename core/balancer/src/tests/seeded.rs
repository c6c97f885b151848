//! Random clusters under random events, and one of the largest size.

use alloc::vec::Vec;
use core::time::Duration;

use ottla_core::random::SplitMix;
use proptest::prelude::*;

use super::world::{GIB, World, bytes};
use crate::report::Load;

/// A topic on random brokers, whose partitions differ in size and traffic.
fn create_random_topic(world: &mut World) {
    let brokers = world.cluster.brokers.len() as u64;
    let (count, replicas) = (1 + world.below(30), 1 + world.below(3) as usize);
    let (size, rate) = (1 << world.below(31), 1 << world.below(21));
    let mut random = SplitMix(world.random.next_u64());
    world.create(count as i32, |_| {
        let first = random.next_u64() % brokers;
        let ids = (first..).map(|it| (it % brokers) as i32);
        let load = Load {
            bytes: size * (1 + random.next_u64() % 4),
            write_rate: rate * (1 + random.next_u64() % 4),
            read_rate: rate * (random.next_u64() % 4),
        };
        (ids.take(replicas).collect(), load)
    });
}

fn random_event(world: &mut World, racks: i32) {
    let id = world.below(world.cluster.brokers.len() as u64) as i32;
    match world.below(8) {
        0 => {
            let rack = (racks > 0).then(|| id % racks);
            world.join(rack);
        }
        1 => world.set_active(id, false),
        2 => world.set_active(id, true),
        3 => world.broker(id).is_cordoned ^= true,
        4 => world.fail_over(),
        5 => _ = world.disks.insert(id, (1000 * GIB, 840 * GIB)),
        6 => {
            if let Some(one) = world.copying.keys().next().cloned() {
                world.cancel(&one);
            }
        }
        _ => world.settings.is_enabled ^= true,
    }
}

fn random_world(seed: u64) -> (World, i32) {
    let random = &mut SplitMix(seed);
    let (brokers, racks) = (3 + random.next_u64() % 6, (random.next_u64() % 4) as i32);
    let mut world = World::new(random.next_u64(), brokers as i32, racks);
    (0..6).for_each(|_| create_random_topic(&mut world));
    (world, racks)
}

/// The world checks every move.
fn run_events(seed: u64) {
    let (mut world, racks) = random_world(seed);
    for _ in 0..12 {
        random_event(&mut world, racks);
        let minutes = 1 + world.below(20) as u32;
        world.run(minutes);
    }
    world.settings.is_enabled = true;
    world.run(300);
    let moves = world.history.len();
    world.run(90);
    assert_eq!(&world.history[moves..], []);
    for one in Vec::from_iter(world.copying.keys().cloned()) {
        assert!(
            !world.partition(&one.topic, one.partition).is_online,
            "{one:?}"
        );
    }
    assert_eq!(world.rate.is_none(), world.copying.is_empty());
    let (counts, stored) = (world.sums(false, |_| 1), world.sums(false, bytes));
    for (id, broker) in &world.cluster.brokers {
        let is_blocked = world.notes.obstacles.contains_key(id);
        let is_leaving = broker.is_cordoned || !broker.is_active;
        assert!(
            is_blocked || !is_leaving || counts[*id as usize] == 0,
            "{id}"
        );
        let used = stored[*id as usize] + world.disks[id].1;
        assert!(is_blocked || !broker.is_active || used <= 850 * GIB, "{id}");
    }
}

#[test]
fn move_of_a_partition_without_a_leader_does_not_hold_up_others_to_its_broker() {
    run_events(6_622_803_952_709_814_774);
}

proptest! {
    #[test]
    fn after_any_events_the_moves_end_and_each_goal_is_reached_or_reported(seed: u64) {
        run_events(seed);
    }

    #[test]
    fn noisy_traffic_and_failovers_move_nothing_in_a_balanced_cluster(seed: u64) {
        let mut world = World::new(seed, 5, 0);
        let load = Load { bytes: GIB, write_rate: 1 << 20, read_rate: 0 };
        world.create_evenly(200, 3, load);
        world.noise_percent = 50;
        world.join(None);
        world.run(90);
        let (counts, moves) = (world.sums(false, |_| 1), world.history.len());
        prop_assert!(counts.iter().all(|it| (94..=106).contains(it)), "{counts:?}");
        for _ in 0..4 {
            world.fail_over();
            world.run(40);
        }
        prop_assert_eq!(&world.history[moves..], []);
    }
}

#[test]
fn among_a_million_partitions_on_200_brokers_a_new_broker_replaces_a_cordoned_one() {
    let (mut world, mut random) = (World::new(0, 198, 3), SplitMix(1));
    for _ in 0..1000 {
        let first = (random.next_u64() % 198) as i32;
        world.create(1000, |index| {
            let load = Load {
                bytes: 1 << (random.next_u64() % 21),
                write_rate: 1 << (random.next_u64() % 12),
                read_rate: 1 << (random.next_u64() % 12),
            };
            ([0, 1, 2].map(|it| (first + index + it) % 198).into(), load)
        });
    }
    world.broker(0).is_cordoned = true;
    let new = [0, 1].map(|rack| world.join(Some(rack)) as usize);
    // Each tick lets a wave of moves complete.
    let mut ticks = 0..400;
    while world.history.is_empty() || !world.notes.moves.is_empty() {
        assert!(ticks.next().is_some(), "the moves do not end");
        world.tick(Duration::from_secs(4));
    }
    for (only_leaders, share) in [(false, 3_000_000 / 199), (true, 1_000_000 / 199)] {
        let counts = world.sums(only_leaders, |_| 1);
        assert_eq!(counts[0], 0);
        let mut others = counts[1..].iter();
        assert!(
            others.all(|it| it.abs_diff(share) < share / 4),
            "{counts:?}"
        );
    }
    // Only what the two new brokers need is copied.
    let copies = world.history.iter().filter(|it| it.copies());
    let needless = copies.filter(|it| !new.contains(&(it.to as usize)));
    assert!(needless.count() < 3_000);
}
