//! Metadata (3): the brokers, the topics and the partition leaders.
//!
//! A request may create a missing topic (`auto.create.topics.enable`). As in Kafka, its response
//! reports the topic as unknown, and the client asks again. A standalone node lists it at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

use ottla_core::{
    controller::{is_internal, validate_topic_name},
    metadata::{BrokerRegistration, MetadataImage, PartitionImage, TopicImage},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        MetadataRequest, MetadataResponse,
        metadata_request::MetadataRequestTopic,
        metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        },
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::{
        partition_lookup::OfflineReplicas,
        topics::{auto_topic_creation, internal_topics::new_topic},
    },
    security::Access,
};

const TOPIC: ResourceType = ResourceType::TOPIC;

/// The first version that can request a topic by id.
const TOPIC_ID_VERSION: i16 = 12;

/// Describes the unfenced brokers and the requested topics for the client's listener.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    let version = context.api_version;
    let requested = match &request.topics {
        // Version 0 has no null list: an empty list means all topics.
        Some(topics) if topics.is_empty() && version == 0 => None,
        topics => topics.as_ref(),
    };
    if let Some(topics) = requested
        && version < TOPIC_ID_VERSION
        && topics
            .iter()
            .any(|t| t.name.is_none() || !t.topic_id.is_zero())
    {
        return invalid_request(&request);
    }
    let (access, mut errors) = (broker.access(context), BTreeMap::new());
    if let Some(topics) = requested
        && request.allow_auto_topic_creation
    {
        let names = topics.iter().filter(|t| t.topic_id.is_zero());
        errors = create_missing(broker, &access, names.filter_map(|t| t.name.as_ref())).await;
    }
    let now = broker.io.now().monotonic;
    let image = broker.metadata.cache.image();
    let is_suspected = |other: &&BrokerRegistration| {
        broker
            .metadata
            .suspected
            .contains(now, other.id, other.epoch)
    };
    let suspected = image.alive_brokers().filter(is_suspected);
    let view = View {
        suspected: suspected.map(|suspected| suspected.id).collect(),
        offline: OfflineReplicas::of(broker),
        image: &image,
        listener: &context.connection.listener,
        version,
        access: &access,
        errors,
    };
    let is_stopping = broker.is_stopping.load(Ordering::Relaxed);
    let mut response = MetadataResponse {
        brokers: view.brokers(is_stopping.then(|| broker.metadata.cache.node_id())),
        cluster_id: Some(broker.metadata.cache.cluster_id().clone()),
        controller_id: broker.metadata.cache.node_id(),
        topics: view.topics(requested),
        ..Default::default()
    };
    if request.include_topic_authorized_operations {
        for topic in response.topics.iter_mut().filter(|t| t.error_code == 0) {
            let name = topic.name.as_deref().unwrap_or_default();
            topic.topic_authorized_operations = access.operations(&image, (TOPIC, name));
        }
    }
    if request.include_cluster_authorized_operations && (8..=10).contains(&version) {
        response.cluster_authorized_operations = access.cluster_operations(&image);
    }
    response
}

/// Creates the missing topics, if the configuration allows it. Returns the errors that the
/// response has for them, whatever the metadata says by then.
async fn create_missing<'a, I: Io>(
    broker: &Arc<Broker<I>>,
    access: &Access<'_>,
    names: impl Iterator<Item = &'a Str>,
) -> BTreeMap<Str, ErrorCode> {
    if !broker
        .metadata
        .cache
        .broker_flag("auto.create.topics.enable")
    {
        return BTreeMap::new();
    }
    let (missing, denied): (BTreeSet<Str>, _) = {
        let image = broker.metadata.cache.image();
        let is_missing = |name: &&Str| {
            image.topic(name).is_none()
                && validate_topic_name(name).is_ok()
                && access.has_in(&image, Operation::DESCRIBE, (TOPIC, name))
        };
        names.filter(is_missing).map(Str::detach).partition(|name| {
            access.has_in(&image, Operation::CREATE, Access::CLUSTER)
                || access.allows_in(&image, Operation::CREATE, (TOPIC, name))
        })
    };
    if !missing.is_empty() {
        let topics = missing.iter().map(|name| new_topic(&broker.metadata, name));
        auto_topic_creation::create(broker, Some(access.context), topics.collect()).await;
    }
    let is_cluster = broker.metadata.raft.quorum().is_some();
    let unknown = missing.into_iter().filter(|_| is_cluster);
    let unknown = unknown.map(|name| (name, ErrorCode::UnknownTopicOrPartition));
    let denied = denied.into_iter().map(|name| (name, TOPIC.denial()));
    unknown.chain(denied).collect()
}

/// The metadata as a client of one listener sees it.
struct View<'a> {
    image: &'a MetadataImage,
    /// Brokers that are suspected dead.
    suspected: Vec<i32>,
    offline: OfflineReplicas,
    listener: &'a str,
    version: i16,
    access: &'a Access<'a>,
    /// The result of [`create_missing`].
    errors: BTreeMap<Str, ErrorCode>,
}

impl View<'_> {
    /// The requested topics, or all that the caller may describe.
    fn topics(&self, requested: Option<&Vec<MetadataRequestTopic>>) -> Vec<MetadataResponseTopic> {
        let Some(topics) = requested else {
            let is_visible = |it: &&TopicImage| {
                self.access
                    .has_in(self.image, Operation::DESCRIBE, (TOPIC, &it.name))
            };
            return self
                .image
                .topics()
                .filter(is_visible)
                .map(|it| self.topic(it))
                .collect();
        };
        // Duplicate topics get one result. An entry with an id is identified by that id alone.
        let mut seen = BTreeSet::new();
        let distinct = topics.iter().filter(|t| {
            let name = t.name.as_deref().filter(|_| t.topic_id.is_zero());
            seen.insert((name, t.topic_id))
        });
        distinct
            .map(|t| self.requested(t.name.as_ref(), t.topic_id))
            .collect()
    }

    /// The unfenced brokers. The last one to stop lists all registered brokers instead, because any
    /// of them may return first. After an empty list, librdkafka may never connect again.
    fn brokers(&self, stopping: Option<i32>) -> Vec<MetadataResponseBroker> {
        let is_last = stopping.is_some_and(|id| self.image.alive_brokers().all(|it| it.id == id));
        let shown = self.image.brokers().filter(|it| is_last || !it.fenced);
        let shown = shown.filter_map(|broker| {
            let endpoint = broker.endpoint(self.listener)?;
            Some(MetadataResponseBroker {
                node_id: broker.id,
                host: endpoint.host.clone(),
                port: endpoint.port.into(),
                rack: broker.rack.clone(),
                ..Default::default()
            })
        });
        shown.collect()
    }

    fn requested(&self, name: Option<&Str>, id: Uuid) -> MetadataResponseTopic {
        let missing = |error: ErrorCode, name: Option<Str>| MetadataResponseTopic {
            error_code: error as i16,
            is_internal: name.as_ref().is_some_and(|name| is_internal(name)),
            name,
            topic_id: id,
            ..Default::default()
        };
        let may_describe = |name| {
            self.access
                .allows_in(self.image, Operation::DESCRIBE, (TOPIC, name))
        };
        if !id.is_zero() {
            return match self.image.topic_by_id(id) {
                Some(topic) if may_describe(&topic.name) => self.topic(topic),
                Some(_) => missing(TOPIC.denial(), None),
                None => missing(ErrorCode::UnknownTopicId, None),
            };
        }
        let Some(name) = name else {
            return missing(ErrorCode::UnknownTopicId, None);
        };
        if !may_describe(name) {
            return missing(TOPIC.denial(), Some(name.clone()));
        }
        if let Some(&error) = self.errors.get(name) {
            return missing(error, Some(name.clone()));
        }
        match self.image.topic(name) {
            Some(topic) => self.topic(topic),
            None => {
                let error = match validate_topic_name(name) {
                    Ok(()) => ErrorCode::UnknownTopicOrPartition,
                    Err(_) => ErrorCode::InvalidTopicException,
                };
                missing(error, Some(name.clone()))
            }
        }
    }

    fn topic(&self, topic: &TopicImage) -> MetadataResponseTopic {
        let partition = |(&index, partition)| self.partition(&topic.name, index, partition);
        MetadataResponseTopic {
            name: Some(topic.name.clone()),
            topic_id: topic.id,
            is_internal: is_internal(&topic.name),
            partitions: topic.partitions.iter().map(partition).collect(),
            ..Default::default()
        }
    }

    fn partition(
        &self,
        topic: &str,
        index: i32,
        partition: &PartitionImage,
    ) -> MetadataResponsePartition {
        let leader = partition
            .leader()
            .and_then(|id| self.image.broker(id))
            .filter(|b| !b.fenced && !self.suspected.contains(&b.id))
            .filter(|b| !self.offline.has(b.id, topic, index));
        let reachable = leader.filter(|b| b.endpoint(self.listener).is_some());
        let error = match (leader, reachable) {
            (None, _) => ErrorCode::LeaderNotAvailable,
            (Some(_), None) if self.version >= 6 => ErrorCode::ListenerNotFound,
            (Some(_), None) => ErrorCode::LeaderNotAvailable,
            (Some(_), Some(_)) => ErrorCode::None,
        };
        let mut response = MetadataResponsePartition {
            error_code: error as i16,
            partition_index: index,
            leader_id: reachable.map_or(-1, |b| b.id),
            leader_epoch: partition.leader_epoch,
            replica_nodes: partition.replicas.to_vec(),
            isr_nodes: partition.isr.to_vec(),
            offline_replicas: self.image.offline_replicas(partition, self.listener),
            ..Default::default()
        };
        // Clients of version 0 expect every replica in the list of brokers.
        if self.version == 0 {
            let is_listed = |id: &i32| {
                let broker = self.image.broker(*id);
                broker.is_some_and(|it| !it.fenced && it.endpoint(self.listener).is_some())
            };
            response.replica_nodes.retain(is_listed);
            response.isr_nodes.retain(is_listed);
            if error == ErrorCode::None && response.replica_nodes.len() < partition.replicas.len() {
                response.error_code = ErrorCode::ReplicaNotAvailable as i16;
            }
        }
        response
    }
}

/// The response to a request that uses fields that its version lacks: `INVALID_REQUEST` for every
/// topic.
fn invalid_request(request: &MetadataRequest) -> MetadataResponse {
    let topics = request.topics.iter().flatten();
    MetadataResponse {
        topics: topics
            .map(|topic| MetadataResponseTopic {
                error_code: ErrorCode::InvalidRequest as i16,
                // The name is not nullable in these versions.
                name: Some(topic.name.clone().unwrap_or_default()),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}
