//! Challenges of live and abandoned connections.

use alloc::vec::Vec;

use proptest::prelude::*;

use super::{Kind::*, *};

const PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 1, epoch: 0 };

#[derive(Default)]
struct Leader {
    challenges: Challenges,
    now: u64,
    term: u64,
    has_marker: bool,
    expiration: Option<Duration>,
}

impl Leader {
    fn destination(&self, key: u64) -> Destination {
        Destination {
            sender: (PRODUCER, key),
            term: self.term,
            may_have_ended: self.has_marker,
            expiration: self.expiration.unwrap_or(Duration::MAX),
        }
    }

    /// A proxy may have opened the connection just now.
    fn arrival(&mut self, order: u64) -> Arrival {
        self.now += 1;
        Arrival {
            order,
            connected: Instant(self.now),
            at: Instant(self.now),
        }
    }

    fn end(&mut self, aborts: bool) {
        self.now += 1;
        self.challenges
            .on_end(self.destination(0), aborts, Instant(self.now));
        self.has_marker = true;
    }

    fn admit(&mut self, connection: u64, kind: Kind) -> bool {
        let arrival = self.arrival(connection);
        self.challenges.admit(self.destination(0), kind, arrival)
    }
}

#[test]
fn request_is_challenged_only_if_it_may_be_from_an_ended_transaction() {
    // Connection 1 was in use before the transactions ended. Connection 2 is new.
    for (aborts, term, connection, kind, challenges) in [
        (&[][..], 1, 2, CommitOffsets(1), 0),
        (&[false], 0, 2, Produce(1), 0),
        (&[false], 0, 1, CommitOffsets(1), 0),
        (&[false], 0, 2, CommitOffsets(1), 1),
        (&[false], 0, 2, End(true), 1),
        (&[false], 1, 1, Produce(1), 1),
        (&[true, false], 0, 1, Produce(1), 1),
        (&[true, true], 0, 1, Produce(1), 1),
        (&[true, true], 0, 1, CommitOffsets(1), 1),
    ] {
        let mut leader = Leader::default();
        assert!(leader.admit(1, kind));
        aborts.iter().for_each(|it| leader.end(*it));
        leader.term = term;
        let got = (0..5).filter(|_| !leader.admit(connection, kind)).count();
        assert_eq!(got, challenges, "{aborts:?} {term} {connection} {kind:?}");
    }
}

#[test]
fn retry_of_a_batch_that_precedes_the_challenged_one_is_admitted() {
    let mut leader = Leader::default();
    leader.end(true);
    assert_eq!(
        [4, 3, 3].map(|it| leader.admit(1, Produce(it))),
        [false, false, true]
    );
}

#[test]
fn only_clients_that_are_known_to_retry_safely_are_challenged() {
    for (name, version, expected) in [
        ("apache-kafka-java", "3.9.1", true),
        ("confluent-kafka-python", "2.16.2-rdkafka-2.16.2", true),
        ("kafka-python", "3.0.13", true),
        ("kafka-python", "10.0", true),
        ("kafka-python", "2.3.3", false),
        ("kafka-python", "unknown", false),
        ("sarama", "v1.45.2", false),
    ] {
        assert_eq!(retries_safely(name, version), expected, "{name} {version}");
    }
}

#[test]
fn new_leader_challenges_a_request_that_may_be_older_than_an_expired_abort() {
    let hours = |count: u64| Duration::from_secs(count * 3600);
    for (expiration, age, challenges) in [(24, 0, 0), (24, 22, 0), (24, 23, 1), (1, 0, 1)] {
        let mut leader = Leader {
            expiration: Some(hours(expiration)),
            ..Leader::default()
        };
        let (to, mut arrival) = (leader.destination(0), leader.arrival(1));
        arrival.at = arrival.at.after(hours(age));
        let rejected = (0..5).filter(|_| {
            let is_admitted = leader.challenges.admit(to, Produce(0), arrival);
            arrival.at = arrival.at.after(hours(24));
            !is_admitted
        });
        assert_eq!(rejected.count(), challenges, "{expiration} {age}");
    }
}

#[test]
fn batch_of_an_unknown_producer_does_not_overtake_a_challenged_one() {
    let mut leader = Leader {
        expiration: Some(Duration::ZERO),
        ..Leader::default()
    };
    assert!(!leader.admit(1, Produce(0)));
    let (other, arrival) = (leader.destination(1), leader.arrival(1));
    for expected in [false, true] {
        assert_eq!(
            leader.challenges.admit(other, Produce(0), arrival),
            expected
        );
    }
    assert_eq!(
        [1, 0, 1].map(|it| leader.admit(1, Produce(it))),
        [false, true, true]
    );
}

#[test]
fn added_partition_renews_a_proof_only_on_the_current_connection() {
    for (last, returned, expected) in [
        (Some(1), None, true),
        (Some(1), Some(0), true),
        (Some(1), Some(3), false),
        (Some(2), None, false),
        (None, None, false),
    ] {
        let mut leader = Leader::default();
        assert!(leader.admit(1, Produce(0)));
        leader.end(true);
        let arrival = leader.arrival(1);
        leader
            .challenges
            .on_added(PRODUCER, arrival, last, returned.map(Instant));
        assert_eq!(
            leader.admit(1, Produce(1)),
            expected,
            "{last:?} {returned:?}"
        );
    }
}

proptest! {
    #[test]
    fn abandoned_batch_is_rejected_and_a_live_one_needs_one_retry(
        steps in prop::collection::vec((0..7_u8, 1..=5_i32), 0..100),
        expires in any::<bool>(),
    ) {
        let (mut leader, mut abandoned) = (Leader::default(), Vec::new());
        let (mut connection, mut sequence) = (0, 0);
        leader.expiration = expires.then_some(Duration::from_secs(1));
        for (step, count) in steps {
            let batches = sequence..sequence + count;
            match step {
                0 | 1 => {
                    // A challenge from before the abort proves nothing.
                    leader.admit(connection, Produce(sequence));
                    abandoned.push((connection, batches));
                    connection += 1;
                    if step == 0 {
                        leader.end(true);
                    } else {
                        // Another leader appends the marker.
                        leader.term += 2;
                        leader.has_marker = !expires;
                    }
                }
                2 => leader.end(false),
                3 => {
                    // Other partitions evict this one.
                    for key in 1..9 {
                        let (other, now) = (leader.destination(key), Instant(leader.now));
                        leader.challenges.on_end(other, false, now);
                    }
                }
                4 => {
                    let sent = batches.map(|it| (it, leader.admit(connection, Produce(it))));
                    for (batch, is_admitted) in sent.collect::<Vec<_>>() {
                        prop_assert!(is_admitted || leader.admit(connection, Produce(batch)));
                    }
                    sequence += count;
                }
                _ => {
                    if let Some((old, batches)) = abandoned.iter_mut().nth_back(count as usize - 1)
                        && let Some(batch) = batches.next()
                    {
                        prop_assert!(!leader.admit(*old, Produce(batch)));
                    }
                }
            }
        }
    }
}
