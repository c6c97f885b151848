//! Checks that each invariant of the model detects a violation.

use super::*;

#[test]
fn detects_two_assignments_in_one_generation() {
    let assigned = |decision: &str| (Str::from("g"), 0, 3, Str::from("m"), Str::from(decision));
    let mut history = History {
        assigned: alloc::vec![assigned("1")],
        ..History::default()
    };
    assert!(one_decision_per_generation(&history).is_ok());
    history.assigned.push(assigned("2"));
    assert!(one_decision_per_generation(&history).is_err());
}

#[test]
fn detects_a_decreasing_generation() {
    let mut history = History::default();
    history
        .generations
        .extend([("g".into(), 0, 3), ("g".into(), 1, 1)]);
    assert!(generations_are_monotone(&history).is_ok());
    history.generations.push(("g".into(), 0, 2));
    assert!(generations_are_monotone(&history).is_err());
}

#[test]
fn detects_a_lost_acknowledged_commit() {
    let group = Str::from("g");
    let mut history = History::default();
    history.offsets.extend([
        OffsetEvent::Acknowledged(group.clone(), 3),
        OffsetEvent::Read(group.clone(), 4),
    ]);
    assert!(acknowledged_commits_stay(&history).is_ok());
    history.offsets.push(OffsetEvent::Read(group.clone(), 2));
    assert!(acknowledged_commits_stay(&history).is_err());
    history.offsets.insert(2, OffsetEvent::Deleted(group));
    assert!(acknowledged_commits_stay(&history).is_ok());
}

#[test]
fn detects_a_request_without_a_response() {
    let mut world = World::new();
    world.apply(&Event::Act(2));
    world
        .f
        .set_time(world.f.now.monotonic.after(Duration::from_secs(60)));
    assert!(world.no_request_hangs().is_ok());
    world
        .f
        .set_time(world.f.now.monotonic.after(Duration::from_secs(600)));
    assert!(world.no_request_hangs().is_err());
}

#[test]
fn detects_a_record_missing_from_the_log() {
    let mut world = World::new();
    world.apply(&Event::CommitFromOutside(0));
    world.apply(&Event::Durable(1));
    assert!(world.replay_reproduces_state().is_ok());
    world.f.log.clear();
    assert!(world.replay_reproduces_state().is_err());
}

#[test]
fn detects_a_group_that_never_becomes_stable() {
    let mut world = World::new();
    // The second group has no clients, so it is never created.
    world.clients.truncate(4);
    assert!(world.converge().is_err());
}
