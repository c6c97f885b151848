//! The rules in the API table's `auth` column. They are those of Kafka 4.4.
//!
//! A rule runs before the handler, and removes from the request what the caller may not do.

use ottla_core::{
    metadata::ResourceType as ConfigType,
    security::acl::{Operation, ResourceType},
};
use ottla_wire::{ErrorCode, messages::*};

use super::{
    limited::Limited,
    screen::{Entries, Verdict, deny, screen},
};
use crate::handlers::{add_partitions_to_txn, produce};
use crate::security::Access;

const TOPIC: ResourceType = ResourceType::TOPIC;
const GROUP: ResourceType = ResourceType::GROUP;
const TRANSACTIONAL_ID: ResourceType = ResourceType::TRANSACTIONAL_ID;

/// How the requests of an API are authorized. A rule runs only if there is an authorizer.
pub(super) trait Rule<Q: Limited> {
    /// Whether the rule is independent of the ACLs, and so applies before they are loaded.
    const IS_OPEN: bool = false;

    fn apply(&self, access: &Access<'_>, request: &mut Q) -> Verdict<Q>;
}

/// Every caller may send the request.
pub(super) struct Open;

impl<Q: Limited> Rule<Q> for Open {
    const IS_OPEN: bool = true;

    fn apply(&self, _: &Access<'_>, _: &mut Q) -> Verdict<Q> {
        Verdict::Allowed
    }
}

/// The handler authorizes, because it finds the resources itself: by id, in a session, or in a
/// list.
pub(super) struct InHandler;

impl<Q: Limited> Rule<Q> for InHandler {
    fn apply(&self, _: &Access<'_>, _: &mut Q) -> Verdict<Q> {
        Verdict::Allowed
    }
}

/// The request needs an operation on the cluster.
pub(super) struct Cluster(pub(super) Operation);

impl<Q: Limited + Default> Rule<Q> for Cluster {
    fn apply(&self, access: &Access<'_>, request: &mut Q) -> Verdict<Q> {
        match access.allows(self.0, Access::CLUSTER) {
            true => Verdict::Allowed,
            false => deny(
                access.context,
                request,
                ErrorCode::ClusterAuthorizationFailed,
            ),
        }
    }
}

/// The request needs an operation on its group.
pub(super) struct Group(pub(super) Operation);

macro_rules! group_rules {
    ($($request:ident),*) => {$(
        impl Rule<$request> for Group {
            fn apply(&self, access: &Access<'_>, request: &mut $request) -> Verdict<$request> {
                match access.allows(self.0, (GROUP, &request.group_id)) {
                    true => Verdict::Allowed,
                    false => deny(access.context, request, GROUP.denial()),
                }
            }
        }
    )*};
}

group_rules! {
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, OffsetDeleteRequest,
    SyncGroupRequest, AddOffsetsToTxnRequest, TxnOffsetCommitRequest,
    ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest, StreamsGroupHeartbeatRequest,
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest
}

/// The request needs Write on its transactional id, and then the other rule applies.
pub(super) struct Transaction<R>(pub(super) R);

macro_rules! transaction_rules {
    ($($request:ident),*) => {$(
        impl<R: Rule<$request>> Rule<$request> for Transaction<R> {
            fn apply(&self, access: &Access<'_>, request: &mut $request) -> Verdict<$request> {
                match access.allows(Operation::WRITE, (TRANSACTIONAL_ID, &request.transactional_id)) {
                    true => self.0.apply(access, request),
                    false => deny(access.context, request, TRANSACTIONAL_ID.denial()),
                }
            }
        }
    )*};
}

transaction_rules!(
    AddOffsetsToTxnRequest,
    EndTxnRequest,
    TxnOffsetCommitRequest
);

/// Each entry of the request needs an operation on the resource that it names.
pub(super) struct Each(pub(super) Operation, pub(super) ResourceType);

impl<Q: Entries> Rule<Q> for Each {
    fn apply(&self, access: &Access<'_>, request: &mut Q) -> Verdict<Q> {
        let Self(operation, kind) = *self;
        screen(access.context, request, |entry| {
            (!access.allows(operation, (kind, Q::name(entry)))).then(|| kind.denial())
        })
    }
}

/// An operation on the cluster allows the whole request. Without it, the other rule applies.
pub(super) struct ClusterOr<R>(pub(super) Operation, pub(super) R);

impl<Q: Limited, R: Rule<Q>> Rule<Q> for ClusterOr<R> {
    fn apply(&self, access: &Access<'_>, request: &mut Q) -> Verdict<Q> {
        match access.has(self.0, Access::CLUSTER) {
            true => Verdict::Allowed,
            false => self.1.apply(access, request),
        }
    }
}

/// Each configuration resource needs an operation: on its topic or group, or else on the cluster.
pub(super) struct Configs(pub(super) Operation);

macro_rules! config_rules {
    ($($request:ident),*) => {$(
        impl Rule<$request> for Configs {
            fn apply(&self, access: &Access<'_>, request: &mut $request) -> Verdict<$request> {
                screen(access.context, request, |it| {
                    self.check(access, it.resource_type, &it.resource_name)
                })
            }
        }
    )*};
}

config_rules!(
    AlterConfigsRequest,
    DescribeConfigsRequest,
    IncrementalAlterConfigsRequest
);

impl Configs {
    fn check(&self, access: &Access<'_>, kind: i8, name: &str) -> Option<ErrorCode> {
        let alters_controller =
            self.0 == Operation::ALTER_CONFIGS && access.context.connection.is_for_controllers;
        let (operation, resource) = match ConfigType::from_number(kind) {
            Some(ConfigType::Topic) => (self.0, (TOPIC, name)),
            Some(ConfigType::Group) => (self.0, (GROUP, name)),
            Some(ConfigType::BrokerLogger) if alters_controller => {
                (Operation::CLUSTER_ACTION, Access::CLUSTER)
            }
            _ => (self.0, Access::CLUSTER),
        };
        (!access.allows(operation, resource)).then(|| resource.0.denial())
    }
}

/// The API has a rule of its own, below.
pub(super) struct Own;

/// A producer needs Write on the transactional id, and the handler authorizes the topics.
impl Rule<AddPartitionsToTxnRequest> for Own {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut AddPartitionsToTxnRequest,
    ) -> Verdict<AddPartitionsToTxnRequest> {
        if access.context.api_version >= add_partitions_to_txn::FROM_BROKERS {
            return Cluster(Operation::CLUSTER_ACTION).apply(access, request);
        }
        match access.allows(
            Operation::WRITE,
            (TRANSACTIONAL_ID, &request.v3_and_below_transactional_id),
        ) {
            true => Verdict::Allowed,
            false => deny(access.context, request, TRANSACTIONAL_ID.denial()),
        }
    }
}

/// A transactional batch needs Write on the transactional id. The handler authorizes the topics.
impl Rule<ProduceRequest> for Own {
    fn apply(&self, access: &Access<'_>, request: &mut ProduceRequest) -> Verdict<ProduceRequest> {
        let mut partitions = request
            .topic_data
            .iter()
            .flat_map(|topic| &topic.partition_data);
        let is_transactional =
            partitions.any(|it| it.records.as_deref().is_some_and(produce::is_transactional));
        let may_write = |id: &str| access.allows(Operation::WRITE, (TRANSACTIONAL_ID, id));
        match !is_transactional || request.transactional_id.as_deref().is_some_and(may_write) {
            true => Verdict::Allowed,
            false => deny(access.context, request, TRANSACTIONAL_ID.denial()),
        }
    }
}

/// An idempotent producer needs IdempotentWrite on the cluster, or Write on any topic (KIP-679).
impl Rule<InitProducerIdRequest> for Own {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut InitProducerIdRequest,
    ) -> Verdict<InitProducerIdRequest> {
        let idempotent = Operation::IDEMPOTENT_WRITE;
        let (is_allowed, kind) = match &request.transactional_id {
            Some(id) => (
                access.allows(Operation::WRITE, (TRANSACTIONAL_ID, id)),
                TRANSACTIONAL_ID,
            ),
            None => (
                access.has(idempotent, Access::CLUSTER)
                    || access.has_any(Operation::WRITE, TOPIC)
                    || access.allows(idempotent, Access::CLUSTER),
                ResourceType::CLUSTER,
            ),
        };
        match is_allowed {
            true => Verdict::Allowed,
            false => deny(access.context, request, kind.denial()),
        }
    }
}

/// A share consumer needs Read on its group, and the handler authorizes the topics.
macro_rules! share_rules {
    ($($request:ident),*) => {$(
        impl Rule<$request> for Own {
            fn apply(&self, access: &Access<'_>, request: &mut $request) -> Verdict<$request> {
                let group = request.group_id.as_deref().unwrap_or_default();
                match access.allows(Operation::READ, (GROUP, group)) {
                    true => Verdict::Allowed,
                    false => deny(access.context, request, GROUP.denial()),
                }
            }
        }
    )*};
}

share_rules!(ShareFetchRequest, ShareAcknowledgeRequest);

impl Rule<FindCoordinatorRequest> for Own {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut FindCoordinatorRequest,
    ) -> Verdict<FindCoordinatorRequest> {
        let kind = match request.key_type {
            0 => GROUP,
            1 => TRANSACTIONAL_ID,
            _ => return Cluster(Operation::CLUSTER_ACTION).apply(access, request),
        };
        if access.context.api_version >= 4 {
            return Each(Operation::DESCRIBE, kind).apply(access, request);
        }
        match access.allows(Operation::DESCRIBE, (kind, &request.key)) {
            true => Verdict::Allowed,
            false => deny(access.context, request, kind.denial()),
        }
    }
}

/// Each topic needs Delete. A caller that may describe a topic learns that it does not exist.
impl Rule<DeleteTopicsRequest> for Own {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut DeleteTopicsRequest,
    ) -> Verdict<DeleteTopicsRequest> {
        let image = access.cache().image();
        screen(access.context, request, |entry| {
            let Some(name) = entry.name.as_ref().or(image.topic_name(entry.topic_id)) else {
                return Some(match entry.topic_id.is_zero() {
                    true => ErrorCode::InvalidRequest,
                    false => ErrorCode::UnknownTopicId,
                });
            };
            let may_describe = || access.has_in(&image, Operation::DESCRIBE, (TOPIC, name));
            if image.topic(name).is_none() && may_describe() {
                return Some(ErrorCode::UnknownTopicOrPartition);
            }
            let is_allowed = access.allows_in(&image, Operation::DELETE, (TOPIC, name))
                && (entry.name.is_none()
                    || access.allows_in(&image, Operation::DESCRIBE, (TOPIC, name)));
            (!is_allowed).then(|| TOPIC.denial())
        })
    }
}

/// A broker describes the cluster to every caller, and a controller to those who may alter it.
impl Rule<DescribeClusterRequest> for Own {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut DescribeClusterRequest,
    ) -> Verdict<DescribeClusterRequest> {
        match access.context.connection.is_for_controllers {
            true => Cluster(Operation::ALTER).apply(access, request),
            false => Verdict::Allowed,
        }
    }
}
