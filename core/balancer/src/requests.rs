//! Turns a decision into ordinary requests to the controller.
//!
//! The notes and the throttle (KIP-73) go first, so that no replica moves without them. The lists
//! of throttled replicas have the markers of `ottla cluster rebalance`, which keep the operator's
//! entries apart. A rate that the balancer has not set itself stays in effect.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString as _},
    vec::Vec,
};

use ottla_core::{
    config::Entries,
    controller::Request,
    metadata::{ConfigResource, MetadataImage},
    rebalance::throttle::{ClusterRate, Configs, ReplicaList, SIDES, rate_key},
};
use ottla_wire::{
    Str,
    messages::{
        AlterPartitionReassignmentsRequest, ElectLeadersRequest, IncrementalAlterConfigsRequest,
        alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
        elect_leaders_request::TopicPartitions,
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    },
};

use crate::{Decision, Move, Notes};

/// With a side appended, the key of the rate that the balancer has set there.
pub const OWN_RATE: &str = "ottla.rebalance.auto.rate.";

const SET: i8 = 0;
const DELETE: i8 = 1;
const PREFERRED_ELECTION: i8 = 0;

/// Builds a request from the image that the previous request has left.
type Stage = fn(&Decision, &MetadataImage) -> Option<Request>;

impl Decision {
    /// The requests, in the order in which the controller must get them.
    pub const STAGES: [Stage; 3] = [Self::configs, Self::reassignments, Self::elections];

    fn configs(&self, image: &MetadataImage) -> Option<Request> {
        let cluster = ConfigResource::broker_default();
        let mut changes = rate_changes(image.configs(&cluster), self.rate);
        let (before, after) = (self.before.keys(), self.notes.keys());
        changes.extend(before.difference(&after).map(|it| (it.clone(), None)));
        let added = after.difference(&before);
        changes.extend(added.map(|it| (it.clone(), Some("true".into()))));
        let all = self.before.moves.iter().chain(&self.notes.moves);
        let topics = by_topic(all.filter(|it| it.copies()));
        let topics = topics.into_iter().map(|(name, moves)| {
            let changes = self.list_changes(image, name, &moves);
            (ConfigResource::topic(name.clone()), changes)
        });
        let resources = [(cluster, changes)].into_iter().chain(topics);
        let resources = resources.filter_map(|(it, changes)| alteration(image, it, changes));
        let request = IncrementalAlterConfigsRequest {
            resources: resources.collect(),
            ..Default::default()
        };
        (!request.resources.is_empty()).then_some(Request::IncrementalAlterConfigs(request))
    }

    /// A topic's lists, with entries for those of its `moves` that stay noted.
    fn list_changes(&self, image: &MetadataImage, topic: &str, moves: &[&Move]) -> Configs {
        let change = |side: &str| {
            let mut list = read_list(image, topic, side);
            let is_moved = |index: i32| moves.iter().any(|it| it.partition == index);
            list.own.retain(|(index, _)| !is_moved(*index));
            for one in moves.iter().filter(|it| self.notes.moves.contains(**it)) {
                // Any replica may become the leader during the move.
                let partition = image.partition(topic, one.partition);
                let sources = partition.filter(|_| side == "leader");
                let sources = sources.into_iter().flat_map(|it| &it.replicas).copied();
                let brokers = sources.chain([one.to]);
                list.own.extend(brokers.map(|id| (one.partition, id)));
            }
            list.own = BTreeSet::from_iter(list.own).into_iter().collect();
            (list_key(side), list.value())
        };
        SIDES.into_iter().map(change).collect()
    }

    fn reassignments(&self, image: &MetadataImage) -> Option<Request> {
        let stored = Notes::of(image).moves;
        let is_prepared = |one: &&Move| {
            let is_listed = |side| read_list(image, &one.topic, side).covers(one.partition);
            stored.contains(*one) && (!one.copies() || SIDES.into_iter().all(is_listed))
        };
        let partition = |one: &Move| {
            let replicas = &image.partition(&one.topic, one.partition)?.replicas;
            Some(ReassignablePartition {
                partition_index: one.partition,
                replicas: (!self.cancellations.contains(one)).then(|| one.target(replicas)),
                ..Default::default()
            })
        };
        let moves = self.starts.iter().filter(is_prepared);
        let topics = by_topic(moves.chain(&self.cancellations)).into_iter();
        let topics = topics.map(|(name, moves)| ReassignableTopic {
            name: name.clone(),
            partitions: moves.into_iter().filter_map(partition).collect(),
            ..Default::default()
        });
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change: false,
            topics: topics.collect(),
            ..Default::default()
        };
        (!request.topics.is_empty()).then_some(Request::AlterReassignments(request))
    }

    fn elections(&self, _image: &MetadataImage) -> Option<Request> {
        let topics = by_topic(self.starts.iter().filter(|it| !it.copies())).into_iter();
        let topics = Vec::from_iter(topics.map(|(name, moves)| TopicPartitions {
            topic: name.clone(),
            partitions: moves.iter().map(|it| it.partition).collect(),
            ..Default::default()
        }));
        (!topics.is_empty()).then(|| {
            Request::ElectLeaders(ElectLeadersRequest {
                election_type: PREFERRED_ELECTION,
                topic_partitions: Some(topics),
                ..Default::default()
            })
        })
    }
}

fn by_topic<'a>(moves: impl Iterator<Item = &'a Move>) -> BTreeMap<&'a Str, Vec<&'a Move>> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in moves {
        topics.entry(&one.topic).or_default().push(one);
    }
    topics
}

fn list_key(side: &str) -> String {
    format!("{side}.replication.throttled.replicas")
}

fn read_list(image: &MetadataImage, topic: &str, side: &str) -> ReplicaList {
    let value = image.topic_configs(topic).get(&list_key(side));
    ReplicaList::parse(value.map_or("", String::as_str))
}

/// Sets or removes the balancer's rate on each side that has no other.
fn rate_changes(stored: &Entries, rate: Option<u64>) -> Configs {
    let configs = stored
        .iter()
        .map(|(key, it)| (key.clone(), Some(it.clone())));
    let configs = Configs::from_iter(configs);
    // `ottla cluster rebalance` will restore the rate that it has replaced.
    let is_replaced = |side| ClusterRate::read(side, &configs).is_replaced();
    if SIDES.into_iter().any(is_replaced) {
        return Configs::new();
    }
    let mut changes = Configs::new();
    for side in SIDES {
        let (key, own) = (rate_key(side), format!("{OWN_RATE}{side}"));
        let is_free = stored
            .get(&key)
            .is_none_or(|it| Some(it) == stored.get(&own));
        let rate = rate.filter(|_| is_free).map(|it| it.to_string());
        changes.extend(is_free.then(|| (key, rate.clone())));
        changes.insert(own, rate);
    }
    changes
}

/// The `changes` that differ from what is stored, if there are any.
fn alteration(
    image: &MetadataImage,
    resource: ConfigResource,
    mut changes: Configs,
) -> Option<AlterConfigsResource> {
    changes.retain(|key, value| image.config(&resource, key) != value.as_deref());
    let config = |(key, value): (String, Option<String>)| AlterableConfig {
        name: key.into(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(Str::from),
        ..Default::default()
    };
    (!changes.is_empty()).then(|| AlterConfigsResource {
        resource_type: resource.kind as i8,
        resource_name: resource.name,
        configs: changes.into_iter().map(config).collect(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: &str = "leader.replication.throttled.rate";
    const FOLLOWER: &str = "follower.replication.throttled.rate";

    fn apply(stored: &mut Entries, changes: Configs) {
        for (key, value) in changes {
            match value {
                Some(value) => stored.insert(key, value),
                None => stored.remove(&key),
            };
        }
    }

    fn set(stored: &mut Entries, rate: Option<u64>) {
        apply(stored, rate_changes(&stored.clone(), rate));
    }

    #[test]
    fn own_rate_is_raised_and_removed_and_the_operators_stays() {
        let operators = Entries::from([(LEADER.into(), "100".into())]);
        let mut stored = operators.clone();
        for rate in [100, 100, 200] {
            set(&mut stored, Some(rate));
            assert_eq!(stored[LEADER], "100");
            assert_eq!(stored[FOLLOWER], rate.to_string());
        }
        set(&mut stored, None);
        assert_eq!(stored, operators);
    }

    #[test]
    fn rate_that_the_operator_sets_during_a_move_stays() {
        let mut stored = Entries::new();
        set(&mut stored, Some(100));
        stored.insert(FOLLOWER.into(), "7".into());
        set(&mut stored, Some(100));
        set(&mut stored, None);
        assert_eq!(stored, [(FOLLOWER.into(), "7".into())].into());
    }

    #[test]
    fn own_rate_is_removed_after_a_manual_rebalance_has_restored_it() {
        let rebalance = |stored: &mut Entries, rate| {
            let configs = stored.clone().into_iter().map(|(key, it)| (key, Some(it)));
            let configs = Configs::from_iter(configs);
            for side in SIDES {
                apply(stored, ClusterRate::read(side, &configs).change(rate));
            }
        };
        let mut stored = Entries::new();
        set(&mut stored, Some(100));
        rebalance(&mut stored, Some(5));
        set(&mut stored, None);
        assert_eq!(stored[LEADER], "5");
        rebalance(&mut stored, None);
        set(&mut stored, None);
        assert_eq!(stored, Entries::new());
    }
}
