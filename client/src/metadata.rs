//! The client's view of the cluster: brokers, topics and partition leaders.
//!
//! A snapshot is immutable; a refresh creates a new one. A leader with an older epoch never
//! replaces the cached leader (KIP-320), unless a changed topic ID shows that the topic was
//! recreated (KIP-516). Brokers before Apache Kafka 2.8 report no IDs, so with them the latest
//! response wins.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::time::Instant;
use ottla_wire::{ErrorCode, Str, Uuid, messages::MetadataResponse};

/// A broker's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The broker's `node.id`.
    pub id: i32,
    /// The advertised host.
    pub host: Str,
    /// The advertised port.
    pub port: u16,
    /// The broker's `broker.rack`, if set.
    pub rack: Option<Str>,
}

/// A topic as of the last metadata refresh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic name, unique in the cluster.
    pub name: Str,
    /// The topic ID; zero if the broker does not report it.
    pub id: Uuid,
    /// Whether this is an internal topic, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The partitions, in index order without gaps.
    pub partitions: Vec<Partition>,
}

/// A partition as of the last metadata refresh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The partition number, from 0.
    pub index: i32,
    /// The leader's broker ID; `None` if there is no leader.
    pub leader: Option<i32>,
    /// The leader epoch; -1 if the broker does not report it.
    pub leader_epoch: i32,
    /// The broker IDs of all replicas, preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The offline replicas.
    pub offline: Vec<i32>,
}

/// A snapshot of the client's cached cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Incremented by each refresh; 0 before the first.
    pub version: u64,
    /// The monotonic time of the last refresh.
    pub refreshed_at: Instant,
    /// The cluster ID, if the broker reported it.
    pub cluster_id: Option<Str>,
    /// The broker that accepts controller requests, if known.
    pub controller: Option<i32>,
    /// The brokers, by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// The requested topics that exist, by name.
    pub topics: BTreeMap<Str, Topic>,
    /// The error code of each requested topic that failed.
    pub topic_errors: BTreeMap<Str, ErrorCode>,
}

impl Metadata {
    /// Returns a partition's leader ID and leader epoch; `None` if no leader is known.
    #[must_use]
    pub fn leader(&self, topic: &str, partition: i32) -> Option<(i32, i32)> {
        let partition = self.partition(topic, partition)?;
        Some((partition.leader?, partition.leader_epoch))
    }

    /// Looks up a partition; `None` if it is not in this snapshot.
    #[must_use]
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&Partition> {
        self.topics
            .get(topic)?
            .partitions
            .get(usize::try_from(partition).ok()?)
    }

    /// A topic's id; zero if it is not known.
    #[must_use]
    pub fn topic_id(&self, topic: &str) -> Uuid {
        self.topics.get(topic).map_or(Uuid::ZERO, |t| t.id)
    }

    /// A topic's name by its id.
    #[must_use]
    pub fn topic_name(&self, id: Uuid) -> Option<&Str> {
        self.topics.values().find(|t| t.id == id).map(|t| &t.name)
    }

    /// Returns the snapshot after a refresh. Topics absent from the response are dropped: they were
    /// deleted or are not in use.
    pub(crate) fn refreshed(&self, response: &MetadataResponse, now: Instant) -> Self {
        let mut next = Self {
            version: self.version + 1,
            refreshed_at: now,
            cluster_id: response.cluster_id.as_ref().map(Str::detach),
            controller: Some(response.controller_id).filter(|id| *id >= 0),
            brokers: BTreeMap::new(),
            topics: BTreeMap::new(),
            topic_errors: BTreeMap::new(),
        };
        for broker in &response.brokers {
            let Ok(port) = u16::try_from(broker.port) else {
                continue;
            };
            next.brokers.insert(
                broker.node_id,
                Broker {
                    id: broker.node_id,
                    host: broker.host.detach(),
                    port,
                    rack: broker.rack.as_ref().map(Str::detach),
                },
            );
        }
        for topic in &response.topics {
            let Some(name) = topic.name.as_ref().map(Str::detach) else {
                continue;
            };
            let error = ErrorCode::from(topic.error_code);
            if error != ErrorCode::None && error != ErrorCode::LeaderNotAvailable {
                // Keep the cached entry on a transient error, but not for a deleted topic.
                if matches!(error, ErrorCode::UnknownServerError)
                    && let Some(cached) = self.topics.get(&name)
                {
                    next.topics.insert(name.clone(), cached.clone());
                }
                next.topic_errors.insert(name, error);
                continue;
            }
            // Without an ID, a recreated topic is indistinguishable from stale metadata, so accept
            // the response. A stale leader returns an error and triggers a refresh, whereas the
            // leader of a deleted topic would be retried forever.
            let is_same = |cached: &&Topic| cached.id == topic.topic_id && !cached.id.is_zero();
            let cached = self.topics.get(&name).filter(is_same);
            let mut partitions: Vec<Partition> = topic
                .partitions
                .iter()
                .map(|p| Partition {
                    index: p.partition_index,
                    leader: Some(p.leader_id).filter(|id| *id >= 0),
                    leader_epoch: p.leader_epoch,
                    replicas: p.replica_nodes.clone(),
                    isr: p.isr_nodes.clone(),
                    offline: p.offline_replicas.clone(),
                })
                .collect();
            partitions.sort_by_key(|p| p.index);
            // Partitions are looked up by position, so drop everything after a gap.
            let contiguous = partitions
                .iter()
                .enumerate()
                .take_while(|(i, p)| *i as i32 == p.index);
            let contiguous = contiguous.count();
            partitions.truncate(contiguous);
            if let Some(cached) = cached {
                for (new, old) in partitions.iter_mut().zip(&cached.partitions) {
                    if new.leader_epoch >= 0 && new.leader_epoch < old.leader_epoch {
                        *new = old.clone();
                    }
                }
            }
            let (id, is_internal) = (topic.topic_id, topic.is_internal);
            next.topics.insert(
                name.clone(),
                Topic {
                    name,
                    id,
                    is_internal,
                    partitions,
                },
            );
        }
        next
    }

    /// Applies a leader hint (KIP-951) and returns whether it was newer. Existing snapshots are
    /// unchanged. Copy-on-write makes one copy, however many partitions change leader.
    pub(crate) fn update_leader(
        self: &mut Arc<Self>,
        topic: &str,
        partition: i32,
        leader: i32,
        epoch: i32,
    ) -> bool {
        let cached = self.partition(topic, partition);
        let is_older = cached.is_some_and(|cached| cached.leader_epoch < epoch);
        if leader < 0 || !is_older || !self.brokers.contains_key(&leader) {
            return false;
        }
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        let cached = Arc::make_mut(self).topics.get_mut(topic);
        let cached = cached.and_then(|topic| topic.partitions.get_mut(index));
        if let Some(cached) = cached {
            cached.leader = Some(leader);
            cached.leader_epoch = epoch;
        }
        true
    }

    /// Updates a broker's address. Returns `false` if the broker is unknown.
    pub(crate) fn update_address(self: &mut Arc<Self>, node: i32, host: &Str, port: u16) -> bool {
        let Some(cached) = self.brokers.get(&node) else {
            return false;
        };
        let has_moved = (&cached.host, cached.port) != (host, port);
        if has_moved && let Some(cached) = Arc::make_mut(self).brokers.get_mut(&node) {
            (cached.host, cached.port) = (host.detach(), port);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    fn response(topic_id: u64, leader: i32, epoch: i32, error: ErrorCode) -> MetadataResponse {
        MetadataResponse {
            brokers: [1, 2]
                .map(|id| MetadataResponseBroker {
                    node_id: id,
                    host: "h".into(),
                    port: 9092,
                    ..Default::default()
                })
                .to_vec(),
            topics: vec![MetadataResponseTopic {
                error_code: error.code(),
                name: Some("t".into()),
                topic_id: Uuid::from_parts(0, topic_id),
                partitions: vec![MetadataResponsePartition {
                    leader_id: leader,
                    leader_epoch: epoch,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn older_leader_epoch_is_ignored_unless_the_topic_id_changed() {
        let none = ErrorCode::None;
        let first = Metadata::default().refreshed(&response(9, 1, 5, none), Instant(1));
        assert_eq!(first.leader("t", 0), Some((1, 5)));
        let stale = first.refreshed(&response(9, 2, 4, none), Instant(2));
        assert_eq!(stale.leader("t", 0), Some((1, 5)));
        let newer = first.refreshed(&response(9, 2, 6, none), Instant(2));
        assert_eq!(newer.leader("t", 0), Some((2, 6)));
        let other = first.refreshed(&response(10, 2, 0, none), Instant(2));
        assert_eq!(other.leader("t", 0), Some((2, 0)));
        assert_eq!(first.leader("t", 1), None);
    }

    #[test]
    fn recreated_topic_gets_new_leaders_when_the_broker_reports_no_topic_ids() {
        let none = ErrorCode::None;
        let first = Metadata::default().refreshed(&response(0, 1, 5, none), Instant(1));
        let recreated = first.refreshed(&response(0, 2, 0, none), Instant(2));
        assert_eq!(recreated.leader("t", 0), Some((2, 0)));
    }

    #[test]
    fn deleted_topic_is_dropped_and_its_error_recorded() {
        let first = Metadata::default().refreshed(&response(9, 1, 5, ErrorCode::None), Instant(1));
        let gone = first.refreshed(
            &response(0, 0, 0, ErrorCode::UnknownTopicOrPartition),
            Instant(2),
        );
        assert_eq!(gone.leader("t", 0), None);
        assert_eq!(
            gone.topic_errors.get("t"),
            Some(&ErrorCode::UnknownTopicOrPartition)
        );
        let back = gone.refreshed(&response(9, 1, 5, ErrorCode::None), Instant(3));
        assert!(back.topic_errors.is_empty());
    }

    #[test]
    fn topic_survives_a_transient_error_but_is_dropped_when_omitted() {
        let initial = response(9, 1, 5, ErrorCode::None);
        let first = Metadata::default().refreshed(&initial, Instant(1));
        let transient_error = response(0, 0, 0, ErrorCode::UnknownServerError);
        let same = first.refreshed(&transient_error, Instant(2));
        assert_eq!(same.leader("t", 0), Some((1, 5)));
        let gone = same.refreshed(&MetadataResponse::default(), Instant(3));
        assert_eq!(gone.leader("t", 0), None);
        assert!(gone.topic_errors.is_empty());
    }

    #[test]
    fn leader_hint_is_applied_only_if_newer() {
        let first = Metadata::default().refreshed(&response(9, 1, 5, ErrorCode::None), Instant(1));
        let mut cached = Arc::new(first);
        assert!(!cached.update_leader("t", 0, 2, 5));
        assert!(!cached.update_leader("t", 0, 7, 6));
        assert!(cached.update_leader("t", 0, 2, 6));
        assert_eq!(cached.leader("t", 0), Some((2, 6)));
    }

    #[test]
    fn shared_snapshot_is_copied_once_for_many_leader_hints() {
        let first = Metadata::default().refreshed(&response(9, 1, 5, ErrorCode::None), Instant(1));
        let mut cached = Arc::new(first);
        let held = Arc::clone(&cached);
        assert!(cached.update_leader("t", 0, 2, 6));
        assert_eq!(held.leader("t", 0), Some((1, 5)));
        let copy = Arc::as_ptr(&cached);
        assert!(cached.update_leader("t", 0, 1, 7));
        assert_eq!(Arc::as_ptr(&cached), copy);
    }
}
