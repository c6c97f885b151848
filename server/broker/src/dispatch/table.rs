//! The API table: the supported APIs that have an `ApiKey`. Versions are those of Kafka 4.4.0.
//!
//! A row has the API, its request type, its advertised versions and its handler, and then:
//!
//! | column | says | values |
//! | --- | --- | --- |
//! | `auth` | what the caller needs | a rule of `authorization` |
//! | `quota` | what the request counts against | a rule of `throttling` |
//! | `route` | where it is handled | `local`; `controller(WHEN)`, a rule of `forwarding`; `both`, if the handler forwards a part |
//! | `silent_if`, `close_if` | which requests expect no response, and which results then close the connection | optional |
//! | `stale_if` | which responses are for a connection that the client has abandoned, and close it | optional |

use std::{ops::RangeInclusive, sync::Arc};

use ottla_core::security::acl::{Operation, ResourceType};
use ottla_io::Io;
use ottla_wire::{
    Message as _,
    messages::{self, ApiKey},
};

use super::{
    Request, RequestError, RequestOutcome, ResponseTo, Started, api_versions,
    authorization::{Cluster, ClusterOr, Configs, Each, Group, InHandler, Open, Own, Transaction},
    encode, envelope, errors,
    forwarding::{
        self, always, briefly, if_deletion_is_enabled, if_tokens_are_allowed, with_catch_up,
    },
    limited,
    pipeline::Checks,
    throttling::{Bytes, Exempt, Meter, Mutations, Quota, Time},
};
use crate::{broker::Broker, handlers::*, quorum::is_not_controller, transactions::delayed};

const ALTER: Operation = Operation::ALTER;
const ALTER_CONFIGS: Operation = Operation::ALTER_CONFIGS;
const CLUSTER_ACTION: Operation = Operation::CLUSTER_ACTION;
const CREATE: Operation = Operation::CREATE;
const DELETE: Operation = Operation::DELETE;
const DESCRIBE: Operation = Operation::DESCRIBE;
const DESCRIBE_CONFIGS: Operation = Operation::DESCRIBE_CONFIGS;
const READ: Operation = Operation::READ;
const GROUP: ResourceType = ResourceType::GROUP;
const TOPIC: ResourceType = ResourceType::TOPIC;
const TRANSACTIONAL_ID: ResourceType = ResourceType::TRANSACTIONAL_ID;

pub(super) struct VersionRanges {
    /// The versions with a handler.
    pub(super) served: RangeInclusive<i16>,
    /// The versions that ApiVersions reports. They differ from `served` only for Produce.
    pub(super) advertised: RangeInclusive<i16>,
}

/// Expands to its second block for an exempt API, whose response may have no throttle time.
macro_rules! if_metered {
    (Exempt, $metered:block else $exempt:block) => {
        $exempt
    };
    ($quota:ident, $metered:block else $exempt:block) => {
        $metered
    };
}

macro_rules! is_forwardable {
    (local) => {
        false
    };
    (controller) => {
        true
    };
    (both) => {
        true
    };
}

macro_rules! apis {
    ($(
        $api:ident: $request:ident, $min:literal..=$max:literal, $handler:path,
        auth $rule:expr, quota $quota:ident, route $route:ident $(($when:path))?
        $(, silent_if $silent:expr, close_if $failed:expr)? $(, stale_if $is_stale:expr)?;
    )*) => {
        /// Every API in the table.
        pub(crate) const SERVED: &[ApiKey] = &[$(ApiKey::$api),*];

        pub(super) fn version_ranges(api: ApiKey) -> Option<VersionRanges> {
            match api {
                $(ApiKey::$api => Some(VersionRanges {
                    served: i16::max($min, messages::$request::MIN_VERSION)..=$max,
                    advertised: $min..=$max,
                }),)*
                _ => None,
            }
        }

        /// Whether an Envelope may hold a request of the API.
        pub(super) fn is_forwardable(api: ApiKey) -> bool {
            [$((ApiKey::$api, is_forwardable!($route))),*].contains(&(api, true))
        }

        pub(super) fn route<I: Io>(broker: Arc<Broker<I>>, request: Request) -> Started {
            match request.context.api_key {
                $(ApiKey::$api => limited::start(broker, request, |broker, context, mut request: messages::$request| Box::pin(async move {
                    $(let silent = ($silent as fn(&messages::$request) -> bool)(&request);)?
                    let mut meter: Option<Box<Meter>> = if_metered!($quota, { Meter::of(&broker, &context) } else { None });
                    let response = 'served: {
                        $(let timeout = $when(&broker, &context, &request);
                        if let Some(response) = forwarding::forward(&broker, &context, &request, timeout).await {
                            break 'served Some(response);
                        })?
                        let checks = Checks::apply::<_, _, $quota>((&broker, &context), &$rule, meter.as_deref_mut(), &mut request)?;
                        if !checks.proceeds() {
                            break 'served checks.complete(None);
                        }
                        $(let kept = forwarding::keep(&broker, &context, &request).zip($when(&broker, &context, &request));)?
                        let response = $handler(&broker, &context, request).await;
                        $(let _ = stringify!($when);
                        let response = forwarding::repeat(&broker, &context, kept, response).await;)?
                        if let Some(meter) = &mut meter {
                            <$quota as Quota<messages::$request>>::end(&broker, meter, &response);
                        }
                        checks.complete(Some(response))
                    };
                    #[allow(unused_mut, reason = "an exempt API's response does not change")]
                    let Some(mut response) = response else {
                        return Ok(RequestOutcome::Close);
                    };
                    errors::count(&broker, &context, &response);
                    if is_forwardable!($route) && context.is_forwarded && is_not_controller(&response) {
                        // The Envelope carries this error instead.
                        return Ok(RequestOutcome::Silence);
                    }
                    if_metered!($quota, {
                        if let Some(meter) = meter {
                            meter.finish(&broker, &context, &mut response.throttle_time_ms);
                        }
                    } else {});
                    $(if silent {
                        let failed: fn(&ResponseTo<messages::$request>) -> bool = $failed;
                        return Ok(if failed(&response) { RequestOutcome::Close } else { RequestOutcome::Silence });
                    })?
                    $(let is_stale: fn(&ResponseTo<messages::$request>) -> bool = $is_stale;
                    if is_stale(&response) {
                        return Ok(RequestOutcome::Close);
                    })?
                    Ok(RequestOutcome::Respond(encode(&context, &response)?))
                })),)*
                api => Started::completed(Err(RequestError::ApiNotServed { api })),
            }
        }

        #[cfg(test)]
        pub(super) fn for_every_version(check: &mut impl super::tests::Check) {
            $(assert_eq!(<messages::$request as ottla_wire::ApiRequest>::KEY, ApiKey::$api);
            for version in version_ranges(ApiKey::$api).unwrap().served {
                check.version::<messages::$request>(version);
                if_metered!($quota, {
                    let throttled = ResponseTo::<messages::$request> { throttle_time_ms: 1, ..Default::default() };
                    assert!(throttled.to_bytes(version).is_ok(), "{} {version}", ApiKey::$api);
                } else {});
            })*
        }
    };
}

// In the order of the keys.
apis! {
    Produce: ProduceRequest, 0..=13, produce::handle,
        auth Own, quota Bytes, route local,
        silent_if |request| request.acks == 0, close_if produce::has_errors,
        stale_if produce::is_stale;
    Fetch: FetchRequest, 4..=18, fetch::handle,
        auth InHandler, quota Bytes, route local;
    ListOffsets: ListOffsetsRequest, 1..=11, list_offsets::handle,
        auth Each(DESCRIBE, TOPIC), quota Time, route local;
    Metadata: MetadataRequest, 0..=13, metadata::handle,
        auth InHandler, quota Time, route local;
    OffsetCommit: OffsetCommitRequest, 2..=10, offset_commit::handle,
        auth Group(READ), quota Time, route local,
        stale_if offset_commit::is_late;
    OffsetFetch: OffsetFetchRequest, 1..=10, offset_fetch::handle,
        auth InHandler, quota Time, route local;
    FindCoordinator: FindCoordinatorRequest, 0..=6, find_coordinator::handle,
        auth Own, quota Time, route local;
    JoinGroup: JoinGroupRequest, 0..=9, join_group::handle,
        auth Group(READ), quota Time, route local,
        stale_if join_group::is_late;
    Heartbeat: HeartbeatRequest, 0..=4, heartbeat::handle,
        auth Group(READ), quota Time, route local;
    LeaveGroup: LeaveGroupRequest, 0..=5, leave_group::handle,
        auth Group(READ), quota Time, route local;
    SyncGroup: SyncGroupRequest, 0..=5, sync_group::handle,
        auth Group(READ), quota Time, route local;
    DescribeGroups: DescribeGroupsRequest, 0..=6, describe_groups::handle,
        auth Each(DESCRIBE, GROUP), quota Time, route local;
    ListGroups: ListGroupsRequest, 0..=5, list_groups::handle,
        auth InHandler, quota Time, route local;
    SaslHandshake: SaslHandshakeRequest, 0..=1, sasl::handshake,
        auth Open, quota Exempt, route local;
    ApiVersions: ApiVersionsRequest, 0..=5, api_versions::handle,
        auth Open, quota Time, route local;
    CreateTopics: CreateTopicsRequest, 2..=7, create_topics::handle,
        auth ClusterOr(CREATE, Each(CREATE, TOPIC)), quota Mutations, route controller(always);
    DeleteTopics: DeleteTopicsRequest, 1..=6, delete_topics::handle,
        auth ClusterOr(DELETE, Own), quota Mutations, route controller(if_deletion_is_enabled);
    DeleteRecords: DeleteRecordsRequest, 0..=2, delete_records::handle,
        auth Each(DELETE, TOPIC), quota Time, route local;
    InitProducerId: InitProducerIdRequest, 0..=5, init_producer_id::handle,
        auth Own, quota Time, route local;
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest, 2..=4, offset_for_leader_epoch::handle,
        auth ClusterOr(CLUSTER_ACTION, Each(DESCRIBE, TOPIC)), quota Time, route local;
    AddPartitionsToTxn: AddPartitionsToTxnRequest, 0..=5, add_partitions_to_txn::handle,
        auth Own, quota Time, route local,
        stale_if add_partitions_to_txn::is_stale;
    AddOffsetsToTxn: AddOffsetsToTxnRequest, 0..=4, add_offsets_to_txn::handle,
        auth Transaction(Group(READ)), quota Time, route local,
        stale_if |response| delayed::is_stale(response.error_code);
    EndTxn: EndTxnRequest, 0..=5, end_txn::handle,
        auth Transaction(InHandler), quota Time, route local,
        stale_if |response| delayed::is_stale(response.error_code);
    WriteTxnMarkers: WriteTxnMarkersRequest, 1..=2, write_txn_markers::handle,
        auth ClusterOr(ALTER, Cluster(CLUSTER_ACTION)), quota Exempt, route local,
        stale_if write_txn_markers::is_stale;
    TxnOffsetCommit: TxnOffsetCommitRequest, 0..=6, txn_offset_commit::handle,
        auth Transaction(Group(READ)), quota Time, route local,
        stale_if txn_offset_commit::is_stale;
    DescribeAcls: DescribeAclsRequest, 1..=3, describe_acls::handle,
        auth Cluster(DESCRIBE), quota Time, route local;
    CreateAcls: CreateAclsRequest, 1..=3, create_acls::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    DeleteAcls: DeleteAclsRequest, 1..=3, delete_acls::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    DescribeConfigs: DescribeConfigsRequest, 1..=4, describe_configs::handle,
        auth Configs(DESCRIBE_CONFIGS), quota Time, route local;
    AlterConfigs: AlterConfigsRequest, 0..=2, alter_configs::handle,
        auth Configs(ALTER_CONFIGS), quota Time, route both;
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest, 1..=2, alter_replica_log_dirs::handle,
        auth Cluster(ALTER), quota Time, route local;
    DescribeLogDirs: DescribeLogDirsRequest, 1..=5, describe_log_dirs::handle,
        auth Cluster(DESCRIBE), quota Time, route local;
    SaslAuthenticate: SaslAuthenticateRequest, 0..=2, sasl::authenticate,
        auth Open, quota Exempt, route local;
    CreatePartitions: CreatePartitionsRequest, 0..=3, create_partitions::handle,
        auth Each(ALTER, TOPIC), quota Mutations, route controller(always);
    CreateDelegationToken: CreateDelegationTokenRequest, 1..=3, delegation_tokens::create,
        auth InHandler, quota Time, route controller(if_tokens_are_allowed);
    RenewDelegationToken: RenewDelegationTokenRequest, 1..=2, delegation_tokens::renew,
        auth InHandler, quota Time, route controller(if_tokens_are_allowed);
    ExpireDelegationToken: ExpireDelegationTokenRequest, 1..=2, delegation_tokens::expire,
        auth InHandler, quota Time, route controller(if_tokens_are_allowed);
    DescribeDelegationToken: DescribeDelegationTokenRequest, 1..=3, delegation_tokens::describe,
        auth InHandler, quota Time, route local;
    DeleteGroups: DeleteGroupsRequest, 0..=3, delete_groups::handle,
        auth Each(DELETE, GROUP), quota Time, route local;
    ElectLeaders: ElectLeadersRequest, 0..=2, elect_leaders::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest, 0..=1, incremental_alter_configs::handle,
        auth Configs(ALTER_CONFIGS), quota Time, route both;
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest, 0..=1, alter_partition_reassignments::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    ListPartitionReassignments: ListPartitionReassignmentsRequest, 0..=0, list_partition_reassignments::handle,
        auth Cluster(DESCRIBE), quota Time, route controller(always);
    OffsetDelete: OffsetDeleteRequest, 0..=0, offset_delete::handle,
        auth Group(DELETE), quota Time, route local;
    DescribeClientQuotas: DescribeClientQuotasRequest, 0..=1, describe_client_quotas::handle,
        auth Cluster(DESCRIBE_CONFIGS), quota Time, route local;
    AlterClientQuotas: AlterClientQuotasRequest, 0..=1, alter_client_quotas::handle,
        auth Cluster(ALTER_CONFIGS), quota Time, route controller(always);
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest, 0..=0, describe_user_scram_credentials::handle,
        auth Cluster(DESCRIBE), quota Time, route local;
    AlterUserScramCredentials: AlterUserScramCredentialsRequest, 0..=0, alter_user_scram_credentials::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    Vote: VoteRequest, 0..=2, vote::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    BeginQuorumEpoch: BeginQuorumEpochRequest, 0..=1, begin_quorum_epoch::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    EndQuorumEpoch: EndQuorumEpochRequest, 0..=1, end_quorum_epoch::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    DescribeQuorum: DescribeQuorumRequest, 0..=2, describe_quorum::handle,
        auth Cluster(DESCRIBE), quota Exempt, route controller(briefly);
    AlterPartition: AlterPartitionRequest, 2..=3, alter_partition::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    UpdateFeatures: UpdateFeaturesRequest, 0..=2, update_features::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    Envelope: EnvelopeRequest, 0..=0, envelope::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    FetchSnapshot: FetchSnapshotRequest, 0..=1, fetch_snapshot::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    DescribeCluster: DescribeClusterRequest, 0..=2, describe_cluster::handle,
        auth Own, quota Time, route local;
    DescribeProducers: DescribeProducersRequest, 0..=0, describe_producers::handle,
        auth Each(READ, TOPIC), quota Time, route local;
    BrokerRegistration: BrokerRegistrationRequest, 0..=4, broker_registration::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    BrokerHeartbeat: BrokerHeartbeatRequest, 0..=2, broker_heartbeat::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    UnregisterBroker: UnregisterBrokerRequest, 0..=0, unregister_broker::handle,
        auth Cluster(ALTER), quota Time, route controller(always);
    DescribeTransactions: DescribeTransactionsRequest, 0..=0, describe_transactions::handle,
        auth Each(DESCRIBE, TRANSACTIONAL_ID), quota Time, route local;
    ListTransactions: ListTransactionsRequest, 0..=2, list_transactions::handle,
        auth InHandler, quota Time, route local;
    AllocateProducerIds: AllocateProducerIdsRequest, 0..=0, allocate_producer_ids::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest, 0..=1, consumer_group_heartbeat::handle,
        auth Group(READ), quota Time, route local,
        stale_if |response| server_assigned::is_late(response.error_code);
    ConsumerGroupDescribe: ConsumerGroupDescribeRequest, 0..=1, describe_server_assigned::consumer,
        auth Each(DESCRIBE, GROUP), quota Time, route local;
    ControllerRegistration: ControllerRegistrationRequest, 0..=0, controller_registration::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    GetTelemetrySubscriptions: GetTelemetrySubscriptionsRequest, 0..=0, telemetry::subscriptions,
        auth Open, quota Time, route local;
    PushTelemetry: PushTelemetryRequest, 0..=0, telemetry::push,
        auth Open, quota Time, route local;
    AssignReplicasToDirs: AssignReplicasToDirsRequest, 0..=0, assign_replicas_to_dirs::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    ListConfigResources: ListConfigResourcesRequest, 0..=1, list_config_resources::handle,
        auth Cluster(DESCRIBE_CONFIGS), quota Time, route local;
    DescribeTopicPartitions: DescribeTopicPartitionsRequest, 0..=0, describe_topic_partitions::handle,
        auth InHandler, quota Time, route local;
    ShareGroupHeartbeat: ShareGroupHeartbeatRequest, 1..=1, share_group_heartbeat::handle,
        auth Group(READ), quota Time, route local,
        stale_if |response| server_assigned::is_late(response.error_code);
    ShareGroupDescribe: ShareGroupDescribeRequest, 1..=1, describe_server_assigned::share,
        auth Each(DESCRIBE, GROUP), quota Time, route local;
    ShareFetch: ShareFetchRequest, 1..=2, share_fetch::fetch,
        auth Own, quota Bytes, route local;
    ShareAcknowledge: ShareAcknowledgeRequest, 1..=2, share_fetch::acknowledge,
        auth Own, quota Time, route local;
    AddRaftVoter: AddRaftVoterRequest, 0..=1, add_raft_voter::handle,
        auth Cluster(ALTER), quota Exempt, route controller(with_catch_up);
    RemoveRaftVoter: RemoveRaftVoterRequest, 0..=0, remove_raft_voter::handle,
        auth Cluster(ALTER), quota Exempt, route controller(always);
    UpdateRaftVoter: UpdateRaftVoterRequest, 0..=0, update_raft_voter::handle,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    InitializeShareGroupState: InitializeShareGroupStateRequest, 0..=0, share_state::initialize,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    ReadShareGroupState: ReadShareGroupStateRequest, 0..=0, share_state::read,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    WriteShareGroupState: WriteShareGroupStateRequest, 0..=1, share_state::write,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    DeleteShareGroupState: DeleteShareGroupStateRequest, 0..=0, share_state::delete,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    ReadShareGroupStateSummary: ReadShareGroupStateSummaryRequest, 0..=1, share_state::summary,
        auth Cluster(CLUSTER_ACTION), quota Exempt, route local;
    StreamsGroupHeartbeat: StreamsGroupHeartbeatRequest, 0..=1, streams_group_heartbeat::handle,
        auth Group(READ), quota Time, route local,
        stale_if |response| server_assigned::is_late(response.error_code);
    StreamsGroupDescribe: StreamsGroupDescribeRequest, 0..=1, describe_server_assigned::streams,
        auth Each(DESCRIBE, GROUP), quota Time, route local;
    DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest, 0..=1, share_offsets::describe,
        auth Each(DESCRIBE, GROUP), quota Time, route local;
    AlterShareGroupOffsets: AlterShareGroupOffsetsRequest, 0..=0, share_offsets::alter,
        auth Group(READ), quota Time, route local;
    DeleteShareGroupOffsets: DeleteShareGroupOffsetsRequest, 0..=0, share_offsets::delete,
        auth Group(DELETE), quota Time, route local;
}
