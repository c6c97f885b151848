//! The API table: decodes a frame, calls its handler and encodes the response.
//!
//! `apis!` below is the only list of the supported APIs, their versions and their handlers. An API
//! is advertised exactly when it has a row there, so every advertised API has a handler. Versions
//! are those of Apache Kafka 4.3.0.
//!
//! A malformed request closes the connection, as in Kafka: client and broker disagree about the
//! frame's layout, so neither can continue. Only ApiVersions gets a response in any version,
//! encoded as version 0 (KIP-35).
//!
//! Every request has a limit on its entries (`limited`), and a large request is processed on a
//! separate thread (`large`). Both apply here, so handlers need no checks of their own.
//!
//! Two handlers are here and not in [`crate::handlers`], because they use the table:
//! [`api_versions`] reports it, and [`envelope`] dispatches the request that it embeds.

pub mod api_versions;
pub mod envelope;
mod large;
mod limited;
mod rejections;
#[cfg(test)]
mod tests;

use std::{future::Future, ops::RangeInclusive, pin::Pin, sync::Arc};

use bytes::Bytes;
use ottla_core::limits::{FRAME_BYTES_MAX, SHORT_REQUEST_ENTRIES_MAX};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, DecodeError, Decoder, EncodeError, Encoder, Message, Pieces, Str, UnknownApiKey,
    codec::{ALLOCATION_FACTOR, ALLOCATION_FLOOR},
    messages::{self, ApiKey, RequestHeader, ResponseHeader, api_versions_response::ApiVersion},
};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::dispatch::*;
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
    handlers::{
        add_raft_voter, allocate_producer_ids, alter_client_quotas, alter_configs, alter_partition,
        alter_partition_reassignments, alter_replica_log_dirs, alter_user_scram_credentials,
        assign_replicas_to_dirs, begin_quorum_epoch, broker_heartbeat, broker_registration,
        controller_registration, create_acls, create_partitions, create_topics, delete_acls,
        delete_groups, delete_records, delete_topics, describe_acls, describe_client_quotas,
        describe_cluster, describe_configs, describe_groups, describe_log_dirs, describe_producers,
        describe_quorum, describe_topic_partitions, describe_transactions,
        describe_user_scram_credentials, elect_leaders, end_quorum_epoch, fetch, fetch_snapshot,
        find_coordinator, heartbeat, incremental_alter_configs, init_producer_id, join_group,
        leave_group, list_config_resources, list_groups, list_offsets,
        list_partition_reassignments, list_transactions, metadata, offset_commit, offset_delete,
        offset_fetch, offset_for_leader_epoch, produce, remove_raft_voter, sync_group,
        unregister_broker, update_features, update_raft_voter, vote, write_txn_markers,
    },
};

/// A request in flight, which resolves to its outcome.
pub type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<RequestOutcome, RequestError>> + Send>>;

/// The action that a connection takes when a request completes.
#[derive(Debug)]
pub enum RequestOutcome {
    /// Send this frame, which includes its length prefix.
    Respond(Pieces),
    /// Send nothing: the client expects no response (Produce with acks=0).
    Silence,
    /// Close the connection. This is the only way to report a failure to a client that expects no
    /// response.
    Close,
}

/// Why a request gets no response. The broker closes its connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The frame is too short for an API key and version.
    #[error("a frame of {len} bytes is too short for a request header")]
    NoHeader {
        /// The frame's length.
        len: usize,
    },
    /// The protocol does not define the API key.
    #[error(transparent)]
    UnknownApi(#[from] UnknownApiKey),
    /// This listener does not support the API.
    #[error("{api} is not served here")]
    ApiNotServed {
        /// The API.
        api: ApiKey,
    },
    /// This broker supports the API only in other versions.
    #[error("{api} version {version} is not served here, only {min} to {max}")]
    VersionNotServed {
        /// The API.
        api: ApiKey,
        /// The requested version.
        version: i16,
        /// The oldest supported version.
        min: i16,
        /// The newest supported version.
        max: i16,
    },
    /// The request header is malformed.
    #[error("the header of {api} version {version} cannot be read: {error}")]
    BadHeader {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The decoder's error.
        error: DecodeError,
    },
    /// The request body is malformed.
    #[error("{api} version {version} cannot be read: {error}")]
    BadBody {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The decoder's error.
        error: DecodeError,
    },
    /// The request exceeds a limit, and no response can report that.
    #[error("{api} version {version} is rejected: it has more than {max} {counted}")]
    OverLimit {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The limit.
        max: usize,
        /// What the limit counts.
        counted: &'static str,
    },
    /// The response cannot be encoded, which is a bug in the broker.
    #[error("the response to {api} version {version} cannot be encoded: {error}")]
    BadAnswer {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The encoder's error.
        error: EncodeError,
    },
}

/// A request with a decoded header and a supported API and version.
#[derive(Debug)]
pub struct Request {
    /// The header fields and the connection.
    pub context: RequestContext,
    /// Positioned at the start of the body.
    body: Decoder,
    /// Whether this is an ApiVersions request in an unsupported version.
    unsupported_api_versions: bool,
}

/// Decodes a frame's request header.
///
/// # Errors
/// When the header is malformed, or its API or version is not supported.
pub fn read_header(
    frame: Bytes,
    connection: &Arc<ConnectionInfo>,
) -> Result<Request, RequestError> {
    let Some((&[key_high, key_low, version_high, version_low], _)) = frame.split_first_chunk()
    else {
        return Err(RequestError::NoHeader { len: frame.len() });
    };
    let api = ApiKey::try_from(i16::from_be_bytes([key_high, key_low]))?;
    let version = i16::from_be_bytes([version_high, version_low]);
    let served = version_ranges(api).filter(|_| is_served_on(api, connection.is_for_controllers));
    let served = served.ok_or(RequestError::ApiNotServed { api })?;
    let is_served = served.served.contains(&version);
    if !is_served && api != ApiKey::ApiVersions {
        let (min, max) = (*served.served.start(), *served.served.end());
        return Err(RequestError::VersionNotServed {
            api,
            version,
            min,
            max,
        });
    }
    // `net::memory` charges a frame at most `FRAME_BYTES_MAX`, so decoding must not allocate more.
    let budget = frame.len().saturating_mul(ALLOCATION_FACTOR);
    let budget = budget.saturating_add(ALLOCATION_FLOOR).min(FRAME_BYTES_MAX);
    let mut body = Decoder::with_budget(frame, budget);
    body.limit_entries(SHORT_REQUEST_ENTRIES_MAX);
    let header = RequestHeader::decode(&mut body, api.request_header_version(version));
    let header = header.map_err(|error| match body.exceeded_entry_limit() {
        true => RequestError::OverLimit {
            api,
            version,
            max: SHORT_REQUEST_ENTRIES_MAX,
            counted: "tagged fields in its header",
        },
        false => RequestError::BadHeader {
            api,
            version,
            error,
        },
    })?;
    Ok(Request {
        context: RequestContext {
            api_key: api,
            api_version: if is_served { version } else { 0 },
            correlation_id: header.correlation_id,
            // The client id lives until the response, and must not keep the frame alive.
            client_id: header.client_id.as_ref().map(Str::detach),
            connection: Arc::clone(connection),
        },
        body,
        unsupported_api_versions: !is_served,
    })
}

/// Starts to process a request. Its handler does not run before the future's first poll.
pub fn handle<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> ResponseFuture {
    start(broker, request).future
}

/// A request that is being processed.
pub(crate) struct Started {
    pub(crate) future: ResponseFuture,
    /// Whether it is processed on a separate thread. Its handler then runs later than the first
    /// poll, so the connection must not start another request before this one has completed.
    pub(crate) is_large: bool,
}

/// Like [`handle`], for a connection, which has to keep its requests in order.
pub(crate) fn start<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> Started {
    if request.unsupported_api_versions {
        let response = api_versions::unsupported_version(&request.context);
        return Started::completed(
            encode(&request.context, &response).map(RequestOutcome::Respond),
        );
    }
    route(Arc::clone(broker), request)
}

impl Started {
    fn completed(result: Result<RequestOutcome, RequestError>) -> Self {
        Self {
            future: Box::pin(std::future::ready(result)),
            is_large: false,
        }
    }
}

struct VersionRanges {
    /// The versions with a handler.
    served: RangeInclusive<i16>,
    /// The versions that ApiVersions reports. They differ from `served` only for Produce.
    advertised: RangeInclusive<i16>,
}

/// Generates the lookups for the API table. A row is
/// `Api: request type, advertised versions, handler;` with optional clauses:
///
/// - `silent_if` selects requests that expect no response, and `close_if` the results that then
///   close the connection.
/// - `stale_if` selects responses to requests from a connection that the client has abandoned. They
///   close the connection too.
macro_rules! apis {
    ($(
        $api:ident: $request:ident, $min:literal..=$max:literal, $handler:path
        $(, silent_if $silent:expr, close_if $failed:expr)? $(, stale_if $is_stale:expr)?;
    )*) => {
        /// Every API in the table.
        pub(crate) const SERVED: &[ApiKey] = &[$(ApiKey::$api),*];

        fn version_ranges(api: ApiKey) -> Option<VersionRanges> {
            match api {
                $(ApiKey::$api => Some(VersionRanges {
                    served: i16::max($min, messages::$request::MIN_VERSION)..=$max,
                    advertised: $min..=$max,
                }),)*
                #[allow(unreachable_patterns, reason = "the table may come to hold every API")]
                _ => None,
            }
        }

        fn route<I: Io>(broker: Arc<Broker<I>>, request: Request) -> Started {
            match request.context.api_key {
                $(ApiKey::$api => limited::start(broker, request, |broker, context, request: messages::$request| Box::pin(async move {
                    $(let silent = ($silent as fn(&messages::$request) -> bool)(&request);)?
                    let response = $handler(&broker, &context, request).await;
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
                #[allow(unreachable_patterns, reason = "the table may come to hold every API")]
                api => Started::completed(Err(RequestError::ApiNotServed { api })),
            }
        }

        #[cfg(test)]
        fn for_every_version(check: &mut impl tests::Check) {
            $(assert_eq!(<messages::$request as ApiRequest>::KEY, ApiKey::$api);
            for version in version_ranges(ApiKey::$api).unwrap().served {
                check.version::<messages::$request>(version);
            })*
        }
    };
}

// The table, in the order of the keys.
apis! {
    Produce: ProduceRequest, 0..=13, produce::handle, silent_if |request| request.acks == 0, close_if produce::has_errors;
    Fetch: FetchRequest, 4..=18, fetch::handle;
    ListOffsets: ListOffsetsRequest, 1..=11, list_offsets::handle;
    Metadata: MetadataRequest, 0..=13, metadata::handle;
    OffsetCommit: OffsetCommitRequest, 2..=10, offset_commit::handle, stale_if offset_commit::is_late;
    OffsetFetch: OffsetFetchRequest, 1..=10, offset_fetch::handle;
    FindCoordinator: FindCoordinatorRequest, 0..=6, find_coordinator::handle;
    JoinGroup: JoinGroupRequest, 0..=9, join_group::handle, stale_if join_group::is_late;
    Heartbeat: HeartbeatRequest, 0..=4, heartbeat::handle;
    LeaveGroup: LeaveGroupRequest, 0..=5, leave_group::handle;
    SyncGroup: SyncGroupRequest, 0..=5, sync_group::handle;
    DescribeGroups: DescribeGroupsRequest, 0..=6, describe_groups::handle;
    ListGroups: ListGroupsRequest, 0..=5, list_groups::handle;
    ApiVersions: ApiVersionsRequest, 0..=4, api_versions::handle;
    CreateTopics: CreateTopicsRequest, 2..=7, create_topics::handle;
    DeleteTopics: DeleteTopicsRequest, 1..=6, delete_topics::handle;
    DeleteRecords: DeleteRecordsRequest, 0..=2, delete_records::handle;
    InitProducerId: InitProducerIdRequest, 0..=5, init_producer_id::handle;
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest, 2..=4, offset_for_leader_epoch::handle;
    WriteTxnMarkers: WriteTxnMarkersRequest, 1..=2, write_txn_markers::handle;
    DescribeAcls: DescribeAclsRequest, 1..=3, describe_acls::handle;
    CreateAcls: CreateAclsRequest, 1..=3, create_acls::handle;
    DeleteAcls: DeleteAclsRequest, 1..=3, delete_acls::handle;
    DescribeConfigs: DescribeConfigsRequest, 1..=4, describe_configs::handle;
    AlterConfigs: AlterConfigsRequest, 0..=2, alter_configs::handle;
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest, 1..=2, alter_replica_log_dirs::handle;
    DescribeLogDirs: DescribeLogDirsRequest, 1..=5, describe_log_dirs::handle;
    CreatePartitions: CreatePartitionsRequest, 0..=3, create_partitions::handle;
    DeleteGroups: DeleteGroupsRequest, 0..=2, delete_groups::handle;
    ElectLeaders: ElectLeadersRequest, 0..=2, elect_leaders::handle;
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest, 0..=1, incremental_alter_configs::handle;
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest, 0..=1, alter_partition_reassignments::handle;
    ListPartitionReassignments: ListPartitionReassignmentsRequest, 0..=0, list_partition_reassignments::handle;
    OffsetDelete: OffsetDeleteRequest, 0..=0, offset_delete::handle;
    DescribeClientQuotas: DescribeClientQuotasRequest, 0..=1, describe_client_quotas::handle;
    AlterClientQuotas: AlterClientQuotasRequest, 0..=1, alter_client_quotas::handle;
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest, 0..=0, describe_user_scram_credentials::handle;
    AlterUserScramCredentials: AlterUserScramCredentialsRequest, 0..=0, alter_user_scram_credentials::handle;
    Vote: VoteRequest, 0..=2, vote::handle;
    BeginQuorumEpoch: BeginQuorumEpochRequest, 0..=1, begin_quorum_epoch::handle;
    EndQuorumEpoch: EndQuorumEpochRequest, 0..=1, end_quorum_epoch::handle;
    DescribeQuorum: DescribeQuorumRequest, 0..=2, describe_quorum::handle;
    AlterPartition: AlterPartitionRequest, 2..=3, alter_partition::handle;
    UpdateFeatures: UpdateFeaturesRequest, 0..=2, update_features::handle;
    Envelope: EnvelopeRequest, 0..=0, envelope::handle;
    FetchSnapshot: FetchSnapshotRequest, 0..=1, fetch_snapshot::handle;
    DescribeCluster: DescribeClusterRequest, 0..=2, describe_cluster::handle;
    DescribeProducers: DescribeProducersRequest, 0..=0, describe_producers::handle;
    BrokerRegistration: BrokerRegistrationRequest, 0..=4, broker_registration::handle;
    BrokerHeartbeat: BrokerHeartbeatRequest, 0..=2, broker_heartbeat::handle;
    UnregisterBroker: UnregisterBrokerRequest, 0..=0, unregister_broker::handle;
    DescribeTransactions: DescribeTransactionsRequest, 0..=0, describe_transactions::handle;
    ListTransactions: ListTransactionsRequest, 0..=2, list_transactions::handle;
    AllocateProducerIds: AllocateProducerIdsRequest, 0..=0, allocate_producer_ids::handle;
    ControllerRegistration: ControllerRegistrationRequest, 0..=0, controller_registration::handle;
    AssignReplicasToDirs: AssignReplicasToDirsRequest, 0..=0, assign_replicas_to_dirs::handle;
    ListConfigResources: ListConfigResourcesRequest, 0..=1, list_config_resources::handle;
    DescribeTopicPartitions: DescribeTopicPartitionsRequest, 0..=0, describe_topic_partitions::handle;
    AddRaftVoter: AddRaftVoterRequest, 0..=1, add_raft_voter::handle;
    RemoveRaftVoter: RemoveRaftVoterRequest, 0..=0, remove_raft_voter::handle;
    UpdateRaftVoter: UpdateRaftVoterRequest, 0..=0, update_raft_voter::handle;
}

#[allow(
    dead_code,
    reason = "used where an API has requests that expect no response"
)]
type ResponseTo<Q> = <Q as ApiRequest>::Response;

/// Whether a controller listener or a broker listener serves the API.
fn is_served_on(api: ApiKey, is_for_controllers: bool) -> bool {
    match is_for_controllers {
        true => api.on_controller(),
        false => api.on_broker(),
    }
}

/// The API versions that a controller listener or a broker listener advertises.
#[must_use]
pub fn advertised(is_for_controllers: bool) -> Vec<ApiVersion> {
    let entry = |&api: &ApiKey| {
        let versions = version_ranges(api)
            .filter(|_| is_served_on(api, is_for_controllers))?
            .advertised;
        Some(ApiVersion {
            api_key: api.code(),
            min_version: *versions.start(),
            max_version: *versions.end(),
            ..Default::default()
        })
    };
    SERVED.iter().filter_map(entry).collect()
}

/// The response's frame: length, header and body. Its payloads are not copied.
fn encode<M: Message>(context: &RequestContext, response: &M) -> Result<Pieces, RequestError> {
    let (api, version) = (context.api_key, context.api_version);
    let header = ResponseHeader {
        correlation_id: context.correlation_id,
        ..Default::default()
    };
    let mut encoder = Encoder::framed();
    header
        .encode(&mut encoder, api.response_header_version(version))
        .and_then(|()| response.encode(&mut encoder, version))
        .map_err(|error| RequestError::BadAnswer {
            api,
            version,
            error,
        })?;
    Ok(encoder.finish())
}
