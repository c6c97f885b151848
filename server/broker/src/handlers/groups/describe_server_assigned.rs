//! ConsumerGroupDescribe (69), ShareGroupDescribe (77) and StreamsGroupDescribe (89).

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::{
    group::server_assigned::{GroupType, Reply, Request},
    security::acl::ResourceType,
};
use ottla_io::Io;
use ottla_wire::{Str, messages::*};

use super::server_assigned::{call, check_enabled, check_topics, failed};
use crate::{broker::Broker, context::RequestContext};

/// Defines a handler. The caller must be allowed to describe the topics that a description names.
macro_rules! describe {
    ($handler:ident: $request:ident => $response:ident, $schema:ident, $kind:ident, $reply:ident, |$group:ident| $topics:expr) => {
        pub(crate) async fn $handler<I: Io>(broker: &Arc<Broker<I>>, context: &RequestContext, request: $request) -> $response {
            let (mut response, mut seen) = ($response::default(), BTreeSet::new());
            // Duplicate group ids get one result.
            for id in request.group_ids.iter().filter(|id| seen.insert(*id)) {
                let described = async {
                    check_enabled(broker, GroupType::$kind)?;
                    let Reply::$reply(mut $group) = call(broker, context, Request::Describe(id.clone(), GroupType::$kind)).await? else {
                        unreachable!("the reply type matches the request")
                    };
                    let topics: BTreeSet<&Str> = $topics.collect();
                    check_topics(broker, context, topics)?;
                    if request.include_authorized_operations {
                        let image = broker.metadata.cache.image();
                        $group.authorized_operations = broker.access(context).operations(&image, (ResourceType::GROUP, id));
                    }
                    Ok($group)
                };
                let described = described.await;
                response.groups.push(described.unwrap_or_else(|failure| failed!($schema::DescribedGroup, failure, group_id: id.clone())));
            }
            response
        }
    };
}

describe! {
    consumer: ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse,
    consumer_group_describe_response, Consumer, ConsumerGroup,
    |group| group.members.iter()
        .flat_map(|it| it.assignment.topic_partitions.iter().chain(&it.target_assignment.topic_partitions))
        .map(|it| &it.topic_name)
}

describe! {
    share: ShareGroupDescribeRequest => ShareGroupDescribeResponse,
    share_group_describe_response, Share, ShareGroup,
    |group| group.members.iter().flat_map(|it| &it.assignment.topic_partitions).map(|it| &it.topic_name)
}

describe! {
    streams_groups: StreamsGroupDescribeRequest => StreamsGroupDescribeResponse,
    streams_group_describe_response, Streams, StreamsGroup,
    |group| group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten()).flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|it| &it.name))
    })
}

/// Adds the fields of version 1. Kafka stores topology descriptions only in a Java plug-in.
pub(crate) async fn streams<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    const NOT_STORED: i8 = 1;
    let status = NOT_STORED * i8::from(request.include_topology_description());
    let mut response = streams_groups(broker, context, request).await;
    for group in response.groups.iter_mut().filter(|it| it.error_code == 0) {
        let described = std::mem::take(group).with_topology_description_status(status);
        let described = described.with_assignor_name(Some(Str::from_static("sticky")));
        *group = described.expect("the name is short");
    }
    response
}
