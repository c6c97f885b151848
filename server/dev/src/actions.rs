//! The faults that an operator or a failed member causes: rebalances, and moves of leaders and
//! coordinators. They use the same requests as Kafka's tools.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{ErrorCode, Peer, TopicPartition, admin::ElectionType};
use ottla_core::{
    config::Value,
    group::{OFFSETS_TOPIC, partition_for},
    metadata::{MetadataImage, PartitionImage},
};
use ottla_io::Clock;
use ottla_tools::tool;
use ottla_wire::{
    Str,
    messages::{
        ConsumerGroupHeartbeatRequest, LeaveGroupRequest, ShareGroupHeartbeatRequest,
        StreamsGroupHeartbeatRequest, leave_group_request::MemberIdentity,
    },
};

use super::{
    cluster::{CLIENT_ID, Cluster},
    fault::{Fault, Kind},
    topology::{COORDINATOR_TOPICS, NodeId},
};

/// Bounds an action, because a trigger's message waits for it.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const NO_NODE: &str = "no node is running";

/// The member epoch with which a member leaves its group.
const LEAVE_EPOCH: i32 = -1;

/// Performs a fault that [acts on metadata](Kind::acts_on_metadata), and describes its effect.
/// `sender` is the group and the id of the member whose request has triggered it.
pub(super) async fn perform(
    cluster: &Cluster,
    fault: &Fault,
    sender: Option<&(Str, Str)>,
) -> Result<String, String> {
    let action = async {
        match (fault.fault, sender) {
            (Kind::Rebalance, Some((group, member))) => evict(cluster, group, member).await,
            (Kind::Rebalance, None) => rebalance(cluster, fault.with.group.as_deref()).await,
            _ => move_leaders(cluster, fault).await,
        }
    };
    let result = cluster.io.timeout(TIMEOUT, Box::pin(action)).await;
    result.unwrap_or_else(|| Err(format!("it did not complete within {TIMEOUT:?}")))
}

fn with_image<T>(cluster: &Cluster, read: impl FnOnce(&MetadataImage) -> T) -> Result<T, String> {
    let running = cluster.most_current().ok_or(NO_NODE)?;
    Ok(read(&running.broker.metadata.cache.image()))
}

/// How far the clocks must advance so that every record with a retention time has expired.
pub(super) fn past_retention_ms(cluster: &Cluster) -> i64 {
    const MARGIN_MS: i64 = 60_000;
    const DEFAULT_RETENTION_MS: i64 = 7 * 24 * 3_600_000;
    let topics = with_image(cluster, |it| {
        Vec::from_iter(it.topics().map(|it| it.name.clone()))
    });
    let running = cluster.most_current();
    let retention = |topic: &Str| {
        let cache = &running.as_ref()?.broker.metadata.cache;
        match cache.topic_value(topic, "retention.ms")? {
            Value::Integer(millis) if !COORDINATOR_TOPICS.contains(&topic.as_str()) => Some(millis),
            _ => None,
        }
    };
    let longest = topics
        .unwrap_or_default()
        .iter()
        .filter_map(retention)
        .max();
    let longest = longest
        .filter(|it| *it >= 0)
        .unwrap_or(DEFAULT_RETENTION_MS);
    longest.saturating_add(MARGIN_MS)
}

/// Evicts the first member of a group, or of every group.
async fn rebalance(cluster: &Cluster, only: Option<&str>) -> Result<String, String> {
    let groups = cluster.admin.list_groups().await;
    let groups = groups.map_err(|error| error.to_string())?.into_iter();
    let mut evicted = Vec::new();
    for listing in groups.filter(|it| only.is_none_or(|id| it.group_id.as_str() == id)) {
        let group = cluster.admin.describe_group(listing.group_id).await;
        let group = group.map_err(|error| error.to_string())?;
        if let Some(member) = group.members.first() {
            evicted.push(evict(cluster, &group.group_id, &member.member_id).await?);
        }
    }
    match (evicted.is_empty(), only) {
        (true, Some(group)) => Err(format!("the group {group:?} has no members")),
        (true, None) => Err("no group has members".to_owned()),
        (false, _) => Ok(evicted.join("; ")),
    }
}

fn coordinator_partition(image: &MetadataImage, group: &str) -> Option<i32> {
    let count = image.topic(OFFSETS_TOPIC)?.partition_count();
    Some(partition_for(group, count))
}

/// Removes a member from its group, as the end of its session would.
async fn evict(cluster: &Cluster, group: &Str, member: &Str) -> Result<String, String> {
    let coordinator = with_image(cluster, |image| {
        let partition = coordinator_partition(image, group)?;
        image.partition(OFFSETS_TOPIC, partition)?.leader()
    });
    let address = coordinator?.and_then(|id| cluster.node(id).public.broker);
    let address = address.ok_or_else(|| format!("the group {group} has no coordinator"))?;
    let host = address.ip().to_string();
    let peer = Peer::new(
        cluster.io.clone(),
        &host,
        address.port(),
        CLIENT_ID,
        TIMEOUT,
    );
    let leave = peer.call(TIMEOUT, |_| LeaveGroupRequest {
        group_id: group.clone(),
        members: vec![MemberIdentity {
            member_id: member.clone(),
            reason: Some("evicted by ottla dev".into()),
            ..Default::default()
        }],
        ..Default::default()
    });
    let (_, response) = leave.await.map_err(|error| error.to_string())?;
    let mut error = (response.members.first()).map_or(response.error_code, |it| it.error_code);
    // Each other type of group has its own request, and rejects those of the others.
    macro_rules! or_leave_with {
        ($($request:ident),*) => {$(
            if error != 0 {
                let leave = peer.call(TIMEOUT, |_| $request {
                    group_id: group.clone(),
                    member_id: member.clone(),
                    member_epoch: LEAVE_EPOCH,
                    ..Default::default()
                });
                if leave.await.is_ok_and(|(_, response)| response.error_code == 0) {
                    error = 0;
                }
            }
        )*};
    }
    or_leave_with!(
        ConsumerGroupHeartbeatRequest,
        StreamsGroupHeartbeatRequest,
        ShareGroupHeartbeatRequest
    );
    match error {
        0 => Ok(format!("evicted {member} from {group}")),
        code => Err(format!(
            "cannot evict {member} from {group}: {}",
            ErrorCode::from(code)
        )),
    }
}

/// The replicas of a partition, in an order that prefers another leader. A single replica moves.
fn with_another_leader(partition: &PartitionImage, brokers: &[NodeId]) -> Option<Vec<NodeId>> {
    let leader = partition.leader()?;
    let is_single = partition.replicas.len() == 1;
    let candidates = if is_single { brokers } else { &partition.isr };
    let others = candidates.iter().copied().filter(|it| *it != leader);
    let next = others.min_by_key(|it| (*it < leader, *it))?;
    let rest = partition
        .replicas
        .iter()
        .filter(|it| !is_single && **it != next);
    Some([next].into_iter().chain(rest.copied()).collect())
}

/// The new replica lists for the partitions that a fault selects.
fn plan(
    image: &MetadataImage,
    fault: &Fault,
) -> Result<BTreeMap<TopicPartition, Vec<NodeId>>, String> {
    let with = &fault.with;
    let (topic, index) = match &with.group {
        Some(group) => (Some(OFFSETS_TOPIC), coordinator_partition(image, group)),
        None => (with.topic.as_deref(), with.partition),
    };
    let is_selected = |name: &str| match topic {
        Some(topic) => topic == name,
        None => COORDINATOR_TOPICS.contains(&name) == (fault.fault == Kind::CoordinatorMove),
    };
    let topics = image.topics().filter(|it| is_selected(&it.name));
    let selected = topics.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let selected = selected.filter(|(_, (it, _))| index.is_none_or(|index| index == **it));
    let mut selected = selected.peekable();
    if selected.peek().is_none() {
        return Err(match (&with.topic, with.partition) {
            (Some(topic), Some(index)) => format!("the partition {topic}-{index} does not exist"),
            (Some(topic), None) => format!("the topic {topic:?} does not exist"),
            (None, _) => "the application has nothing to move yet".to_owned(),
        });
    }
    let brokers: Vec<NodeId> = image.alive_brokers().map(|it| it.id).collect();
    let moves = selected.filter_map(|(topic, (index, partition))| {
        let name = TopicPartition::new(topic.name.clone(), *index);
        Some((name, with_another_leader(partition, &brokers)?))
    });
    let moves: BTreeMap<_, _> = moves.collect();
    match moves.is_empty() {
        true => Err("no other broker can become the leader".to_owned()),
        false => Ok(moves),
    }
}

async fn move_leaders(cluster: &Cluster, fault: &Fault) -> Result<String, String> {
    let moves = with_image(cluster, |image| plan(image, fault))??;
    let request = moves
        .iter()
        .map(|(name, to)| (name.clone(), Some(to.clone())));
    let results = cluster.admin.reassign_partitions(&request.collect()).await;
    for (name, result) in results.map_err(|error| error.to_string())? {
        result.map_err(|error| format!("{name}: {error}"))?;
    }
    let names: Vec<_> = moves.keys().cloned().collect();
    // A partition with one replica changes its leader when the reassignment completes.
    let election = cluster
        .admin
        .elect_leaders(ElectionType::Preferred, Some(&names));
    election.await.map_err(|error| error.to_string())?;
    let has_moved = |image: &MetadataImage| {
        let leader = |it: &TopicPartition| Some(image.partition(&it.topic, it.partition)?.leader);
        moves
            .iter()
            .all(|(name, to)| leader(name).is_none_or(|it| it == to[0]))
    };
    while !with_image(cluster, has_moved)? {
        cluster.io.sleep(POLL_INTERVAL).await;
    }
    Ok(match moves.first_key_value().filter(|_| moves.len() == 1) {
        Some((name, to)) => format!("broker{} now leads {name}", to[0]),
        None => format!(
            "{} have new leaders",
            tool::counted(moves.len(), "partition")
        ),
    })
}
