//! Responses to clients while replicas catch up.

use super::*;

#[test]
fn follower_serves_committed_records_and_redirects_other_fetches() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::All));
    replicas.run_until_converged();
    replicas.act(Action::Append(0, Acks::None));
    let visible_end = |node: &World| {
        let all = FetchQuery {
            offset: 1,
            max_bytes: 1000,
            at_least_one: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: None,
            last_fetched_epoch: None,
            anywhere: false,
        };
        node.partition.fetch(&all).unwrap().end
    };
    // The record becomes visible only once it is written.
    assert_eq!(visible_end(&replicas.nodes[0]), 1);
    replicas.nodes[0].run_until_idle();
    assert_eq!(visible_end(&replicas.nodes[0]), 2);
    replicas.serve(1);
    replicas.deliver(0, false);
    replicas.nodes[1].run_until_idle();
    let query = |offset, anywhere| FetchQuery {
        offset,
        max_bytes: 1000,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
        current_leader_epoch: None,
        last_fetched_epoch: Some(0),
        anywhere,
    };
    let follower = &replicas.nodes[1].partition;
    assert_eq!(follower.offsets().log_end, 2);
    let committed = follower.fetch(&query(0, true)).unwrap();
    assert_eq!(committed.plan.map(|plan| plan.upto), Some(1));
    assert!(!committed.by_leader && follower.fetch(&query(1, true)).unwrap().plan.is_none());
    let redirected = follower.fetch(&query(0, false));
    assert!(matches!(redirected, Err(QueryError::NotLeader { .. })));
    // A follower may just be lagging, so only the leader reports divergence or an out-of-range
    // offset.
    let diverged = FetchQuery {
        last_fetched_epoch: Some(7),
        ..query(1, true)
    };
    let beyond = FetchQuery {
        last_fetched_epoch: None,
        ..query(9, true)
    };
    for query in [diverged, beyond] {
        let redirected = follower.fetch(&query);
        assert!(matches!(redirected, Err(QueryError::NotLeader { .. })));
    }
    assert_eq!(
        replicas.nodes[0].partition.read_replica_candidates(1),
        [(1, 1), (2, 1)]
    );
    assert_eq!(replicas.nodes[0].partition.read_replica_candidates(2), []);
    assert_eq!(follower.read_replica_candidates(0), []);
}

#[test]
fn new_leader_returns_offset_not_available_beyond_its_log_end() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::All));
    replicas.nodes[0].run_until_idle();
    replicas.serve(1);
    replicas.deliver(0, false);
    replicas.act(Action::Elect(1));
    replicas.send_metadata(1);
    // The consumer has read from a later leader, which this one may not know about yet.
    let query = FetchQuery {
        offset: 7,
        max_bytes: 1000,
        at_least_one: true,
        isolation: Isolation::ReadUncommitted,
        current_leader_epoch: None,
        last_fetched_epoch: Some(9),
        anywhere: false,
    };
    let fetch = |replicas: &Replicas| replicas.nodes[1].partition.fetch(&query);
    let unknown = fetch(&replicas);
    assert!(
        matches!(unknown, Err(QueryError::EndUnknown)),
        "{unknown:?}"
    );
    // A consumer at the log end waits for more records.
    let end = replicas.nodes[1].partition.offsets().log_end;
    let at_end = FetchQuery {
        offset: end,
        last_fetched_epoch: Some(0),
        ..query
    };
    let waits = replicas.nodes[1].partition.fetch(&at_end).unwrap();
    assert!(waits.plan.is_none() && waits.diverging.is_none() && waits.end < end);
    assert_eq!(
        waits.offsets.high_watermark, end,
        "earlier records may be committed"
    );
    replicas.run_until_converged();
    let known = fetch(&replicas);
    assert!(
        matches!(known, Err(QueryError::OffsetOutOfRange { .. })),
        "{known:?}"
    );
}

#[test]
fn leader_epoch_mismatch_returns_fenced_or_unknown_leader_epoch() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Elect(1));
    replicas.run_until_converged();
    let leader = &replicas.nodes[1].partition;
    let current = leader.offsets().leader_epoch;
    assert!(current > 0);
    let fetch = |epoch| {
        let query = FetchQuery {
            offset: 0,
            max_bytes: 1000,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: Some(epoch),
            last_fetched_epoch: None,
            anywhere: false,
        };
        leader.fetch(&query).map(|found| found.by_leader)
    };
    assert_eq!(fetch(current), Ok(true));
    let got = current - 1;
    let behind = QueryError::FencedLeaderEpoch { current, got };
    assert_eq!(fetch(got), Err(behind));
    assert_eq!(leader.epoch_end_offset(Some(got), 0), Err(behind));
    let got = current + 1;
    let ahead = QueryError::UnknownLeaderEpoch { current, got };
    assert_eq!(fetch(got), Err(ahead));
}

#[test]
fn new_leader_does_not_delete_up_to_a_stale_high_watermark() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::All));
    replicas.nodes[0].run_until_idle();
    replicas.serve(1);
    replicas.deliver(0, false);
    replicas.act(Action::Elect(1));
    replicas.send_metadata(1);
    let leader = &mut replicas.nodes[1];
    for before in [-1, 1] {
        let (from, mut out) = (leader.ticket(), Vec::new());
        leader.partition.delete_records(from, before, &mut out);
        assert!(matches!(
            out[..],
            [Output::Reply {
                answer: Answer::RecordsDeleted(Err(QueryError::EndUnknown)),
                ..
            }]
        ));
    }
}
