use alloc::{vec, vec::Vec};
use core::time::Duration;

use proptest::prelude::*;

use super::*;

const IDLE: Duration = Duration::from_secs(120);

fn at(seconds: u64) -> Instant {
    Instant(0).after(Duration::from_secs(seconds))
}

fn fetch_at(fetch_offset: i64) -> PartitionRequest {
    PartitionRequest {
        fetch_offset,
        max_bytes: 1000,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        high_watermark: i64::MAX,
    }
}

fn no_records(high_watermark: i64) -> PartitionResponseSummary {
    PartitionResponseSummary {
        record_bytes: 0,
        high_watermark,
        log_start: 0,
        notable: false,
        error: false,
    }
}

fn request(session_id: i32, epoch: i32, partitions: &[u32]) -> Request<u32> {
    Request {
        session_id,
        epoch,
        uses_topic_ids: true,
        privileged: false,
        partitions: partitions.iter().map(|&p| (p, fetch_at(0))).collect(),
        forgotten: vec![],
    }
}

fn open(sessions: &mut Sessions<u32>, now: Instant, request: Request<u32>, id: u32) -> i32 {
    let context = sessions.begin(now, request).unwrap();
    let summaries: Vec<_> = context.partitions.iter().map(|_| no_records(5)).collect();
    sessions
        .finish(now, &context, &summaries, id)
        .unwrap()
        .session_id
}

fn keys(context: &Context<u32>) -> Vec<u32> {
    context.partitions.iter().map(|(key, _)| *key).collect()
}

#[test]
fn full_request_creates_a_session_and_returns_all_partitions() {
    let mut sessions = Sessions::new(2, IDLE);
    let context = sessions
        .begin(at(0), request(0, INITIAL_EPOCH, &[1, 2]))
        .unwrap();
    assert!(!context.is_incremental());
    let response = sessions
        .finish(at(0), &context, &[no_records(0), no_records(0)], 77)
        .unwrap();
    assert_eq!(
        response,
        SessionResponse {
            session_id: 77,
            sent: vec![true, true]
        }
    );
    assert_eq!((sessions.len(), sessions.partitions()), (1, 2));
}

#[test]
fn incremental_response_includes_only_changed_partitions() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(
        &mut sessions,
        at(0),
        request(0, INITIAL_EPOCH, &[1, 2, 3, 4, 5]),
        7,
    );
    let context = sessions.begin(at(1), request(id, 1, &[])).unwrap();
    assert_eq!(keys(&context), [1, 2, 3, 4, 5]);
    let summaries = [
        no_records(5),
        PartitionResponseSummary {
            record_bytes: 9,
            ..no_records(5)
        },
        no_records(6),
        PartitionResponseSummary {
            log_start: 1,
            ..no_records(5)
        },
        PartitionResponseSummary {
            notable: true,
            ..no_records(5)
        },
    ];
    let response = sessions.finish(at(1), &context, &summaries, 0).unwrap();
    assert_eq!(response.sent, [false, true, true, true, true]);
    // The partition that returned records is served last. Offsets already sent are omitted.
    let context = sessions.begin(at(2), request(id, 2, &[])).unwrap();
    assert_eq!(keys(&context), [1, 3, 4, 5, 2]);
    let summaries = [
        no_records(5),
        no_records(6),
        PartitionResponseSummary {
            log_start: 1,
            ..no_records(5)
        },
        no_records(5),
        no_records(5),
    ];
    assert_eq!(
        sessions
            .finish(at(2), &context, &summaries, 0)
            .unwrap()
            .sent,
        [false; 5]
    );
}

#[test]
fn after_an_error_a_partition_is_sent_again() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 7);
    let context = sessions.begin(at(1), request(id, 1, &[])).unwrap();
    let failed = PartitionResponseSummary {
        error: true,
        ..no_records(-1)
    };
    assert_eq!(
        sessions.finish(at(1), &context, &[failed], 0).unwrap().sent,
        [true]
    );
    let context = sessions.begin(at(1), request(id, 2, &[])).unwrap();
    assert_eq!(
        sessions
            .finish(at(1), &context, &[no_records(5)], 0)
            .unwrap()
            .sent,
        [true]
    );
}

#[test]
fn follower_is_sent_the_log_start_offset_until_its_own_catches_up() {
    let mut sessions = Sessions::new(2, IDLE);
    let next_request = |session_id, epoch, log_start_offset| Request {
        privileged: true,
        partitions: vec![(
            1,
            PartitionRequest {
                log_start_offset,
                ..fetch_at(9)
            },
        )],
        ..request(session_id, epoch, &[])
    };
    let summaries = PartitionResponseSummary {
        log_start: 4,
        ..no_records(9)
    };
    let context = sessions
        .begin(at(0), next_request(0, INITIAL_EPOCH, 0))
        .unwrap();
    let id = sessions.finish(at(0), &context, &[summaries], 7).unwrap();
    // The follower truncated when it got the update, so its log start offset is unchanged.
    for (epoch, starts_at, is_sent) in [(1, 0, true), (2, 0, true), (3, 4, false), (4, 5, false)] {
        let request = next_request(id.session_id, epoch, starts_at);
        let context = sessions.begin(at(1), request).unwrap();
        let response = sessions.finish(at(1), &context, &[summaries], 0).unwrap();
        assert_eq!(response.sent, [is_sent], "epoch {epoch}");
    }
}

#[test]
fn partitions_are_added_changed_and_forgotten() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1, 2]), 7);
    let mut next = request(id, 1, &[]);
    next.partitions = vec![(2, fetch_at(50)), (3, fetch_at(0))];
    next.forgotten = vec![1];
    let context = sessions.begin(at(1), next).unwrap();
    assert_eq!(context.partitions, [(2, fetch_at(50)), (3, fetch_at(0))]);
    // A new partition is included even without records.
    let response = sessions
        .finish(at(1), &context, &[no_records(5), no_records(0)], 0)
        .unwrap();
    assert_eq!(response.sent, [false, true]);
}

#[test]
fn partition_that_returned_records_is_served_last_in_the_next_fetch() {
    let mut sessions = Sessions::new(2, IDLE);
    let first = request(0, INITIAL_EPOCH, &[1, 2, 3]);
    let id = open(&mut sessions, at(0), first, 7);
    let full = PartitionResponseSummary {
        record_bytes: 1000,
        ..no_records(5)
    };
    for (epoch, expected) in [(1, [1, 2, 3]), (2, [2, 3, 1]), (3, [3, 1, 2])] {
        let context = sessions.begin(at(1), request(id, epoch, &[])).unwrap();
        assert_eq!(keys(&context), expected);
        let summaries = [full, no_records(5), no_records(5)];
        sessions.finish(at(1), &context, &summaries, 0).unwrap();
    }
}

#[test]
fn a_session_without_partitions_ends() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 7);
    let context = sessions
        .begin(
            at(1),
            Request {
                forgotten: vec![1],
                ..request(id, 1, &[])
            },
        )
        .unwrap();
    assert_eq!(
        sessions.finish(at(1), &context, &[], 0).unwrap().session_id,
        INVALID_SESSION_ID
    );
    assert!(sessions.is_empty());
}

#[test]
fn full_request_closes_the_old_session_and_final_epoch_creates_none() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 7);
    let other = open(&mut sessions, at(1), request(id, INITIAL_EPOCH, &[1]), 8);
    assert_eq!((other, sessions.len()), (8, 1));
    assert_eq!(
        open(&mut sessions, at(1), request(other, FINAL_EPOCH, &[1]), 9),
        INVALID_SESSION_ID
    );
    assert!(sessions.is_empty());
}

#[test]
fn wrong_session_id_epoch_or_topic_id_use_is_rejected() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 7);
    assert_eq!(
        sessions.begin(at(1), request(9, 1, &[])).unwrap_err(),
        SessionError::NotFound { id: 9 }
    );
    assert_eq!(
        sessions.begin(at(1), request(id, 2, &[])).unwrap_err(),
        SessionError::InvalidEpoch {
            expected: 1,
            got: 2
        }
    );
    assert_eq!(
        sessions
            .begin(
                at(1),
                Request {
                    uses_topic_ids: false,
                    ..request(id, 1, &[])
                }
            )
            .unwrap_err(),
        SessionError::TopicIds {
            session: true,
            request: false
        }
    );
}

#[test]
fn request_overtaken_by_the_next_epoch_fails_in_finish() {
    let mut sessions = Sessions::new(2, IDLE);
    let id = open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 7);
    let first = sessions.begin(at(1), request(id, 1, &[])).unwrap();
    let _second = sessions.begin(at(1), request(id, 2, &[])).unwrap();
    assert_eq!(
        sessions
            .finish(at(1), &first, &[no_records(5)], 0)
            .unwrap_err(),
        SessionError::InvalidEpoch {
            expected: 3,
            got: 2
        }
    );
}

#[test]
fn full_cache_keeps_new_sessions_evicts_idle_ones_and_prefers_followers() {
    let mut sessions = Sessions::new(2, IDLE);
    assert_eq!(
        open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1, 2]), 1),
        1
    );
    assert_eq!(
        open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 2),
        2
    );
    assert_eq!(
        open(
            &mut sessions,
            at(1),
            request(0, INITIAL_EPOCH, &[1, 2, 3]),
            3
        ),
        0
    );
    // A follower evicts the smallest consumer session.
    let replica = Request {
        privileged: true,
        ..request(0, INITIAL_EPOCH, &[1])
    };
    assert_eq!(open(&mut sessions, at(1), replica, 4), 4);
    assert!(sessions.begin(at(1), request(2, 1, &[])).is_err());
    // Any session evicts an idle one.
    assert_eq!(
        open(&mut sessions, at(121), request(0, INITIAL_EPOCH, &[1]), 5),
        5
    );
    assert!(sessions.begin(at(121), request(1, 1, &[])).is_err());
    assert_eq!(sessions.evictions(), 2);
}

#[test]
fn larger_session_evicts_a_smaller_one_past_the_minimum_age() {
    let mut sessions = Sessions::new(1, IDLE);
    assert_eq!(
        open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1, 2]), 1),
        1
    );
    sessions.begin(at(121), request(1, 1, &[])).unwrap();
    assert_eq!(
        open(&mut sessions, at(122), request(0, INITIAL_EPOCH, &[1]), 2),
        0
    );
    assert_eq!(
        open(
            &mut sessions,
            at(122),
            request(0, INITIAL_EPOCH, &[1, 2, 3]),
            3
        ),
        3
    );
}

#[test]
fn without_slots_there_are_no_sessions() {
    let mut sessions = Sessions::new(0, IDLE);
    assert_eq!(
        open(&mut sessions, at(0), request(0, INITIAL_EPOCH, &[1]), 1),
        INVALID_SESSION_ID
    );
}

#[test]
fn fetcher_over_the_partition_limit_gets_no_session() {
    let mut sessions = Sessions::new(2, IDLE);
    let most = u32::try_from(FETCH_SESSION_PARTITIONS_MAX).unwrap();
    let too_many: Vec<u32> = (0..=most).collect();
    let full = request(0, INITIAL_EPOCH, &too_many);
    assert_eq!(open(&mut sessions, at(0), full, 7), INVALID_SESSION_ID);
    let full = request(0, INITIAL_EPOCH, &too_many[1..]);
    assert_eq!(open(&mut sessions, at(0), full, 7), 7);
    // One more partition closes the session, with a final full response.
    let context = sessions.begin(at(1), request(7, 1, &[0])).unwrap();
    assert!(!context.is_incremental());
    assert_eq!(context.partitions.len(), too_many.len());
    assert!(sessions.is_empty());
}

#[test]
fn sessions_hold_a_bounded_number_of_partitions_together() {
    let fit = FETCH_SESSIONS_PARTITIONS_MAX / FETCH_SESSION_PARTITIONS_MAX;
    let mut sessions = Sessions::new(1000, IDLE);
    let most = u32::try_from(FETCH_SESSION_PARTITIONS_MAX).unwrap();
    let all: Vec<u32> = (0..most).collect();
    for id in 1..=u32::try_from(fit).unwrap() {
        let full = request(0, INITIAL_EPOCH, &all);
        assert_eq!(open(&mut sessions, at(0), full, id), id.cast_signed());
    }
    let another = request(0, INITIAL_EPOCH, &[1]);
    assert_eq!(
        open(&mut sessions, at(0), another.clone(), 99),
        INVALID_SESSION_ID
    );
    // An idle session is evicted.
    assert_eq!(open(&mut sessions, at(121), another, 99), 99);
    assert_eq!(sessions.len(), fit);
}

/// The fault injected into one request.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Delivered,
    /// The broker handled the request, but the response is lost.
    ResponseLost,
    /// The request never reached the broker.
    RequestLost,
    /// The broker restarted and lost its sessions.
    BrokerRestarted,
}

fn delivery() -> impl Strategy<Value = Delivery> {
    prop_oneof![
        6 => Just(Delivery::Delivered),
        1 => Just(Delivery::ResponseLost),
        1 => Just(Delivery::RequestLost),
        1 => Just(Delivery::BrokerRestarted),
    ]
}

proptest! {
    /// Runs both sides together. Despite any earlier loss, the broker serves exactly the partitions
    /// and offsets that the fetcher currently requests.
    #[test]
    fn session_serves_the_requested_partitions_despite_losses_and_restarts(
        steps in proptest::collection::vec(
            (proptest::collection::btree_map(0..6_u32, 0..3_i64, 1..6), delivery()),
            1..40,
        )
    ) {
        let mut broker = Sessions::new(2, IDLE);
        let mut handler = FetchSessionHandler::default();
        for (second, (offsets, delivery)) in (0..).zip(steps) {
            if let Delivery::BrokerRestarted = delivery {
                broker = Sessions::new(2, IDLE);
            }
            let all: BTreeMap<u32, PartitionRequest> = offsets.iter().map(|(p, at)| (*p, fetch_at(*at))).collect();
            let names_all = !handler.is_incremental();
            let next_request = handler.build_request(all.clone());
            prop_assert!(!names_all || next_request.partitions.len() == all.len());
            if let Delivery::RequestLost = delivery {
                handler.on_error();
                continue;
            }
            let begun = broker.begin(at(second), Request {
                session_id: next_request.session_id,
                epoch: next_request.epoch,
                uses_topic_ids: true,
                privileged: true,
                partitions: next_request.partitions,
                forgotten: next_request.forgotten,
            });
            let Ok(context) = begun else {
                prop_assert!(matches!(delivery, Delivery::BrokerRestarted), "{:?}", begun);
                handler.on_error();
                continue;
            };
            let served: BTreeMap<u32, PartitionRequest> = context.partitions.iter().copied().collect();
            prop_assert_eq!(served, all);
            let summaries: Vec<_> = context.partitions.iter().map(|_| no_records(5)).collect();
            let id = u32::try_from(second).unwrap() + 1;
            let response = broker.finish(at(second), &context, &summaries, id).unwrap();
            match delivery {
                Delivery::ResponseLost => handler.on_error(),
                _ => handler.on_response(response.session_id),
            }
        }
    }
}

#[test]
fn requests_skip_a_parked_partition_until_it_is_resumed_or_changed() {
    let mut sessions = Sessions::new(2, IDLE);
    let full = request(0, INITIAL_EPOCH, &[1, 2, 3, 4]);
    assert_eq!(open(&mut sessions, at(0), full, 7), 7);
    let first = sessions.begin(at(1), request(7, 1, &[])).unwrap();
    sessions.park(&first, [1, 2, 3, 4]);
    let idle = sessions.begin(at(2), request(7, 2, &[])).unwrap();
    assert_eq!((keys(&idle), idle.parked()), (vec![], 4));
    let mut changing = request(7, 3, &[2]);
    changing.forgotten = vec![3];
    let mut context = sessions.begin(at(3), changing).unwrap();
    assert_eq!((keys(&context), context.replaced()), (vec![2], &[2, 3][..]));
    // An earlier request has judged the entry before its change.
    sessions.park(&idle, [2]);
    sessions.resume(&mut context, [2, 3, 4]);
    assert_eq!(keys(&context), [2, 4]);
    sessions.resume_all(&mut context);
    assert_eq!(keys(&context), [2, 4, 1]);
    let next = sessions.begin(at(4), request(7, 4, &[])).unwrap();
    assert_eq!((keys(&next), next.parked()), (vec![2, 4, 1], 0));
}

#[test]
fn session_of_a_follower_may_be_larger_than_that_of_a_consumer() {
    let mut sessions = Sessions::new(2, IDLE);
    let all = Vec::from_iter(0..=u32::try_from(FETCH_SESSION_PARTITIONS_MAX).unwrap());
    let mut full = request(0, INITIAL_EPOCH, &all);
    full.privileged = true;
    assert_eq!(open(&mut sessions, at(0), full, 7), 7);
}
