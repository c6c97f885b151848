//! Detection of version 1 requests that were delayed in the network (KAFKA-17754, KAFKA-19446).
//!
//! All transactions of a version 1 producer have one epoch, so a request does not name its
//! transaction. But a sender that gets no response abandons the connection, and continues on a
//! newer one. The broker therefore remembers the last request of each [`Sender`].
//!
//! | the request | verdict |
//! | --- | --- |
//! | precedes the sender's last one | `Stale` |
//! | has an unknown sender, on a connection older than a forgotten request | `Stale` |
//! | is the sender's first since the coordinator returned, on an older connection | `Unconfirmed` |
//! | any other | `Current` |
//!
//! A wrong rejection costs one retry: a request on a new connection is always current.

use alloc::collections::BTreeMap;

use crate::{partition::ProducerIdAndEpoch, time::Instant};

/// The senders in each of two generations. Both together take about 20 MB.
const SENDERS_MAX: usize = if cfg!(test) { 3 } else { 100_000 };

/// Leadership needs two epochs to leave a broker and return to it.
pub const EPOCHS_TO_RETURN: i32 = 2;

/// A producer, and a hash of its requests' destination. Clients may use a separate connection for
/// each coordinator and partition.
pub type Sender = (ProducerIdAndEpoch, u64);

/// How a request reached the broker.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// Never lower for a request that was sent later: the number of its connection or attempt.
    pub order: u64,
    /// When its connection was accepted.
    pub connected: Instant,
    /// When it was received.
    pub at: Instant,
}

/// What to do with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Handle it.
    Current,
    /// Return a retriable error. Its sender may have continued with another coordinator, and then
    /// does not retry.
    Unconfirmed,
    /// Close its connection.
    Stale,
}

/// The order and time of each sender's last request to this broker.
#[derive(Debug, Default)]
pub struct LastRequests {
    recent: BTreeMap<Sender, (u64, Instant)>,
    older: BTreeMap<Sender, (u64, Instant)>,
    /// No request in `older` is later.
    older_until: Option<Instant>,
    /// No forgotten request is later.
    forgotten_until: Option<Instant>,
}

impl LastRequests {
    /// The order of a sender's last request.
    #[must_use]
    pub fn order(&self, sender: Sender) -> Option<u64> {
        let last = self.recent.get(&sender).or_else(|| self.older.get(&sender));
        last.map(|(order, _)| *order)
    }

    /// Judges and records a request. `returned` is when this broker became its coordinator, if it
    /// may have been that before.
    pub fn admit(
        &mut self,
        sender: Sender,
        arrival: Arrival,
        returned: Option<Instant>,
    ) -> Verdict {
        let last = self.recent.get(&sender).or_else(|| self.older.get(&sender));
        let last = last.copied();
        let is_stale = match last {
            Some((order, _)) => arrival.order < order,
            None => Some(arrival.connected) <= self.forgotten_until,
        };
        if is_stale {
            return Verdict::Stale;
        }
        self.recent.insert(sender, (arrival.order, arrival.at));
        if self.recent.len() >= SENDERS_MAX {
            self.older = core::mem::take(&mut self.recent);
            self.forgotten_until = self.older_until.replace(arrival.at);
        }
        let sent_after = match last {
            Some((order, at)) if order == arrival.order => at,
            _ => arrival.connected,
        };
        match Some(sent_after) <= returned {
            true => Verdict::Unconfirmed,
            false => Verdict::Current,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Verdict::*, *};

    const PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 1, epoch: 0 };

    fn arrival(connected: u64, at: u64) -> Arrival {
        Arrival {
            order: connected,
            connected: Instant(connected),
            at: Instant(at),
        }
    }

    #[test]
    fn returned_coordinator_accepts_an_older_connection_after_one_retry() {
        let mut last = LastRequests::default();
        for (connected, at, returned, verdict) in [
            (1, 3, None, Current),
            (1, 11, Some(10), Unconfirmed),
            (1, 12, Some(10), Current),
            (2, 13, Some(10), Unconfirmed),
            (21, 22, Some(20), Current),
            (2, 23, Some(20), Stale),
        ] {
            let got = last.admit((PRODUCER, 0), arrival(connected, at), returned.map(Instant));
            assert_eq!(got, verdict, "at {at}");
        }
    }

    proptest! {
        #[test]
        fn replaced_connection_is_stale_and_a_new_one_is_current_despite_eviction(
            requests in prop::collection::vec((0..10_u64, 0..12_u64), 0..200),
        ) {
            let (mut last, mut newest) = (LastRequests::default(), BTreeMap::new());
            for (now, (sender, age)) in (100..).zip(requests) {
                let connected = now - age;
                match last.admit((PRODUCER, sender), arrival(connected, now), None) {
                    Current => prop_assert!(newest.insert(sender, connected) <= Some(connected)),
                    _ => prop_assert!(age > 0),
                }
                prop_assert!(last.recent.len() + last.older.len() < 2 * SENDERS_MAX);
            }
        }
    }
}
