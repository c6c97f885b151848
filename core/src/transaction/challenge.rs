//! Proof that a version 1 request belongs to its producer's current transaction.
//!
//! An abandoned request can have the same bytes as a request of the next transaction, but only a
//! live producer reacts to a response. The broker therefore challenges a doubtful request with a
//! retriable error. If the request comes again on that connection, it and all that follows it were
//! sent after the challenge. The time of the challenge is then the connection's proof.
//!
//! | the producer's epoch has, at the destination | request | proof that admits it |
//! | --- | --- | --- |
//! | no ended transaction | any | none |
//! | only commits | Produce | none, because sequence numbers reveal a duplicate |
//! | only commits | another | any |
//! | an abort | any | one from after the abort |
//! | transactions that this leader did not see end | any | one from after its first request |
//! | no marker, but one may have expired since the request was sent | any | likewise |
//!
//! Only a client that [retries safely](retries_safely) is challenged. The driver must hold the
//! destination's lock from a call until the destination has the request or the marker.

#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;

use super::delayed::{Arrival, Sender};
use crate::{
    partition::ProducerIdAndEpoch,
    time::{Duration, Instant},
};

/// The entries in each of a table's two generations. A forgotten entry costs a challenge.
const ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 50_000 };

/// How long a proxy may hold a request before it connects, if the abort has expired by then.
/// Without a bound, every new producer would be challenged.
const PROXY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Whether the client with this software name and version survives a challenge.
///
/// Others would fail after an ordinary abort: Sarama 1.45 confuses its sequence numbers, KafkaJS
/// partitions the records again, and kafka-python 2 hangs on any error of TxnOffsetCommit.
#[must_use]
pub fn retries_safely(name: &str, version: &str) -> bool {
    match name {
        "apache-kafka-java" | "kgo" | "librdkafka" | "ottla-client" => true,
        "kafka-python" => version.split('.').next().and_then(|it| it.parse().ok()) >= Some(3_u32),
        _ => name.starts_with("confluent-kafka-"),
    }
}

/// A request that could affect the wrong transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Produce, with its base sequence.
    Produce(i32),
    /// TxnOffsetCommit, with a digest of its offsets.
    CommitOffsets(i64),
    /// EndTxn, and whether it commits.
    End(bool),
}

/// A producer at a partition or coordinator that this broker leads.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    /// The producer and the destination.
    pub sender: Sender,
    /// Changes whenever another broker may have led the destination.
    pub term: u64,
    /// Whether a transaction of the producer's epoch may have ended there.
    pub may_have_ended: bool,
    /// `may_have_ended` omits transactions that ended at least this long ago.
    pub expiration: Duration,
}

#[derive(Clone, Copy, Debug)]
struct History {
    term: u64,
    has_ended: bool,
    /// No abort was requested later.
    aborted: Option<Instant>,
    /// When this history was read from the destination.
    since: Instant,
    expiration: Duration,
}

impl History {
    /// Whether the request may be older than an abort that the destination had forgotten.
    fn may_omit_abort(&self, arrival: Arrival) -> bool {
        self.since.after(PROXY_DELAY_MAX).since(arrival.connected) >= self.expiration
    }
}

/// A pipelining producer retries its first rejected batch, or else repeats an earlier batch.
#[derive(Clone, Copy, Debug)]
struct Challenge {
    at: Instant,
    first: Kind,
    last: Kind,
}

/// A map that forgets its least recently written entries.
#[derive(Debug)]
struct Recent<K, V>(BTreeMap<K, V>, BTreeMap<K, V>);

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new(), BTreeMap::new())
    }
}

impl<K: Ord, V: Copy> Recent<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        self.0.get(key).or_else(|| self.1.get(key)).copied()
    }

    fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, value);
        if self.0.len() >= ENTRIES_MAX {
            self.1 = core::mem::take(&mut self.0);
        }
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key).or(self.1.remove(key))
    }
}

/// One broker's challenges and proofs. [`Arrival::order`] identifies a connection.
#[derive(Debug, Default)]
pub struct Challenges {
    histories: Recent<Sender, History>,
    pending: Recent<(Sender, u64), Challenge>,
    proofs: Recent<(ProducerIdAndEpoch, u64), Instant>,
}

impl Challenges {
    /// The coordinator returns an epoch. A request with that epoch follows the response.
    pub fn on_init(&mut self, mut coordinator: Destination, arrival: Arrival) {
        let producer = coordinator.sender.0;
        if self.histories.get(&coordinator.sender).is_none() {
            coordinator.may_have_ended = false;
            let history = self.history(coordinator, arrival.at);
            self.histories.insert(coordinator.sender, history);
        }
        self.proofs.insert((producer, arrival.order), arrival.at);
    }

    /// The coordinator adds partitions. If the producer has not left this connection, its requests
    /// from before an abort have been read. `last` is the connection that it last used for the
    /// coordinator, and `returned` is when the coordinator returned to this broker.
    pub fn on_added(
        &mut self,
        producer: ProducerIdAndEpoch,
        arrival: Arrival,
        last: Option<u64>,
        returned: Option<Instant>,
    ) {
        // Otherwise the producer may have aborted on another connection, or at another coordinator.
        let is_current = last == Some(arrival.order) && returned < Some(arrival.connected);
        if is_current && self.proofs.get(&(producer, arrival.order)).is_some() {
            self.proofs.insert((producer, arrival.order), arrival.at);
        }
    }

    /// A transaction is about to end. With `abandons`, its requests may still be in the network.
    pub fn on_end(&mut self, destination: Destination, abandons: bool, now: Instant) {
        let mut history = self.history(destination, now);
        history.has_ended = true;
        if abandons {
            history.aborted = Some(now);
        }
        self.histories.insert(destination.sender, history);
    }

    /// Whether to handle a request. Otherwise the broker must return a retriable error.
    pub fn admit(&mut self, destination: Destination, kind: Kind, arrival: Arrival) -> bool {
        let (sender, producer) = (destination.sender, destination.sender.0);
        let history = self.history(destination, arrival.at);
        let needs_any = history.has_ended && !matches!(kind, Kind::Produce(_));
        let forgotten = history.may_omit_abort(arrival).then_some(history.since);
        let required = history
            .aborted
            .or(forgotten)
            .or(needs_any.then_some(Instant(0)));
        let pending = self.pending.remove(&(sender, arrival.order));
        let pending = pending.filter(|it| Some(it.at) >= required);
        let answered = pending.filter(|it| kind == it.first || kind == it.last);
        let proof = (self.proofs.get(&(producer, arrival.order)))
            .max((!history.has_ended && forgotten.is_none()).then_some(Instant(0)))
            .max(answered.map(|it| it.at));
        if let Some(proof) = proof {
            self.proofs.insert((producer, arrival.order), proof);
        }
        // A log that does not know the producer would let a batch overtake the challenged one.
        let overtakes = forgotten.is_some() && answered.is_none() && pending.is_some();
        let is_admitted = proof >= required && !overtakes;
        if !is_admitted {
            let (at, first) = pending.map_or((arrival.at, kind), |it| (it.at, it.first));
            let challenge = Challenge {
                at,
                first,
                last: kind,
            };
            self.pending.insert((sender, arrival.order), challenge);
        }
        self.histories.insert(sender, history);
        is_admitted
    }

    fn history(&self, destination: Destination, now: Instant) -> History {
        let known = self.histories.get(&destination.sender);
        known
            .filter(|it| it.term == destination.term)
            .unwrap_or(History {
                term: destination.term,
                has_ended: destination.may_have_ended,
                aborted: destination.may_have_ended.then_some(now),
                since: now,
                expiration: destination.expiration,
            })
    }
}
