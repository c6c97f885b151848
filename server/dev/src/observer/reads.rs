//! Follows what each group has fetched, and finds repeated deliveries and early commits.
//!
//! A Fetch request does not name a group. A connection reads a partition for the group whose
//! committed offset its client has looked up, or whose records that client fetched before.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use ottla_client::TopicPartition;
use ottla_wire::Str;

use super::{ConnectionId, ENTRIES_MAX, bounded_entry};
use crate::message::Request;

/// Clients with one id rarely start to read a partition for more groups at once.
const LOOKUPS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Reads {
    cursors: BTreeMap<(ConnectionId, TopicPartition), Cursor>,
    partitions: BTreeMap<TopicPartition, Readers>,
    pub(crate) redeliveries: Vec<Redelivery>,
    pub(crate) early_commits: Vec<EarlyCommit>,
    pub(crate) delivered: u64,
}

/// Offsets that the brokers sent to a group more than once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Redelivery {
    pub(crate) at: Duration,
    pub(crate) group: Str,
    pub(crate) partition: TopicPartition,
    pub(crate) offsets: Range<i64>,
}

/// A commit that skips records which the group has never fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EarlyCommit {
    pub(crate) at: Duration,
    pub(crate) group: Str,
    pub(crate) partition: TopicPartition,
    /// From the end of the fetched records to the committed offset.
    pub(crate) skipped: Range<i64>,
}

/// A connection's position in a partition.
#[derive(Default)]
struct Cursor {
    client: Str,
    group: Option<Str>,
    /// From the last fetch offset to the end of the records that were returned for it.
    fetched: Range<i64>,
}

#[derive(Default)]
struct Readers {
    groups: BTreeMap<Str, Group>,
    clients: BTreeMap<Str, Client>,
}

#[derive(Default)]
struct Group {
    /// From the first to the last offset that the group has received.
    delivered: Option<Range<i64>>,
    /// The client id of the last reader, and the offset that it would fetch next.
    next: Option<(Str, i64)>,
    committed: i64,
}

#[derive(Default)]
struct Client {
    /// The committed offsets that it has looked up and not fetched yet, with their groups.
    lookups: Vec<(Str, i64)>,
    /// The highest fetch offset or end of fetched records.
    reached: Option<i64>,
    /// The highest offset that ListOffsets has returned.
    listed: i64,
}

impl Readers {
    /// The group for which a client starts to fetch at `offset`, if that is known.
    fn attribute(&mut self, client: &Str, offset: i64) -> Option<Str> {
        let lookups = &mut bounded_entry(&mut self.clients, client.clone()).lookups;
        let exact = lookups.iter().rposition(|it| it.1 == offset);
        // Without a committed offset, `auto.offset.reset` decides where the group starts.
        if let Some(index) = exact.or_else(|| lookups.iter().rposition(|it| it.1 < 0)) {
            return Some(lookups.remove(index).0);
        }
        let is_continued = |group: &Group| {
            let last = group.next.as_ref().filter(|it| it.0 == *client);
            let delivered = group.delivered.clone().unwrap_or_default();
            // A client that starts at the first offset is more likely another reader.
            let is_within = delivered.start < offset && offset <= delivered.end;
            last.is_some_and(|it| it.1 == offset || is_within)
        };
        let continued = self.groups.iter().find(|(_, it)| is_continued(it));
        continued.map(|(group, _)| group.clone())
    }

    fn advance(&mut self, cursor: &Cursor) {
        let client = bounded_entry(&mut self.clients, cursor.client.clone());
        client.reached = client.reached.max(Some(cursor.fetched.end));
        if let Some(group) = &cursor.group {
            let next = (cursor.client.clone(), cursor.fetched.end);
            bounded_entry(&mut self.groups, group.clone()).next = Some(next);
        }
    }

    /// How far a commit may go. Where clients cannot be distinguished, the furthest one counts.
    fn reached(&self, request: &Request, group: &Str) -> i64 {
        let (group, client) = (self.groups.get(group), self.clients.get(&request.client_id));
        let by_group = group.and_then(|it| {
            let delivered = it.delivered.as_ref().map(|it| it.end);
            let reader = it.next.as_ref().and_then(|it| self.clients.get(&it.0));
            delivered.max(reader.and_then(|it| it.reached))
        });
        let of_client = |it: &Client| it.reached.unwrap_or(it.listed);
        // A transaction's offsets come from the producer, which has another client id.
        let by_client = match (&request.transactional_id, by_group) {
            (Some(_), None) => self.clients.values().map(of_client).max(),
            _ => client.map(of_client),
        };
        let reached = by_group.max(by_client).unwrap_or(0);
        reached.max(group.map_or(0, |it| it.committed))
    }
}

impl Reads {
    fn readers(&mut self, partition: &TopicPartition) -> &mut Readers {
        bounded_entry(&mut self.partitions, partition.clone())
    }

    pub(super) fn on_committed_offset(
        &mut self,
        client: &Str,
        group: &Str,
        partition: &TopicPartition,
        offset: i64,
    ) {
        let clients = &mut self.readers(partition).clients;
        let lookups = &mut bounded_entry(clients, client.clone()).lookups;
        lookups.retain(|it| it.0 != *group);
        lookups.push((group.clone(), offset));
        lookups.drain(..lookups.len().saturating_sub(LOOKUPS_MAX));
    }

    pub(super) fn on_listed(&mut self, client: &Str, partition: &TopicPartition, offset: i64) {
        let client = bounded_entry(&mut self.readers(partition).clients, client.clone());
        client.listed = client.listed.max(offset);
    }

    pub(super) fn on_fetch(
        &mut self,
        connection: ConnectionId,
        client: &Str,
        partition: &TopicPartition,
        offset: i64,
    ) {
        let key = (connection, partition.clone());
        let previous = self.cursors.remove(&key);
        let readers = self.readers(partition);
        let group = match previous {
            Some(it) if offset == it.fetched.end && it.group.is_some() => it.group,
            Some(it) if offset == it.fetched.end => None,
            Some(it) => readers.attribute(client, offset).or(it.group),
            None => readers.attribute(client, offset),
        };
        // A member that keeps its position after a rebalance does not start again.
        let lookups = &mut bounded_entry(&mut readers.clients, client.clone()).lookups;
        lookups.retain(|it| Some(&it.0) != group.as_ref() || it.1 > offset);
        let cursor = Cursor {
            client: client.clone(),
            group,
            fetched: offset..offset,
        };
        readers.advance(&cursor);
        *bounded_entry(&mut self.cursors, key) = cursor;
    }

    /// Reports a response with records up to `end`. Returns the offset of the first of them.
    pub(super) fn on_records(
        &mut self,
        at: Duration,
        connection: ConnectionId,
        partition: &TopicPartition,
        end: i64,
    ) -> Option<i64> {
        let cursor = self.cursors.get_mut(&(connection, partition.clone()))?;
        let start = Some(cursor.fetched.start).filter(|start| *start < end)?;
        cursor.fetched.end = end;
        self.delivered += end.abs_diff(start);
        let readers = bounded_entry(&mut self.partitions, partition.clone());
        readers.advance(cursor);
        let Some(group) = cursor.group.clone() else {
            return Some(start);
        };
        let delivered = &mut bounded_entry(&mut readers.groups, group.clone()).delivered;
        let before = delivered.take().unwrap_or(start..start);
        *delivered = Some(before.start.min(start)..before.end.max(end));
        let offsets = before.start.max(start)..before.end.min(end);
        if !offsets.is_empty() {
            self.add_redelivery(Redelivery {
                at,
                group,
                partition: partition.clone(),
                offsets,
            });
        }
        Some(start)
    }

    fn add_redelivery(&mut self, new: Redelivery) {
        let is_full = self.redeliveries.len() >= ENTRIES_MAX;
        let mut earlier = self.redeliveries.iter_mut();
        match earlier.rfind(|it| it.group == new.group && it.partition == new.partition) {
            Some(last) if last.offsets.end == new.offsets.start => {
                last.offsets.end = new.offsets.end
            }
            _ if is_full => {}
            _ => self.redeliveries.push(new),
        }
    }

    /// Reports an offset that the coordinator has stored.
    pub(super) fn on_commit(
        &mut self,
        at: Duration,
        request: &Request,
        group: &Str,
        (partition, offset): (&TopicPartition, i64),
    ) {
        let readers = self.readers(partition);
        let skipped = readers.reached(request, group)..offset;
        bounded_entry(&mut readers.groups, group.clone()).committed = offset;
        if !skipped.is_empty() && self.early_commits.len() < ENTRIES_MAX {
            self.early_commits.push(EarlyCommit {
                at,
                group: group.clone(),
                partition: partition.clone(),
                skipped,
            });
        }
    }

    pub(super) fn on_close(&mut self, connection: ConnectionId) {
        let first = |connection| (connection, TopicPartition::new("", i32::MIN));
        let own = first(connection)..first(connection + 1);
        self.cursors.extract_if(own, |_, _| true).for_each(drop);
    }

    /// Forgets the offsets of a topic that has been created again.
    pub(super) fn forget(&mut self, topic: &Str) {
        self.partitions.retain(|it, _| it.topic != *topic);
    }
}
