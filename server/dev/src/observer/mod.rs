//! Follows the application's requests and responses, and finds what the report lists.
//!
//! The observer is pure: the gateways pass it each message with the time.

mod reads;
mod retries;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{ErrorCode, TopicPartition};
use ottla_core::metadata::MetadataImage;
use ottla_wire::{Str, Uuid, messages::ApiKey};

pub(super) use self::{
    reads::{EarlyCommit, Reads, Redelivery},
    retries::{Retried, Retries},
};
use super::{
    message::{Request, Response, ResponsePartition},
    timeline::{Lane, Mark, Timeline},
};

/// Limits each of the observer's maps and lists, so that a cluster may run for days.
pub(super) const ENTRIES_MAX: usize = 100_000;

pub(super) type ConnectionId = u64;

#[derive(Default)]
pub(super) struct Observer {
    pub(super) retries: Retries,
    pub(super) reads: Reads,
    /// When each transaction without an EndTxn request began, by transactional id.
    pub(super) transactions: BTreeMap<Str, Duration>,
    /// The transactions that a new producer with the same id has aborted, and when they began.
    pub(super) replaced_transactions: Vec<(Str, Duration)>,
    pub(super) acknowledged: u64,
    pub(super) timeline: Timeline,
    topics: BTreeMap<Str, Uuid>,
    connections: ConnectionId,
}

/// Like `entry(key).or_default()`. A full map loses another entry.
fn bounded_entry<K: Ord, V: Default>(map: &mut BTreeMap<K, V>, key: K) -> &mut V {
    if map.len() >= ENTRIES_MAX && !map.contains_key(&key) {
        map.pop_first();
    }
    map.entry(key).or_default()
}

impl Observer {
    pub(super) fn on_open(&mut self) -> ConnectionId {
        self.connections += 1;
        self.connections
    }

    pub(super) fn on_close(&mut self, connection: ConnectionId) {
        self.reads.on_close(connection);
    }

    /// The application has sent a request, which may never reach the broker.
    pub(super) fn on_request(
        &mut self,
        now: Duration,
        connection: ConnectionId,
        request: &Request,
    ) {
        let client = &request.client_id;
        for partition in &request.partitions {
            match request.api {
                ApiKey::Produce => self.retries.on_sent(now, connection, client, partition),
                ApiKey::Fetch => {
                    (self.reads).on_fetch(connection, client, &partition.name, partition.offset);
                }
                _ => {}
            }
        }
        let Some(id) = &request.transactional_id else {
            return;
        };
        match request.api {
            ApiKey::EndTxn => drop(self.transactions.remove(id)),
            ApiKey::InitProducerId => {
                let replaced = self.transactions.remove_entry(id);
                let fits = self.replaced_transactions.len() < ENTRIES_MAX;
                self.replaced_transactions.extend(replaced.filter(|_| fits));
            }
            _ if self.transactions.contains_key(id) => {}
            _ => *bounded_entry(&mut self.transactions, id.clone()) = now,
        }
    }

    /// The broker has responded. The response may never reach the application.
    pub(super) fn on_response(&mut self, now: Duration, request: &Request, response: &Response) {
        let client = Lane::Client(request.client_id.clone());
        if let (ApiKey::EndTxn, Some(id)) = (request.api, &request.transactional_id) {
            let text = || format!("EndTxn of {id}: {}", ErrorCode::from(response.error));
            (self.timeline).add_traffic(now, Mark::Commit, std::slice::from_ref(&client), &text);
        }
        let Some(group) = &request.group else {
            return;
        };
        let lanes = [Lane::Group(group.clone()), client];
        if request.api == ApiKey::SyncGroup {
            let text = || format!("{} has synchronized with {group}", request.member_id);
            self.timeline
                .add_traffic(now, Mark::Rebalance, &lanes, &text);
        }
        for result in &response.partitions {
            let Some(committed) = request.partition(&result.name) else {
                continue;
            };
            let (name, offset) = (&committed.name, committed.offset);
            let text = || format!("{group} commits {name} at {offset}: {}", outcome(result));
            let mark = if result.error == 0 {
                Mark::Commit
            } else {
                Mark::Failed
            };
            self.timeline.add_traffic(now, mark, &lanes, &text);
            if result.error == 0 {
                self.reads.on_commit(now, request, group, (name, offset));
            }
        }
    }

    /// The gateway passes a response to the application.
    pub(super) fn on_delivered(
        &mut self,
        now: Duration,
        connection: ConnectionId,
        request: &Request,
        response: &Response,
    ) {
        let client = &request.client_id;
        for result in &response.partitions {
            let (name, offset) = (&result.name, result.offset);
            let lanes = || [Lane::Partition(name.clone()), Lane::Client(client.clone())];
            match request.api {
                ApiKey::Produce => self.on_produce_result(now, request, result),
                _ if result.error != 0 => {}
                ApiKey::Fetch => {
                    if let Some(from) = self.reads.on_records(now, connection, name, offset) {
                        let text = || format!("{client} fetched {name} from {from} to {offset}");
                        self.timeline.add_traffic(now, Mark::Read, &lanes(), &text);
                    }
                }
                ApiKey::ListOffsets => self.reads.on_listed(client, name, offset),
                ApiKey::OffsetFetch => {
                    if let Some(group) = result.group.as_ref().or(request.group.as_ref()) {
                        self.reads.on_committed_offset(client, group, name, offset);
                    }
                }
                _ => {}
            }
        }
    }

    fn on_produce_result(&mut self, now: Duration, request: &Request, result: &ResponsePartition) {
        let (Some(sent), client) = (request.partition(&result.name), &request.client_id) else {
            return;
        };
        let (name, count) = (&sent.name, sent.offset);
        let lanes = [Lane::Partition(name.clone()), Lane::Client(client.clone())];
        if result.error == 0 {
            self.acknowledged += count.unsigned_abs();
            let text = || format!("{client} wrote {count} to {name} at {}", result.offset);
            self.timeline
                .add_traffic(now, Mark::Acknowledged, &lanes, &text);
        } else {
            self.retries.on_unacknowledged(sent);
            let text = || format!("{client} failed to write to {name}: {}", outcome(result));
            self.timeline.add_traffic(now, Mark::Failed, &lanes, &text);
        }
    }

    /// The application will get no response to a request.
    pub(super) fn on_abandoned(&mut self, request: &Request) {
        (request.partitions.iter()).for_each(|it| self.retries.on_unacknowledged(it));
    }

    /// Follows leader changes, and forgets the offsets of topics that were deleted.
    pub(super) fn on_metadata(&mut self, now: Duration, image: &MetadataImage) {
        for topic in image.topics() {
            let previous = bounded_entry(&mut self.topics, topic.name.clone());
            if ![topic.id, Uuid::default()].contains(&std::mem::replace(previous, topic.id)) {
                self.reads.forget(&topic.name);
            }
            for (index, partition) in &topic.partitions {
                let name = TopicPartition::new(topic.name.clone(), *index);
                self.timeline.set_leader(now, name, partition.leader());
            }
        }
    }
}

fn outcome(result: &ResponsePartition) -> String {
    match result.error {
        0 => "stored".to_owned(),
        code => ErrorCode::from(code).to_string(),
    }
}
