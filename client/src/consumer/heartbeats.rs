//! The requests of a member that speaks the consumer group protocol (KIP-848).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        ConsumerGroupHeartbeatRequest, consumer_group_heartbeat_request::TopicPartitions,
        consumer_group_heartbeat_response::Assignment,
    },
};
use tokio::sync::oneshot;

use super::Inner;
use crate::{
    client::{Client, ConnectionKind},
    coordinator::GroupError,
    error::BrokerError,
    sync::lock,
    types::TopicPartition,
};

/// A response that takes longer is of no use within Kafka's least session timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A random member id (KIP-1082).
pub(crate) fn new_member_id(io: &impl Io) -> Str {
    let random = Uuid::from_parts(io.random_u64(), io.random_u64());
    Uuid::from_random(random.0).to_string().into()
}

pub(super) struct Heartbeats {
    group: Str,
    /// It lasts as long as the consumer, also when the member is fenced.
    member_id: Str,
    assignor: Option<Str>,
    /// The id under which each topic was last assigned.
    topic_ids: BTreeMap<Str, Uuid>,
    /// Closes when the metadata refresh in flight ends.
    refreshed: Option<oneshot::Receiver<()>>,
}

impl Heartbeats {
    pub(super) fn new(io: &impl Io, group: Str, assignor: Option<Str>) -> Self {
        Self {
            group,
            member_id: new_member_id(io),
            assignor,
            topic_ids: BTreeMap::new(),
            refreshed: None,
        }
    }

    fn request(&self, inner: &Inner, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.member_id.clone(),
            member_epoch,
            instance_id: inner.config.group_instance_id.clone(),
            ..Default::default()
        }
    }

    /// Joins the group, or sends a heartbeat. Every request has all fields, so every response has
    /// the assignment, and a lost one needs no special case.
    pub(super) async fn send<I: Io>(
        &mut self,
        client: &Client<I>,
        inner: &Inner,
    ) -> Result<(), GroupError> {
        let (coordinator, epoch, topics, held) = {
            let member = &mut lock(&inner.state).member;
            member.on_member_id(self.member_id.clone());
            (
                member.coordinator.unwrap_or(-1),
                member.generation.max(0),
                member.topics.clone(),
                member.report(),
            )
        };
        let request = ConsumerGroupHeartbeatRequest {
            rack_id: inner.config.client_rack.clone(),
            rebalance_timeout_ms: inner
                .config
                .max_poll_interval
                .as_millis()
                .try_into()
                .unwrap_or(i32::MAX),
            subscribed_topic_names: Some(topics.iter().cloned().collect()),
            server_assignor: self.assignor.clone(),
            topic_partitions: Some(self.by_topic_id(&held)),
            ..self.request(inner, epoch)
        };
        let timeout = client.config().request_timeout.min(RESPONSE_TIMEOUT);
        let (_, response) = client
            .call_within(
                coordinator,
                ConnectionKind::Coordinator,
                i16::MAX,
                timeout,
                |_| request,
            )
            .await?;
        let code = match ErrorCode::from(response.error_code) {
            // An expired member's group may have been deleted, or have changed its type.
            ErrorCode::GroupIdNotFound if epoch > 0 => ErrorCode::UnknownMemberId,
            code => code,
        };
        BrokerError::check(code as i16, response.error_message.as_deref())?;
        let interval =
            Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into());
        lock(&inner.state).member.on_epoch(
            response.member_epoch,
            &topics,
            interval,
            client.io.now().monotonic,
        );
        if let Some(assignment) = &response.assignment {
            let target = self.resolve(client, inner, assignment, interval).await;
            lock(&inner.state).member.on_target(target);
        }
        Ok(())
    }

    fn by_topic_id(&self, held: &BTreeSet<TopicPartition>) -> Vec<TopicPartitions> {
        let mut owned: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for TopicPartition { topic, partition } in held {
            owned
                .entry(self.topic_ids.get(topic).copied().unwrap_or_default())
                .or_default()
                .push(*partition);
        }
        let owned = owned
            .into_iter()
            .map(|(topic_id, partitions)| TopicPartitions {
                topic_id,
                partitions,
                ..Default::default()
            });
        owned.collect()
    }

    /// Names the assigned partitions. Those of an unknown topic wait for a later heartbeat.
    async fn resolve<I: Io>(
        &mut self,
        client: &Client<I>,
        inner: &Inner,
        assignment: &Assignment,
        timeout: Duration,
    ) -> BTreeSet<TopicPartition> {
        let mut names: BTreeMap<Uuid, Str> = self
            .topic_ids
            .iter()
            .map(|(name, id)| (*id, name.clone()))
            .collect();
        let is_known = |id| names.contains_key(&id) || client.metadata().topic_name(id).is_some();
        if !assignment
            .topic_partitions
            .iter()
            .all(|it| is_known(it.topic_id))
        {
            let refreshed = self
                .refreshed
                .get_or_insert_with(|| start_refresh(client, inner));
            if client.io.timeout(timeout, refreshed).await.is_some() {
                self.refreshed = None;
            }
        }
        let (metadata, mut target) = (client.metadata(), BTreeSet::new());
        for topic in &assignment.topic_partitions {
            if let Some(name) = names
                .remove(&topic.topic_id)
                .or_else(|| metadata.topic_name(topic.topic_id).cloned())
            {
                target.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|index| TopicPartition::new(name.clone(), *index)),
                );
                self.topic_ids.insert(name, topic.topic_id);
            }
        }
        target
    }

    /// The request with which the member leaves. A static member keeps its partitions.
    pub(super) fn leave(&self, inner: &Inner) -> ConsumerGroupHeartbeatRequest {
        self.request(
            inner,
            if inner.config.group_instance_id.is_some() {
                -2
            } else {
                -1
            },
        )
    }
}

/// A refresh has its own task, because it or its back-off can outlast every heartbeat interval.
fn start_refresh<I: Io>(client: &Client<I>, inner: &Inner) -> oneshot::Receiver<()> {
    let topics = lock(&inner.state).topics();
    topics.iter().for_each(|topic| client.watch_topic(topic));
    let (own, seen) = (client.clone(), client.metadata().version);
    let (mut done, refreshed) = oneshot::channel();
    let refresh = async move {
        tokio::select! {
            biased;
            _ = own.refresh_metadata(seen) => {}
            () = done.closed() => {}
        }
    };
    client
        .io
        .spawn_detached("consumer-metadata", Box::pin(refresh));
    refreshed
}
