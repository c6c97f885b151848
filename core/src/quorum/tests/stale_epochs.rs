//! Requests and responses with a stale epoch or from a replica outside the voter set.

use super::*;

#[test]
fn stale_epoch_request_gets_the_current_epoch_and_changes_nothing() {
    let (mut world, leader) = three_voters(1);
    let now = world.now;
    for at in 0..3 {
        let candidate = world.nodes[(at + 1) % 3].election.me;
        let election = &mut world.nodes[at].election;
        let (before, deadline) = (election.state(), election.next_timer());
        let epoch = before.epoch - 1;
        // In the current epoch this log would win the vote.
        let log = LogEnd {
            epoch: before.epoch,
            offset: i64::MAX,
        };
        let vote = |pre_vote| Request::Vote {
            epoch,
            candidate,
            log,
            pre_vote,
        };
        let begins = Request::BeginEpoch {
            epoch,
            leader: candidate.id,
        };
        let ends = Request::EndEpoch {
            epoch,
            leader: leader as i32,
            successors: Vec::from([candidate]),
        };
        for request in [vote(false), vote(true), begins, ends] {
            let mut out = Vec::new();
            let sent = Input::Asked {
                from: Ticket(0),
                request: request.clone(),
            };
            election.step(now, log, sent, &mut out);
            let [Output::Reply { answer, .. }] = &out[..] else {
                panic!("{request:?}: {out:?}");
            };
            assert_eq!((answer.epoch, answer.accepted), (before.epoch, false));
            assert_eq!(election.state(), before, "{request:?}");
            assert_eq!(election.next_timer(), deadline, "{request:?}");
        }
        assert_eq!(election.is_leader(), at == leader);
    }
}

#[test]
fn implausibly_high_epoch_is_rejected() {
    let (mut world, _) = three_voters(1);
    let now = world.now;
    for at in 0..3 {
        let candidate = world.nodes[(at + 1) % 3].election.me;
        let election = &mut world.nodes[at].election;
        let before = election.state();
        let request = Request::Vote {
            epoch: i32::MAX,
            candidate,
            log: LogEnd {
                epoch: before.epoch,
                offset: i64::MAX,
            },
            pre_vote: false,
        };
        let mut out = Vec::new();
        let sent = Input::Asked {
            from: Ticket(0),
            request,
        };
        election.step(now, LogEnd::default(), sent, &mut out);
        let [Output::Reply { answer, .. }] = &out[..] else {
            panic!("{out:?}");
        };
        assert_eq!((answer.epoch, answer.accepted), (before.epoch, false));
        assert_eq!(election.state(), before);
    }
}

/// Steps the node, confirms every `Persist`, and returns the other outputs.
fn drive(node: &mut Election, now: Instant, input: Input) -> Vec<Output> {
    let (mut inputs, mut done) = (VecDeque::from([input]), Vec::new());
    while let Some(input) = inputs.pop_front() {
        let mut out = Vec::new();
        node.step(now, LogEnd::default(), input, &mut out);
        for output in out {
            match output {
                Output::Persist { id, .. } => inputs.push_back(Input::Persisted { id }),
                output => done.push(output),
            }
        }
    }
    done
}

/// One of five voters, before any contact with the others.
fn one_of_five() -> Election {
    let (me, voters) = (key(1), (1..=5).map(key).collect());
    let state = ElectionState::default();
    Election::new(Instant(0), me, voters, state, TIMING, Seed([7, 7]))
}

fn granted_by(voter: ReplicaKey, request: &Request) -> Input {
    Input::Answered {
        voter,
        request: request.clone(),
        answer: ElectionResponse {
            epoch: request.epoch(),
            leader: None,
            accepted: true,
        },
    }
}

/// Expires the node's timer and grants it two pre-votes. Returns the time and its Vote request.
fn become_candidate(node: &mut Election) -> (Instant, Request) {
    let now = node.next_timer().unwrap();
    let sent = |done: Vec<Output>| match done.last() {
        Some(Output::Send { request, .. }) => request.clone(),
        other => panic!("{other:?}"),
    };
    let pre_vote = sent(drive(node, now, Input::Timer));
    drive(node, now, granted_by(key(2), &pre_vote));
    let vote = drive(node, now, granted_by(key(3), &pre_vote));
    (now, sent(vote))
}

#[test]
fn votes_from_an_old_epoch_do_not_count() {
    let mut node = one_of_five();
    let ((_, first), (now, second)) = (become_candidate(&mut node), become_candidate(&mut node));
    assert_eq!((first.epoch(), second.epoch()), (1, 2));
    // These two may have voted for another candidate since.
    for voter in [2, 3] {
        drive(&mut node, now, granted_by(key(voter), &first));
        assert!(!node.is_leader());
    }
    for voter in [4, 5] {
        drive(&mut node, now, granted_by(key(voter), &second));
    }
    assert!(node.is_leader());
}

#[test]
fn votes_from_non_voters_do_not_count() {
    let mut node = one_of_five();
    let (now, vote) = become_candidate(&mut node);
    let before_its_disk_was_replaced = ReplicaKey {
        directory_id: Uuid::from_parts(9, 9),
        ..key(3)
    };
    for voter in [key(2), key(6), before_its_disk_was_replaced] {
        drive(&mut node, now, granted_by(voter, &vote));
        assert!(!node.is_leader(), "{voter:?}");
    }
    drive(&mut node, now, granted_by(key(3), &vote));
    assert!(node.is_leader());
}

#[test]
fn vote_is_bound_to_the_candidates_directory_id() {
    let mut node = one_of_five();
    let another = ReplicaKey {
        directory_id: Uuid::from_parts(9, 9),
        ..key(2)
    };
    for (candidate, expected) in [(key(2), true), (another, false), (key(2), true)] {
        let request = Request::Vote {
            epoch: 1,
            candidate,
            log: LogEnd::default(),
            pre_vote: false,
        };
        let sent = Input::Asked {
            from: Ticket(0),
            request,
        };
        let done = drive(&mut node, Instant(0), sent);
        let Some(Output::Reply { answer, .. }) = done.last() else {
            panic!("{done:?}");
        };
        assert_eq!(answer.accepted, expected, "{candidate:?}");
    }
}

#[test]
fn fetch_response_from_an_old_epoch_does_not_reset_the_fetch_timeout() {
    let mut node = one_of_five();
    let leads = |epoch, leader| Input::HeardOf {
        epoch,
        leader: Some(leader),
    };
    drive(&mut node, Instant(0), leads(1, 2));
    drive(&mut node, Instant(0), leads(2, 3));
    let deadline = node.next_timer();
    let fetch_response = |epoch| Input::LeaderAnswered {
        epoch,
        settled: None,
    };
    let later = Instant(0).after(TIMING.fetch / 2);
    drive(&mut node, later, fetch_response(1));
    assert_eq!(node.next_timer(), deadline);
    drive(&mut node, later, fetch_response(2));
    assert!(node.next_timer() > deadline);
}
