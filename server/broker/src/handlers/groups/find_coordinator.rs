//! FindCoordinator (10): which broker coordinates a group, a transactional id or a share partition.
//!
//! The first request creates the coordinator's topic. Until there are as many unfenced brokers as
//! its replication factor, clients get `COORDINATOR_NOT_AVAILABLE` and retry.

use std::sync::Arc;

use ottla_core::{
    group::{OFFSETS_TOPIC, partition_for},
    metadata::{BrokerRegistration, MetadataImage},
    share::SHARE_STATE_TOPIC,
    transaction::TRANSACTION_STATE_TOPIC,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        FindCoordinatorRequest, FindCoordinatorResponse, find_coordinator_response::Coordinator,
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::topics::{
        auto_topic_creation,
        internal_topics::{new_topic, replication_key},
    },
    quorum::Quorum,
};

/// The key type of a group id.
const KEY_TYPE_GROUP: i8 = 0;
/// The key type of a transactional id.
const KEY_TYPE_TRANSACTION: i8 = 1;
/// The key type of `group:topicId:partition`, from version 6 on.
const KEY_TYPE_SHARE: i8 = 2;

/// Finds the coordinator of one key, or of several from version 4 on.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let batched = context.api_version >= 4;
    let keys = if batched {
        request.coordinator_keys
    } else {
        vec![request.key]
    };
    let topic = match request.key_type {
        KEY_TYPE_GROUP => Some(OFFSETS_TOPIC),
        KEY_TYPE_TRANSACTION => Some(TRANSACTION_STATE_TOPIC),
        KEY_TYPE_SHARE if context.api_version >= 6 => Some(SHARE_STATE_TOPIC),
        _ => None,
    };
    if let Some(topic) = topic.filter(|_| !keys.is_empty()) {
        ensure_topic(broker, topic).await;
    }
    let find = |key: Str| match topic {
        Some(SHARE_STATE_TOPIC) if !is_share_key(&key) => reject(
            key,
            ErrorCode::InvalidRequest,
            "The key is not group:topicId:partition.",
        ),
        Some(topic) => find(broker, context, (topic, key)),
        None => reject(
            key,
            ErrorCode::InvalidRequest,
            "No coordinator of this type is available.",
        ),
    };
    let mut found: Vec<Coordinator> = keys.into_iter().map(find).collect();
    if batched {
        return FindCoordinatorResponse {
            coordinators: found,
            ..Default::default()
        };
    }
    let one = found.pop().unwrap_or_default();
    FindCoordinatorResponse {
        error_code: one.error_code,
        error_message: one.error_message,
        node_id: one.node_id,
        host: one.host,
        port: one.port,
        ..Default::default()
    }
}

fn is_share_key(key: &str) -> bool {
    let mut parts = key.rsplitn(3, ':');
    parts.next().is_some_and(|it| it.parse::<i32>().is_ok())
        && parts
            .next()
            .is_some_and(|it| it.parse::<ottla_wire::Uuid>().is_ok())
        && parts.next().is_some_and(|it| !it.is_empty())
}

fn find<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    (topic, key): (&str, Str),
) -> Coordinator {
    look_up(broker, context, (topic, &key)).unwrap_or_else(|| {
        reject(
            key,
            ErrorCode::CoordinatorNotAvailable,
            "The coordinator is not available.",
        )
    })
}

/// The leader of the key's partition, with its endpoint on the client's listener.
fn look_up<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    key: (&str, &Str),
) -> Option<Coordinator> {
    let now = broker.io.now().monotonic;
    let is_suspected = |other: &BrokerRegistration| {
        broker
            .metadata
            .suspected
            .contains(now, other.id, other.epoch)
    };
    let image = broker.metadata.cache.image();
    coordinator(&image, &context.connection.listener, key, is_suspected)
}

/// Returns `None` while the leader is suspected dead, because the client would wait for a
/// connection timeout.
fn coordinator(
    image: &MetadataImage,
    listener: &str,
    (topic, key): (&str, &Str),
    is_suspected: impl Fn(&BrokerRegistration) -> bool,
) -> Option<Coordinator> {
    let topic = image.topic(topic)?;
    let leader = topic
        .partition(partition_for(key, topic.partition_count()))?
        .leader()?;
    let leader = image.broker(leader)?;
    if leader.fenced || is_suspected(leader) {
        return None;
    }
    let endpoint = leader.endpoint(listener)?;
    Some(Coordinator {
        key: key.clone(),
        node_id: leader.id,
        host: endpoint.host.clone(),
        port: i32::from(endpoint.port),
        ..Default::default()
    })
}

/// Creates a coordinator's topic if it is missing. If that takes long, the client retries.
pub(crate) async fn ensure_topic<I: Io>(broker: &Arc<Broker<I>>, name: &'static str) {
    let exists = broker.metadata.cache.image().topic(name).is_some();
    if exists {
        return;
    }
    let mut topic = new_topic(&broker.metadata, &Str::from_static(name));
    // The default of 3 is lowered for a cluster that may never grow. A configured value is not, and
    // neither is the default where other nodes vote: their brokers may still be starting.
    let key = replication_key(name).unwrap_or_default();
    let is_default = broker.metadata.cache.configured_number(key).is_none();
    let voters = broker.metadata.raft.quorum().map(Quorum::voters);
    let voters = voters.unwrap_or_default().keys();
    let is_alone = voters
        .iter()
        .all(|voter| voter.id == broker.metadata.cache.node_id());
    if is_default && is_alone {
        // A broker that is down counts, or the topic would keep too few replicas.
        let brokers = broker.metadata.cache.image().brokers().count();
        let replicas = i16::try_from(brokers).unwrap_or(i16::MAX).max(1);
        topic.replication_factor = topic.replication_factor.min(replicas);
    }
    auto_topic_creation::create(broker, None, vec![topic]).await;
}

fn reject(key: Str, error: ErrorCode, message: &'static str) -> Coordinator {
    Coordinator {
        key,
        node_id: -1,
        host: Str::new(),
        port: -1,
        error_code: error as i16,
        error_message: Some(Str::from_static(message)),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::metadata::MetadataDelta;
    use ottla_wire::{
        Uuid,
        metadata::{
            MetadataRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
            register_broker_record::BrokerEndpoint,
        },
    };

    use super::*;

    #[test]
    fn suspected_or_fenced_coordinator_is_not_returned() {
        let topic_id = Uuid::from_parts(1, 1);
        let topic = TopicRecord {
            name: OFFSETS_TOPIC.into(),
            topic_id,
            ..Default::default()
        };
        let partition = PartitionRecord {
            partition_id: 0,
            topic_id,
            replicas: [2].into(),
            isr: [2].into(),
            leader: 2,
            ..Default::default()
        };
        let registered = |fenced| RegisterBrokerRecord {
            broker_id: 2,
            fenced,
            end_points: vec![BrokerEndpoint {
                name: "CLIENTS".into(),
                host: "two".into(),
                port: 9092,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut image = MetadataImage::default();
        let mut named = |record: MetadataRecord| {
            let mut ignored = MetadataDelta::default();
            image.replay(&record, &mut ignored).unwrap();
            [false, true].map(|is_suspected| {
                let found = coordinator(&image, "CLIENTS", (OFFSETS_TOPIC, &"g".into()), |_| {
                    is_suspected
                });
                found.map(|found| found.node_id)
            })
        };
        named(topic.into());
        named(partition.into());
        assert_eq!(named(registered(false).into()), [Some(2), None]);
        assert_eq!(named(registered(true).into()), [None, None]);
    }
}
