//! From a frame to a handler and back: the table of APIs.
//!
//! `apis!` below is the one place that says which APIs this broker speaks, in which versions, and
//! who answers them. An API is advertised exactly when it has a line there, so nothing is advertised
//! that has no handler. Versions are those of Apache Kafka 4.3.0.
//!
//! A request that cannot be read gets what Kafka gives: the connection is closed, because a client
//! and a broker that disagree about where a frame's fields lie have nothing more to say to each
//! other. ApiVersions alone is answered in any version, in the form of version 0 (KIP-35).
//!
//! Every request has a limit on its entries (`limited`), and a large request is processed on a
//! separate thread (`large`). Both apply here, so handlers need no checks of their own.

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

pub(crate) use self::large::LargeRequests;
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
    handlers::{
        acls, alter_replica_log_dirs, api_versions, client_quotas, configs_admin, controller,
        delete_groups, delete_records, describe_cluster, describe_configs, describe_groups,
        describe_log_dirs, describe_producers, describe_quorum, describe_topic_partitions,
        envelope, fetch, fetch_snapshot, find_coordinator, heartbeat, init_producer_id, join_group,
        leave_group, list_groups, list_offsets, metadata, offset_commit, offset_delete,
        offset_fetch, offset_for_leader_epoch, partitions_admin, produce, quorum, raft_voters,
        scram_credentials, sync_group, topics_admin, transactions, unregister_broker,
        update_features, write_txn_markers,
    },
};

/// A request on its way to an answer.
pub type Answering = Pin<Box<dyn Future<Output = Result<Answer, RequestError>> + Send>>;

/// What becomes of a request.
#[derive(Debug)]
pub enum Answer {
    /// These bytes: a frame, its length before it.
    Respond(Pieces),
    /// Nothing: the client asked for no answer (a produce request with acks=0).
    Silence,
    /// The connection ends: the only way to tell a client that wants no answer that it failed.
    Close,
}

/// Why a request cannot be answered. Its connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The frame is too short to say what it asks for.
    #[error("a frame of {len} bytes is no request")]
    NoHeader {
        /// The frame's length.
        len: usize,
    },
    /// There is no such API.
    #[error(transparent)]
    UnknownApi(#[from] UnknownApiKey),
    /// This broker does not have the API.
    #[error("{api} is not served here")]
    ApiNotServed {
        /// The API.
        api: ApiKey,
    },
    /// This broker has the API in other versions.
    #[error("{api} version {version} is not served here, only {min} to {max}")]
    VersionNotServed {
        /// The API.
        api: ApiKey,
        /// The version asked for.
        version: i16,
        /// The oldest here.
        min: i16,
        /// The newest here.
        max: i16,
    },
    /// Its header cannot be read.
    #[error("the header of {api} version {version} cannot be read: {error}")]
    BadHeader {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// What is wrong.
        error: DecodeError,
    },
    /// Its body cannot be read.
    #[error("{api} version {version} cannot be read: {error}")]
    BadBody {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// What is wrong.
        error: DecodeError,
    },
    /// It exceeds a limit, and no response can report that.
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
    /// The answer cannot be written: a fault of ours.
    #[error("the answer to {api} version {version} cannot be written: {error}")]
    BadAnswer {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// What is wrong.
        error: EncodeError,
    },
}

/// A request whose header is read and whose API and version are served.
#[derive(Debug)]
pub struct Request {
    /// Its circumstances.
    pub context: RequestContext,
    /// Reads its body.
    body: Decoder,
    /// An ApiVersions request in a version that is not served.
    unsupported_api_versions: bool,
}

/// Reads a frame's header.
///
/// # Errors
/// When the frame is no request that this broker serves.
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
    let served = line(api).filter(|_| is_on(api, connection.is_for_controllers));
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
    // No frame is charged with more than that (`net::memory`), so what is read of it may not take more.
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
            // It is kept until the answer, and must not keep the frame.
            client_id: header.client_id.as_ref().map(Str::detach),
            connection: Arc::clone(connection),
        },
        body,
        unsupported_api_versions: !is_served,
    })
}

/// Starts to process a request. Its handler does not run before the future's first poll.
pub fn answer<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> Answering {
    start(broker, request).answering
}

/// A request that is being processed.
pub(crate) struct Started {
    pub(crate) answering: Answering,
    /// Whether it is processed on a separate thread. Its handler then runs later than the first
    /// poll, so the connection must not start another request before this one has completed.
    pub(crate) is_large: bool,
}

/// Like [`answer`], for a connection, which has to keep its requests in order.
pub(crate) fn start<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> Started {
    if request.unsupported_api_versions {
        let response = api_versions::unsupported_version(&request.context);
        return Started::completed(encode(&request.context, &response).map(Answer::Respond));
    }
    route(Arc::clone(broker), request)
}

impl Started {
    fn completed(result: Result<Answer, RequestError>) -> Self {
        Self {
            answering: Box::pin(std::future::ready(result)),
            is_large: false,
        }
    }
}

struct Line {
    /// The versions with a handler.
    served: RangeInclusive<i16>,
    /// The versions that are told to clients: see Produce.
    advertised: RangeInclusive<i16>,
}

/// Makes the table's look-ups. A line is `Api: its request, versions that are told, handler;`, with
/// `silent_if`, for an API where some requests want no answer, and what then closes the connection; or `left_if`, for answers
/// that nobody waits for, as their client has left the connection.
macro_rules! apis {
    ($(
        $api:ident: $request:ident, $min:literal..=$max:literal, $handler:path
        $(, silent_if $silent:expr, close_if $failed:expr)? $(, left_if $left:expr)?;
    )*) => {
        /// Every API in the table.
        pub(crate) const SERVED: &[ApiKey] = &[$(ApiKey::$api),*];

        fn line(api: ApiKey) -> Option<Line> {
            match api {
                $(ApiKey::$api => Some(Line {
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
                        return Ok(if failed(&response) { Answer::Close } else { Answer::Silence });
                    })?
                    $(let left: fn(&ResponseTo<messages::$request>) -> bool = $left;
                    if left(&response) {
                        return Ok(Answer::Close);
                    })?
                    Ok(Answer::Respond(encode(&context, &response)?))
                })),)*
                #[allow(unreachable_patterns, reason = "the table may come to hold every API")]
                api => Started::completed(Err(RequestError::ApiNotServed { api })),
            }
        }

        #[cfg(test)]
        fn for_every_version(check: &mut impl tests::Check) {
            $(assert_eq!(<messages::$request as ApiRequest>::KEY, ApiKey::$api);
            for version in line(ApiKey::$api).unwrap().served {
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
    OffsetCommit: OffsetCommitRequest, 2..=10, offset_commit::handle, left_if offset_commit::is_late;
    OffsetFetch: OffsetFetchRequest, 1..=10, offset_fetch::handle;
    FindCoordinator: FindCoordinatorRequest, 0..=6, find_coordinator::handle;
    JoinGroup: JoinGroupRequest, 0..=9, join_group::handle, left_if join_group::is_late;
    Heartbeat: HeartbeatRequest, 0..=4, heartbeat::handle;
    LeaveGroup: LeaveGroupRequest, 0..=5, leave_group::handle;
    SyncGroup: SyncGroupRequest, 0..=5, sync_group::handle;
    DescribeGroups: DescribeGroupsRequest, 0..=6, describe_groups::handle;
    ListGroups: ListGroupsRequest, 0..=5, list_groups::handle;
    ApiVersions: ApiVersionsRequest, 0..=4, api_versions::handle;
    CreateTopics: CreateTopicsRequest, 2..=7, topics_admin::create_topics;
    DeleteTopics: DeleteTopicsRequest, 1..=6, topics_admin::delete_topics;
    DeleteRecords: DeleteRecordsRequest, 0..=2, delete_records::handle;
    InitProducerId: InitProducerIdRequest, 0..=5, init_producer_id::handle;
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest, 2..=4, offset_for_leader_epoch::handle;
    WriteTxnMarkers: WriteTxnMarkersRequest, 1..=2, write_txn_markers::handle;
    DescribeAcls: DescribeAclsRequest, 1..=3, acls::describe;
    CreateAcls: CreateAclsRequest, 1..=3, acls::create;
    DeleteAcls: DeleteAclsRequest, 1..=3, acls::delete;
    DescribeConfigs: DescribeConfigsRequest, 1..=4, describe_configs::handle;
    AlterConfigs: AlterConfigsRequest, 0..=2, configs_admin::alter_configs;
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest, 1..=2, alter_replica_log_dirs::handle;
    DescribeLogDirs: DescribeLogDirsRequest, 1..=5, describe_log_dirs::handle;
    CreatePartitions: CreatePartitionsRequest, 0..=3, topics_admin::create_partitions;
    DeleteGroups: DeleteGroupsRequest, 0..=2, delete_groups::handle;
    ElectLeaders: ElectLeadersRequest, 0..=2, partitions_admin::elect_leaders;
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest, 0..=1, configs_admin::incremental_alter_configs;
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest, 0..=1, partitions_admin::alter_reassignments;
    ListPartitionReassignments: ListPartitionReassignmentsRequest, 0..=0, partitions_admin::list_reassignments;
    OffsetDelete: OffsetDeleteRequest, 0..=0, offset_delete::handle;
    DescribeClientQuotas: DescribeClientQuotasRequest, 0..=1, client_quotas::describe;
    AlterClientQuotas: AlterClientQuotasRequest, 0..=1, client_quotas::alter;
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest, 0..=0, scram_credentials::describe;
    AlterUserScramCredentials: AlterUserScramCredentialsRequest, 0..=0, scram_credentials::alter;
    Vote: VoteRequest, 0..=2, quorum::vote;
    BeginQuorumEpoch: BeginQuorumEpochRequest, 0..=1, quorum::begin_epoch;
    EndQuorumEpoch: EndQuorumEpochRequest, 0..=1, quorum::end_epoch;
    DescribeQuorum: DescribeQuorumRequest, 0..=2, describe_quorum::handle;
    AlterPartition: AlterPartitionRequest, 2..=3, controller::alter_partition;
    UpdateFeatures: UpdateFeaturesRequest, 0..=2, update_features::update_features;
    Envelope: EnvelopeRequest, 0..=0, envelope::handle;
    FetchSnapshot: FetchSnapshotRequest, 0..=1, fetch_snapshot::handle;
    DescribeCluster: DescribeClusterRequest, 0..=2, describe_cluster::handle;
    DescribeProducers: DescribeProducersRequest, 0..=0, describe_producers::handle;
    BrokerRegistration: BrokerRegistrationRequest, 0..=4, controller::register;
    BrokerHeartbeat: BrokerHeartbeatRequest, 0..=2, controller::heartbeat;
    UnregisterBroker: UnregisterBrokerRequest, 0..=0, unregister_broker::handle;
    DescribeTransactions: DescribeTransactionsRequest, 0..=0, transactions::describe;
    ListTransactions: ListTransactionsRequest, 0..=2, transactions::list;
    AllocateProducerIds: AllocateProducerIdsRequest, 0..=0, controller::allocate_producer_ids;
    ControllerRegistration: ControllerRegistrationRequest, 0..=0, controller::register_controller;
    AssignReplicasToDirs: AssignReplicasToDirsRequest, 0..=0, controller::assign_replicas;
    ListConfigResources: ListConfigResourcesRequest, 0..=1, configs_admin::list_config_resources;
    DescribeTopicPartitions: DescribeTopicPartitionsRequest, 0..=0, describe_topic_partitions::handle;
    AddRaftVoter: AddRaftVoterRequest, 0..=1, raft_voters::add;
    RemoveRaftVoter: RemoveRaftVoterRequest, 0..=0, raft_voters::remove;
    UpdateRaftVoter: UpdateRaftVoterRequest, 0..=0, raft_voters::update;
}

#[allow(
    dead_code,
    reason = "used where an API has requests that want no answer"
)]
type ResponseTo<Q> = <Q as ApiRequest>::Response;

/// Whether an API is for those who come over such a listener.
fn is_on(api: ApiKey, is_for_controllers: bool) -> bool {
    match is_for_controllers {
        true => api.on_controller(),
        false => api.on_broker(),
    }
}

/// What is told of the table to clients, or to those who ask a controller.
#[must_use]
pub fn advertised(is_for_controllers: bool) -> Vec<ApiVersion> {
    let told = |&api: &ApiKey| {
        let versions = line(api)
            .filter(|_| is_on(api, is_for_controllers))?
            .advertised;
        Some(ApiVersion {
            api_key: api.code(),
            min_version: *versions.start(),
            max_version: *versions.end(),
            ..Default::default()
        })
    };
    SERVED.iter().filter_map(told).collect()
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
