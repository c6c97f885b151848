//! Leader hints (KIP-951): a client that contacted the wrong broker finds the leader without a
//! Metadata request.

use std::collections::BTreeMap;

use ottla_core::metadata::{BrokerRegistration, TopicImage};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        FetchResponse, ProduceResponse, ShareFetchResponse, fetch_response as fetch,
        produce_response as produce, share_fetch_response as share,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// The first Produce version with a `current_leader` field.
const PRODUCE_VERSION: i16 = 10;

/// The first Fetch version that returns leader hints to clients.
const FETCH_VERSION: i16 = 16;

/// Collects the endpoints of the leaders that a response names.
struct Hints<'a, I: Io> {
    broker: &'a Broker<I>,
    listener: &'a str,
    nodes: BTreeMap<i32, Node>,
}

struct Node {
    host: Str,
    port: i32,
    rack: Option<Str>,
}

/// Whether the error means that the client's leader or leader epoch is stale.
fn is_stale_leader_error(code: i16) -> bool {
    matches!(
        ErrorCode::from(code),
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    )
}

impl<'a, I: Io> Hints<'a, I> {
    fn new(broker: &'a Broker<I>, context: &'a RequestContext) -> Self {
        Self {
            broker,
            listener: &context.connection.listener,
            nodes: BTreeMap::new(),
        }
    }

    /// Returns a partition's leader (-1 for none) and leader epoch, and records the leader's
    /// endpoint.
    fn leader(&mut self, name: &Str, id: Uuid, partition: i32) -> Option<(i32, i32)> {
        let image = self.broker.metadata.cache.image();
        let topic: Option<&TopicImage> = match id.is_zero() {
            true => image.topic(name),
            false => image.topic_by_id(id),
        };
        let partition = topic?.partition(partition)?;
        let leader = partition.leader().and_then(|id| image.broker(id));
        if let Some(leader) = leader
            && let Some(node) = node(leader, self.listener)
        {
            self.nodes.insert(leader.id, node);
        }
        Some((partition.leader, partition.leader_epoch))
    }
}

/// The endpoint of the active controller.
fn controller<I: Io>(broker: &Broker<I>) -> Option<fetch::NodeEndpoint> {
    let quorum = broker.metadata.raft.quorum()?;
    let node_id = quorum.leader().borrow().id?;
    let (host, port) = quorum.address_of(node_id)?;
    Some(fetch::NodeEndpoint {
        node_id,
        host: Str::from(host),
        port: port.into(),
        ..Default::default()
    })
}

fn node(broker: &BrokerRegistration, listener: &str) -> Option<Node> {
    let endpoint = broker.endpoint(listener)?;
    Some(Node {
        host: endpoint.host.clone(),
        port: endpoint.port.into(),
        rack: broker.rack.clone(),
    })
}

/// Adds the current leader to each partition of a Produce response that this broker does not lead.
pub(super) fn add_to_produce<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    response: &mut ProduceResponse,
) {
    if context.api_version < PRODUCE_VERSION {
        return;
    }
    let mut hints = Hints::new(broker, context);
    for topic in &mut response.responses {
        for partition in &mut topic.partition_responses {
            if is_stale_leader_error(partition.error_code)
                && let Some((leader_id, leader_epoch)) =
                    hints.leader(&topic.name, topic.topic_id, partition.index)
            {
                partition.current_leader = produce::LeaderIdAndEpoch {
                    leader_id,
                    leader_epoch,
                    ..Default::default()
                };
            }
        }
    }
    let nodes = hints.nodes.into_iter();
    let nodes = nodes.map(
        |(node_id, Node { host, port, rack })| produce::NodeEndpoint {
            node_id,
            host,
            port,
            rack,
            ..Default::default()
        },
    );
    response.node_endpoints = nodes.collect();
}

/// Adds the active controller's endpoint to a Fetch response for the metadata log.
pub(super) fn add_to_metadata_fetch<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    response: &mut FetchResponse,
) {
    if context.api_version >= FETCH_VERSION {
        response.node_endpoints = controller(broker).into_iter().collect();
    }
}

/// Adds leader hints to a ShareFetch response.
pub(super) fn add_to_share_fetch<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    response: &mut ShareFetchResponse,
) {
    let mut hints = Hints::new(broker, context);
    for topic in &mut response.responses {
        for data in &mut topic.partitions {
            if is_stale_leader_error(data.error_code)
                || is_stale_leader_error(data.acknowledge_error_code)
            {
                let leader = hints.leader(&Str::new(), topic.topic_id, data.partition_index);
                (
                    data.current_leader.leader_id,
                    data.current_leader.leader_epoch,
                ) = leader.unwrap_or((-1, -1));
            }
        }
    }
    let endpoint = |(node_id, Node { host, port, rack })| share::NodeEndpoint {
        node_id,
        host,
        port,
        rack,
        ..Default::default()
    };
    response.node_endpoints = hints.nodes.into_iter().map(endpoint).collect();
}

/// Adds leader hints to a Fetch response.
pub(super) fn add_to_fetch<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    response: &mut FetchResponse,
) {
    if context.api_version < FETCH_VERSION {
        return;
    }
    let mut hints = Hints::new(broker, context);
    for topic in &mut response.responses {
        for data in &mut topic.partitions {
            if is_stale_leader_error(data.error_code)
                && let Some((leader_id, leader_epoch)) =
                    hints.leader(&topic.topic, topic.topic_id, data.partition_index)
            {
                data.current_leader = fetch::LeaderIdAndEpoch {
                    leader_id,
                    leader_epoch,
                    ..Default::default()
                };
            }
        }
    }
    let nodes = hints.nodes.into_iter();
    let nodes = nodes.map(|(node_id, Node { host, port, rack })| fetch::NodeEndpoint {
        node_id,
        host,
        port,
        rack,
        ..Default::default()
    });
    response.node_endpoints = nodes.collect();
}
