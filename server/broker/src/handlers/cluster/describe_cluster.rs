//! DescribeCluster (60): the cluster's id and its brokers (KIP-700, KIP-1073).

use std::{collections::BTreeMap, sync::Arc};

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        DescribeClusterRequest, DescribeClusterResponse,
        describe_cluster_response::DescribeClusterBroker,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// `EndpointType` values. Controllers have their own listener.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Describes the brokers, or on a controller listener the controllers (KIP-919).
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let listener_type = match context.connection.is_for_controllers {
        true => CONTROLLERS,
        false => BROKERS,
    };
    let (code, message) = match request.endpoint_type {
        BROKERS if listener_type == BROKERS => return describe(broker, context, &request),
        CONTROLLERS if listener_type == CONTROLLERS => return controllers(broker, context),
        requested @ (BROKERS | CONTROLLERS) => (
            ErrorCode::MismatchedEndpointType,
            format!(
                "The request was sent to an endpoint of type {}, but we wanted an endpoint of type {}",
                name(listener_type),
                name(requested)
            ),
        ),
        other => (
            ErrorCode::UnsupportedEndpointType,
            format!("Unsupported endpoint type {other}"),
        ),
    };
    let code = if context.api_version == 0 {
        ErrorCode::InvalidRequest
    } else {
        code
    };
    DescribeClusterResponse {
        error_code: code as i16,
        error_message: Some(Str::from(message)),
        ..Default::default()
    }
}

fn name(endpoint_type: i8) -> &'static str {
    match endpoint_type {
        CONTROLLERS => "CONTROLLER",
        _ => "BROKER",
    }
}

/// Describes the quorum leader, the voters, and the registered controllers that are not voters.
fn controllers<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
) -> DescribeClusterResponse {
    let node = |id: i32, host: &str, port: u16| DescribeClusterBroker {
        broker_id: id,
        host: Str::from(host),
        port: port.into(),
        ..Default::default()
    };
    let (metadata, me) = (&broker.metadata, broker.metadata.cache.node_id());
    let (leader, voters) = match metadata.raft.quorum() {
        Some(quorum) => {
            let voters = quorum.voters();
            let voters = voters.iter().map(|one| (one.key.id, one.endpoint.clone()));
            (quorum.leader().borrow().id, voters.collect())
        }
        None => (
            Some(me),
            vec![(me, metadata.cache.settings().controller.clone())],
        ),
    };
    let mut nodes: BTreeMap<i32, DescribeClusterBroker> = voters
        .iter()
        .map(|(id, endpoint)| (*id, node(*id, &endpoint.host, endpoint.port)))
        .collect();
    for registered in metadata.cache.image().controllers() {
        let mut endpoints = registered.end_points.iter();
        let endpoint = endpoints.find(|one| *one.name == *context.connection.listener);
        if let Some(endpoint) = endpoint {
            let id = registered.controller_id;
            let node = || node(id, &endpoint.host, endpoint.port);
            nodes.entry(id).or_insert_with(node);
        }
    }
    DescribeClusterResponse {
        endpoint_type: CONTROLLERS,
        cluster_id: metadata.cache.cluster_id().clone(),
        controller_id: leader.unwrap_or(-1),
        brokers: nodes.into_values().collect(),
        ..Default::default()
    }
}

fn describe<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let image = broker.metadata.cache.image();
    let shown = image
        .brokers()
        .filter(|b| !b.fenced || request.include_fenced_brokers);
    let brokers = shown.filter_map(|registered| {
        let endpoint = registered.endpoint(&context.connection.listener)?;
        Some(DescribeClusterBroker {
            broker_id: registered.id,
            host: endpoint.host.clone(),
            port: endpoint.port.into(),
            rack: registered.rack.clone(),
            is_fenced: registered.fenced && context.api_version >= 2,
            ..Default::default()
        })
    });
    let mut response = DescribeClusterResponse {
        endpoint_type: BROKERS,
        cluster_id: broker.metadata.cache.cluster_id().clone(),
        controller_id: broker.metadata.cache.node_id(),
        brokers: brokers.collect(),
        ..Default::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = broker.access(context).cluster_operations(&image);
    }
    response
}
