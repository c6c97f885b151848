//! Recognizes the records that a producer without idempotence sends again.
//!
//! An application may send equal records on purpose. An equal record counts as a retry only if an
//! earlier one was not acknowledged, or if it repeats the timestamp on another connection. The
//! second rule covers a response that was lost after it left the gateway.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use ottla_client::TopicPartition;
use ottla_wire::Str;

use super::{ConnectionId, ENTRIES_MAX};
use crate::message::{Fingerprint, RequestPartition};

#[derive(Default)]
pub(crate) struct Retries {
    sends: BTreeMap<Fingerprint, Sends>,
    /// The keys of `sends` without a retry, oldest first.
    recent: VecDeque<Fingerprint>,
    /// The records that were retried, with their producer's client id and the time of the retry.
    retried: BTreeMap<Fingerprint, (TopicPartition, Str, Duration)>,
    /// Whether more records were retried than `retried` holds.
    pub(crate) has_overflowed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sends {
    originals: u32,
    retries: u32,
    /// The copies whose producer has seen no acknowledgement, and has not retried yet.
    unacknowledged: u32,
    /// The connection and the timestamp of the last copy.
    last: Option<(ConnectionId, i64)>,
}

/// A record that was sent again.
#[derive(Clone, Debug)]
pub(crate) struct Retried {
    pub(crate) at: Duration,
    pub(crate) client_id: Str,
    originals: u32,
    retries: u32,
}

impl Retried {
    /// How many of the log's `copies` of this record are due to retries.
    pub(crate) fn duplicates(&self, copies: u32) -> u32 {
        copies.saturating_sub(self.originals).min(self.retries)
    }
}

impl Retries {
    pub(super) fn on_sent(
        &mut self,
        now: Duration,
        connection: ConnectionId,
        client: &Str,
        sent: &RequestPartition,
    ) {
        for &(id, timestamp) in &sent.records {
            let sends = self.sends.entry(id).or_insert_with(|| {
                self.recent.push_back(id);
                Sends::default()
            });
            let last = sends.last.replace((connection, timestamp));
            let is_repeated = last.is_some_and(|it| it.0 != connection && it.1 == timestamp);
            if sends.unacknowledged == 0 && !is_repeated {
                sends.originals = sends.originals.saturating_add(1);
                continue;
            }
            sends.unacknowledged = sends.unacknowledged.saturating_sub(1);
            sends.retries = sends.retries.saturating_add(1);
            match self.retried.len() < ENTRIES_MAX {
                true => drop(
                    self.retried
                        .insert(id, (sent.name.clone(), client.clone(), now)),
                ),
                false => self.has_overflowed = true,
            }
        }
        let excess = self.recent.len().saturating_sub(ENTRIES_MAX);
        for id in self.recent.drain(..excess) {
            if !self.retried.contains_key(&id) {
                self.sends.remove(&id);
            }
        }
    }

    pub(super) fn on_unacknowledged(&mut self, sent: &RequestPartition) {
        for (id, _) in &sent.records {
            if let Some(sends) = self.sends.get_mut(id) {
                sends.unacknowledged = sends.unacknowledged.saturating_add(1);
            }
        }
    }

    /// The retried records of each partition. Only its log shows which were stored twice.
    pub(crate) fn by_partition(&self) -> BTreeMap<TopicPartition, BTreeMap<Fingerprint, Retried>> {
        let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (id, (partition, client, at)) in &self.retried {
            let sends = self.sends.get(id).copied().unwrap_or_default();
            let retried = Retried {
                at: *at,
                client_id: client.clone(),
                originals: sends.originals,
                retries: sends.retries,
            };
            all.entry(partition.clone())
                .or_default()
                .insert(*id, retried);
        }
        all
    }
}
