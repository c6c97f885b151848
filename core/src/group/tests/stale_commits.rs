//! Commits that were delayed in the network.

use super::*;

/// A group with one member, and the accept times of two of its connections.
fn with_member() -> (Fixture, JoinResult, [Instant; 2]) {
    let mut f = Fixture::new();
    let me = f.stable("g", 1).remove(0);
    let old = f.now.monotonic;
    f.advance(seconds(1));
    let new = f.now.monotonic;
    f.advance(seconds(1));
    (f, me, [old, new])
}

/// Commits on the connection accepted at `connected`.
fn commit_on(
    f: &mut Fixture,
    connected: Instant,
    by: Option<&JoinResult>,
    offset: i64,
) -> Result<(), GroupError> {
    f.connected = connected;
    f.commit("g", by, offset)
}

#[test]
fn commit_on_an_abandoned_connection_does_not_rewind_the_offset() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, old, Some(&me), 5), Ok(()));
    assert_eq!(commit_on(&mut f, new, Some(&me), 8), Ok(()));
    let stale = commit_on(&mut f, old, Some(&me), 6);
    assert_eq!(
        (stale, f.fetch("g")),
        (Err(GroupError::NetworkException), 8)
    );
    // A commit that advances the offset is never stale.
    let forward = commit_on(&mut f, old, Some(&me), 9);
    assert_eq!((forward, f.fetch("g")), (Ok(()), 9));
}

#[test]
fn stale_commit_is_detected_while_the_newer_one_is_in_flight() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, old, Some(&me), 5), Ok(()));
    f.is_durable_at_once = false;
    f.connected = new;
    let newer = Fixture::commit_request("g", Some(&me), 8);
    let newer = f.send(Request::OffsetCommit(newer));
    let stale = commit_on(&mut f, old, Some(&me), 6);
    assert_eq!(stale, Err(GroupError::NetworkException));
    f.commit_all();
    assert_eq!((f.committed(newer), f.fetch("g")), (Ok(()), 8));
}

#[test]
fn member_can_rewind_on_its_current_or_a_new_connection() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, old, Some(&me), 8), Ok(()));
    let rewind = commit_on(&mut f, old, Some(&me), 7);
    assert_eq!((rewind, f.fetch("g")), (Ok(()), 7));
    assert_eq!(commit_on(&mut f, new, Some(&me), 8), Ok(()));
    let newest = f.now.monotonic.after(seconds(1));
    let rewind = commit_on(&mut f, newest, Some(&me), 0);
    assert_eq!((rewind, f.fetch("g")), (Ok(()), 0));
}

#[test]
fn next_partition_owner_can_rewind_on_an_older_connection() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, new, Some(&me), 8), Ok(()));
    f.leave("g", &me.member_id).unwrap();
    let next = f.stable("g", 1).remove(0);
    let rewind = commit_on(&mut f, old, Some(&next), 2);
    assert_eq!((rewind, f.fetch("g")), (Ok(()), 2));
}

#[test]
fn non_member_can_rewind_another_clients_commit() {
    let mut f = Fixture::new();
    let old = f.now.monotonic;
    f.advance(seconds(1));
    let new = f.now.monotonic;
    f.advance(seconds(1));
    assert_eq!(commit_on(&mut f, new, None, 8), Ok(()));
    let reset = commit_on(&mut f, old, None, 0);
    assert_eq!((reset, f.fetch("g")), (Ok(()), 0));
}

#[test]
fn tombstone_does_not_hide_a_later_commit() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, old, Some(&me), 5), Ok(()));
    f.is_durable_at_once = false;
    f.step(Input::TopicsDeleted([("t".into(), Uuid::ZERO)].into()));
    f.connected = new;
    let newer = Fixture::commit_request("g", Some(&me), 8);
    f.send(Request::OffsetCommit(newer));
    f.commit_all();
    f.is_durable_at_once = true;
    let stale = commit_on(&mut f, old, Some(&me), 6);
    assert_eq!(
        (stale, f.fetch("g")),
        (Err(GroupError::NetworkException), 8)
    );
}

#[test]
fn stale_commit_is_detected_after_a_reload() {
    let (mut f, me, [old, new]) = with_member();
    assert_eq!(commit_on(&mut f, new, Some(&me), 8), Ok(()));
    f.advance(seconds(1));
    f.crash();
    for connection in [old, new] {
        let stale = commit_on(&mut f, connection, Some(&me), 6);
        assert_eq!(
            (stale, f.fetch("g")),
            (Err(GroupError::NetworkException), 8)
        );
    }
    // Advancing is allowed on any connection, and rewinding on a new one.
    let forward = commit_on(&mut f, old, Some(&me), 9);
    assert_eq!((forward, f.fetch("g")), (Ok(()), 9));
    let newest = f.now.monotonic.after(seconds(1));
    let rewind = commit_on(&mut f, newest, Some(&me), 0);
    assert_eq!((rewind, f.fetch("g")), (Ok(()), 0));
}

#[test]
fn next_generation_can_rewind_after_a_reload() {
    let (mut f, me, [_, new]) = with_member();
    assert_eq!(commit_on(&mut f, new, Some(&me), 8), Ok(()));
    f.crash();
    f.leave("g", &me.member_id).unwrap();
    let next = f.stable("g", 1).remove(0);
    let rewind = commit_on(&mut f, new, Some(&next), 2);
    assert_eq!((rewind, f.fetch("g")), (Ok(()), 2));
}
