//! The limits of each API, and its response to a request that is rejected as a whole.
//!
//! A request that exceeds a limit gets INVALID_REQUEST, which clients do not retry. A response
//! without a top-level error reports it for every entry, because a client may treat a missing entry
//! as a success.

use std::collections::BTreeSet;

use ottla_core::{
    limits::{
        CONTROLLER_REQUEST_ENTRIES_MAX, DESCRIBED_NON_TOPIC_RESOURCES_MAX, FETCH_ENTRIES_MAX,
        INLINE_CONFIG_ENTRIES_MAX, INLINE_DATA_ENTRIES_MAX, REPEATED_PARTITIONS_MAX,
        REPEATED_RESOURCES_MAX, REQUEST_ENTRIES_MAX, SHORT_REQUEST_ENTRIES_MAX,
    },
    metadata::ResourceType,
};
use ottla_wire::{ErrorCode, messages::*};

use super::limited::{Limit, Limited, Rejection};
use crate::handlers::txn_offset_commit;

/// A struct with the given fields, and defaults for the others.
macro_rules! with {
    ($type:path { $($field:ident: $value:expr),* $(,)? }) => {{
        type Built = $type;
        #[allow(clippy::needless_update, reason = "some structs have no other fields")]
        Built { $($field: $value,)* ..Default::default() }
    }};
}

fn each<T, U>(entries: Vec<T>, reject: impl FnMut(T) -> U) -> Vec<U> {
    entries.into_iter().map(reject).collect()
}

/// Implements [`Limited`] for APIs whose response has a top-level error in every version, and
/// optionally a message from some version on.
macro_rules! top_level {
    ($max:ident: $($request:ident $((message from $version:literal))?),* $(,)?) => {$(
        impl Limited for $request {
            const ENTRIES_MAX: usize = $max;

            fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Self::Response> {
                Some(with!(super::ResponseTo<$request> {
                    error_code: rejection.code,
                    $(error_message: rejection.message($version),)?
                }))
            }
        }
    )*};
}

top_level! { REQUEST_ENTRIES_MAX:
    AlterPartitionRequest,
    AssignReplicasToDirsRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    ListPartitionReassignmentsRequest (message from 0),
    ListTransactionsRequest,
    SyncGroupRequest,
    ConsumerGroupHeartbeatRequest (message from 0),
    ShareGroupHeartbeatRequest (message from 0),
    StreamsGroupHeartbeatRequest (message from 0),
    ShareFetchRequest (message from 0),
    ShareAcknowledgeRequest (message from 0),
    AlterShareGroupOffsetsRequest (message from 0),
    DeleteShareGroupOffsetsRequest (message from 0),
}

top_level! { SHORT_REQUEST_ENTRIES_MAX:
    AddRaftVoterRequest (message from 0),
    AddOffsetsToTxnRequest,
    AllocateProducerIdsRequest,
    EndTxnRequest,
    ApiVersionsRequest,
    BeginQuorumEpochRequest,
    BrokerHeartbeatRequest,
    BrokerRegistrationRequest,
    ControllerRegistrationRequest (message from 0),
    DescribeAclsRequest (message from 0),
    DescribeClientQuotasRequest (message from 0),
    DescribeClusterRequest (message from 0),
    DescribeQuorumRequest (message from 2),
    EndQuorumEpochRequest,
    EnvelopeRequest,
    FetchSnapshotRequest,
    GetTelemetrySubscriptionsRequest,
    HeartbeatRequest,
    InitProducerIdRequest,
    PushTelemetryRequest,
    CreateDelegationTokenRequest,
    DescribeDelegationTokenRequest,
    ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest,
    SaslAuthenticateRequest (message from 0),
    SaslHandshakeRequest,
    ListConfigResourcesRequest,
    ListGroupsRequest,
    RemoveRaftVoterRequest (message from 0),
    UnregisterBrokerRequest (message from 0),
    UpdateFeaturesRequest (message from 0),
    UpdateRaftVoterRequest,
    VoteRequest,
}

/// Implements [`Limited`] for APIs that report the error for each entry of one list.
macro_rules! per_entry {
    ($(
        $request:ident.$list:ident => $results:ident $(, at most $max:ident)? $(; distinct $keys:ident)?:
        |$entry:pat_param, $rejection:pat_param| $result:path { $($fields:tt)* }
    )*) => {$(
        impl Limited for $request {
            $(const ENTRIES_MAX: usize = $max;)?

            $(fn exceeded(&self) -> Option<Limit> {
                repeats($keys(self))
            })?

            fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Self::Response> {
                let entries = rejection.request()?.$list;
                let $rejection = rejection;
                let results = each(entries, |$entry| with!($result { $($fields)* }));
                Some(with!(super::ResponseTo<$request> { $results: results }))
            }
        }
    )*};
}

per_entry! {
    ConsumerGroupDescribeRequest.group_ids => groups:
    |id, rejection| consumer_group_describe_response::DescribedGroup {
        error_code: rejection.code,
        error_message: rejection.message(0),
        group_id: id,
    }
    ShareGroupDescribeRequest.group_ids => groups:
    |id, rejection| share_group_describe_response::DescribedGroup {
        error_code: rejection.code,
        error_message: rejection.message(0),
        group_id: id,
    }
    StreamsGroupDescribeRequest.group_ids => groups:
    |id, rejection| streams_group_describe_response::DescribedGroup {
        error_code: rejection.code,
        error_message: rejection.message(0),
        group_id: id,
    }
    DescribeShareGroupOffsetsRequest.groups => groups:
    |group, rejection| describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup {
        error_code: rejection.code,
        error_message: rejection.message(0),
        group_id: group.group_id,
    }
    AlterClientQuotasRequest.entries => entries:
    |entry, rejection| alter_client_quotas_response::EntryData {
        error_code: rejection.code,
        error_message: rejection.message(0),
        entity: each(entry.entity, |part| with!(alter_client_quotas_response::EntityData {
            entity_type: part.entity_type,
            entity_name: part.entity_name,
        })),
    }
    AlterConfigsRequest.resources => responses, at most CONTROLLER_REQUEST_ENTRIES_MAX:
    |resource, rejection| alter_configs_response::AlterConfigsResourceResponse {
        error_code: rejection.code,
        error_message: rejection.message(0),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
    }
    CreateAclsRequest.creations => results:
    |_, rejection| create_acls_response::AclCreationResult {
        error_code: rejection.code,
        error_message: rejection.message(0),
    }
    CreatePartitionsRequest.topics => results, at most CONTROLLER_REQUEST_ENTRIES_MAX:
    |topic, rejection| create_partitions_response::CreatePartitionsTopicResult {
        name: topic.name,
        error_code: rejection.code,
        error_message: rejection.message(0),
    }
    CreateTopicsRequest.topics => topics, at most CONTROLLER_REQUEST_ENTRIES_MAX:
    |topic, rejection| create_topics_response::CreatableTopicResult {
        name: topic.name,
        error_code: rejection.code,
        error_message: rejection.message(0),
    }
    DeleteAclsRequest.filters => filter_results:
    |_, rejection| delete_acls_response::DeleteAclsFilterResult {
        error_code: rejection.code,
        error_message: rejection.message(0),
    }
    DeleteGroupsRequest.groups_names => results:
    |group, rejection| delete_groups_response::DeletableGroupResult {
        unknown_tagged_fields: delete_groups_response::DeletableGroupResult::default()
            .with_error_message(rejection.message(3))
            .unwrap_or_default()
            .unknown_tagged_fields,
        group_id: group,
        error_code: rejection.code,
    }
    DeleteRecordsRequest.topics => topics; distinct deletions:
    |topic, rejection| delete_records_response::DeleteRecordsTopicResult {
        name: topic.name,
        partitions: each(topic.partitions, |partition| {
            with!(delete_records_response::DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: -1,
                error_code: rejection.code,
            })
        }),
    }
    DescribeGroupsRequest.groups => groups:
    |group, rejection| describe_groups_response::DescribedGroup {
        group_id: group,
        error_code: rejection.code,
        error_message: rejection.message(6),
    }
    DescribeProducersRequest.topics => topics:
    |topic, rejection| describe_producers_response::TopicResponse {
        name: topic.name,
        partitions: each(topic.partition_indexes, |index| {
            with!(describe_producers_response::PartitionResponse {
                partition_index: index,
                error_code: rejection.code,
                error_message: rejection.message(0),
            })
        }),
    }
    DescribeTopicPartitionsRequest.topics => topics:
    |topic, rejection| describe_topic_partitions_response::DescribeTopicPartitionsResponseTopic {
        name: Some(topic.name),
        error_code: rejection.code,
    }
    DescribeTransactionsRequest.transactional_ids => transaction_states:
    |id, rejection| describe_transactions_response::TransactionState {
        transactional_id: id,
        error_code: rejection.code,
    }
    IncrementalAlterConfigsRequest.resources => responses, at most CONTROLLER_REQUEST_ENTRIES_MAX:
    |resource, rejection| incremental_alter_configs_response::AlterConfigsResourceResponse {
        error_code: rejection.code,
        error_message: rejection.message(0),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
    }
    ListOffsetsRequest.topics => topics:
    |topic, rejection| list_offsets_response::ListOffsetsTopicResponse {
        name: topic.name,
        partitions: each(topic.partitions, |partition| {
            with!(list_offsets_response::ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: rejection.code,
            })
        }),
    }
    OffsetForLeaderEpochRequest.topics => topics:
    |topic, rejection| offset_for_leader_epoch_response::OffsetForLeaderTopicResult {
        topic: topic.topic,
        partitions: each(topic.partitions, |partition| {
            with!(offset_for_leader_epoch_response::EpochEndOffset {
                partition: partition.partition,
                error_code: rejection.code,
            })
        }),
    }
    TxnOffsetCommitRequest.topics => topics; distinct commits:
    |topic, rejection| txn_offset_commit_response::TxnOffsetCommitResponseTopic {
        unknown_tagged_fields: txn_offset_commit::response_topic(&topic).unknown_tagged_fields,
        name: topic.name,
        partitions: each(topic.partitions, |partition| {
            with!(txn_offset_commit_response::TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: rejection.code,
            })
        }),
    }

    WriteTxnMarkersRequest.markers => markers; distinct markers:
    |marker, rejection| write_txn_markers_response::WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: each(marker.topics, |topic| {
            with!(write_txn_markers_response::WritableTxnMarkerTopicResult {
                name: topic.name,
                partitions: each(topic.partition_indexes, |index| {
                    with!(write_txn_markers_response::WritableTxnMarkerPartitionResult {
                        partition_index: index,
                        error_code: rejection.code,
                    })
                }),
            })
        }),
    }
}

/// Implements [`Limited`] for the share coordinator's APIs.
macro_rules! share_state {
    ($($request:ident => $schema:ident::$topic:ident $(; distinct $keys:ident)?,)*) => {$(
        per_entry! {
            $request.topics => results $(; distinct $keys)?:
            |topic, rejection| $schema::$topic {
                topic_id: topic.topic_id,
                partitions: each(topic.partitions, |it| with!($schema::PartitionResult {
                    partition: it.partition,
                    error_code: rejection.code,
                    error_message: rejection.message(0),
                })),
            }
        }
    )*};
}

share_state! {
    InitializeShareGroupStateRequest => initialize_share_group_state_response::InitializeStateResult,
    ReadShareGroupStateRequest => read_share_group_state_response::ReadStateResult; distinct reads,
    WriteShareGroupStateRequest => write_share_group_state_response::WriteStateResult,
    DeleteShareGroupStateRequest => delete_share_group_state_response::DeleteStateResult,
    ReadShareGroupStateSummaryRequest => read_share_group_state_summary_response::ReadStateSummaryResult,
}

impl Limited for AddPartitionsToTxnRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<AddPartitionsToTxnResponse> {
        use add_partitions_to_txn_response::{
            AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
        };
        // Only the versions that brokers send have a top-level error.
        let topics = each(rejection.request()?.v3_and_below_topics, |topic| {
            with!(AddPartitionsToTxnTopicResult {
                name: topic.name,
                results_by_partition: each(topic.partitions, |index| {
                    with!(AddPartitionsToTxnPartitionResult {
                        partition_index: index,
                        partition_error_code: rejection.code,
                    })
                }),
            })
        });
        Some(with!(AddPartitionsToTxnResponse {
            error_code: rejection.code,
            results_by_topic_v3_and_below: topics,
        }))
    }
}

impl Limited for ProduceRequest {
    const INLINE_MAX: usize = INLINE_DATA_ENTRIES_MAX;

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<ProduceResponse> {
        use produce_response::{PartitionProduceResponse, TopicProduceResponse};
        // With acks=0 the producer reads no response.
        let request = rejection.request().filter(|it| it.acks != 0)?;
        let responses = each(request.topic_data, |topic| {
            with!(TopicProduceResponse {
                name: topic.name,
                topic_id: topic.topic_id,
                partition_responses: each(topic.partition_data, |partition| {
                    with!(PartitionProduceResponse {
                        index: partition.index,
                        error_code: rejection.code,
                        base_offset: -1,
                        error_message: rejection.message(8),
                    })
                }),
            })
        });
        Some(with!(ProduceResponse {
            responses: responses
        }))
    }
}

impl Limited for FetchRequest {
    const ENTRIES_MAX: usize = FETCH_ENTRIES_MAX;
    const INLINE_MAX: usize = INLINE_DATA_ENTRIES_MAX;

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<FetchResponse> {
        use fetch_response::{FetchableTopicResponse, PartitionData};
        if rejection.version() >= 7 {
            return Some(with!(FetchResponse {
                error_code: rejection.code
            }));
        }
        let responses = each(rejection.request()?.topics, |topic| {
            with!(FetchableTopicResponse {
                topic: topic.topic,
                partitions: each(topic.partitions, |partition| {
                    with!(PartitionData {
                        partition_index: partition.partition,
                        error_code: rejection.code,
                        high_watermark: -1,
                    })
                }),
            })
        });
        Some(with!(FetchResponse {
            responses: responses
        }))
    }
}

impl Limited for AlterPartitionReassignmentsRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Self::Response> {
        use alter_partition_reassignments_response::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        };
        let error_message = rejection.message(0);
        let responses = each(rejection.request().unwrap_or_default().topics, |topic| {
            with!(ReassignableTopicResponse {
                name: topic.name,
                partitions: each(topic.partitions, |partition| {
                    with!(ReassignablePartitionResponse {
                        partition_index: partition.partition_index,
                        error_code: rejection.code,
                        error_message: rejection.message(0),
                    })
                }),
            })
        });
        Some(with!(AlterPartitionReassignmentsResponse {
            error_code: rejection.code,
            error_message: error_message,
            responses: responses,
        }))
    }
}

impl Limited for DescribeUserScramCredentialsRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Self::Response> {
        use describe_user_scram_credentials_response::DescribeUserScramCredentialsResult;
        let error_message = rejection.message(0);
        let users = rejection.request().and_then(|request| request.users);
        let results = each(users.unwrap_or_default(), |user| {
            with!(DescribeUserScramCredentialsResult {
                user: user.name,
                error_code: rejection.code,
                error_message: rejection.message(0),
            })
        });
        Some(with!(DescribeUserScramCredentialsResponse {
            error_code: rejection.code,
            error_message: error_message,
            results: results,
        }))
    }
}

impl Limited for MetadataRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<MetadataResponse> {
        let topics = each(rejection.request()?.topics?, |topic| {
            with!(metadata_response::MetadataResponseTopic {
                name: Some(topic.name.unwrap_or_default()),
                topic_id: topic.topic_id,
                error_code: rejection.code,
            })
        });
        Some(with!(MetadataResponse {
            topics: topics,
            error_code: rejection.code
        }))
    }
}

/// The limit on repeated partitions, if `partitions` exceeds it.
fn repeats<T: Ord>(partitions: impl Iterator<Item = T>) -> Option<Limit> {
    let mut seen = BTreeSet::new();
    let mut repeated = partitions.filter_map(|partition| seen.replace(partition));
    repeated.nth(REPEATED_PARTITIONS_MAX).map(|_| Limit {
        max: REPEATED_PARTITIONS_MAX,
        counted: "repeated partitions",
    })
}

fn deletions(request: &DeleteRecordsRequest) -> impl Iterator<Item = impl Ord> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|it| (it.partition_index, &topic.name))
    })
}

fn commits(request: &TxnOffsetCommitRequest) -> impl Iterator<Item = impl Ord> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|it| (it.partition_index, &topic.name, topic.topic_id()))
    })
}

fn reads(request: &ReadShareGroupStateRequest) -> impl Iterator<Item = impl Ord> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|it| (it.partition, &topic.topic_id))
    })
}

fn markers(request: &WriteTxnMarkersRequest) -> impl Iterator<Item = impl Ord> {
    request.markers.iter().flat_map(|marker| {
        marker.topics.iter().flat_map(|topic| {
            let indexes = topic.partition_indexes.iter();
            indexes.map(|index| (marker.producer_id, index, &topic.name))
        })
    })
}

impl Limited for OffsetCommitRequest {
    fn exceeded(&self) -> Option<Limit> {
        repeats(self.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|partition| (partition.partition_index, topic.topic_id, &topic.name))
        }))
    }

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<OffsetCommitResponse> {
        use offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
        let topics = each(rejection.request()?.topics, |topic| {
            with!(OffsetCommitResponseTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partitions: each(topic.partitions, |partition| {
                    with!(OffsetCommitResponsePartition {
                        partition_index: partition.partition_index,
                        error_code: rejection.code,
                    })
                }),
            })
        });
        Some(with!(OffsetCommitResponse { topics: topics }))
    }
}

impl Limited for OffsetDeleteRequest {
    fn exceeded(&self) -> Option<Limit> {
        repeats(self.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|partition| (partition.partition_index, &topic.name))
        }))
    }

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<OffsetDeleteResponse> {
        Some(with!(OffsetDeleteResponse {
            error_code: rejection.code
        }))
    }
}

impl Limited for OffsetFetchRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<OffsetFetchResponse> {
        use offset_fetch_response::{
            OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
        };
        if (2..8).contains(&rejection.version()) {
            return Some(with!(OffsetFetchResponse {
                error_code: rejection.code
            }));
        }
        // Version 1 lists topics, and versions from 8 on list groups.
        let request = rejection.request()?;
        let topics = each(request.topics.unwrap_or_default(), |topic| {
            with!(OffsetFetchResponseTopic {
                name: topic.name,
                partitions: each(topic.partition_indexes, |index| {
                    with!(OffsetFetchResponsePartition {
                        partition_index: index,
                        committed_offset: -1,
                        error_code: rejection.code,
                    })
                }),
            })
        });
        let groups = each(request.groups, |group| {
            with!(OffsetFetchResponseGroup {
                group_id: group.group_id,
                error_code: rejection.code
            })
        });
        Some(with!(OffsetFetchResponse {
            topics: topics,
            groups: groups
        }))
    }
}

impl Limited for FindCoordinatorRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<FindCoordinatorResponse> {
        if rejection.version() < 4 {
            return Some(with!(FindCoordinatorResponse {
                error_code: rejection.code,
                error_message: rejection.message(1),
            }));
        }
        let coordinators = each(rejection.request()?.coordinator_keys, |key| {
            with!(find_coordinator_response::Coordinator {
                key: key,
                node_id: -1,
                port: -1,
                error_code: rejection.code,
                error_message: rejection.message(4),
            })
        });
        Some(with!(FindCoordinatorResponse {
            coordinators: coordinators
        }))
    }
}

impl Limited for DeleteTopicsRequest {
    const ENTRIES_MAX: usize = CONTROLLER_REQUEST_ENTRIES_MAX;

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<DeleteTopicsResponse> {
        let request = rejection.request()?;
        let mut topics = each(request.topics, |topic| (topic.name, topic.topic_id));
        topics.extend(each(request.topic_names, |name| {
            (Some(name), Default::default())
        }));
        let responses = each(topics, |(name, topic_id)| {
            with!(delete_topics_response::DeletableTopicResult {
                name: name,
                topic_id: topic_id,
                error_code: rejection.code,
                error_message: rejection.message(5),
            })
        });
        Some(with!(DeleteTopicsResponse {
            responses: responses
        }))
    }
}

impl Limited for DescribeConfigsRequest {
    const INLINE_MAX: usize = INLINE_CONFIG_ENTRIES_MAX;

    fn exceeded(&self) -> Option<Limit> {
        let resources = self.resources.iter();
        let entries: BTreeSet<_> = resources
            .clone()
            .map(|it| {
                (
                    (it.resource_type, &it.resource_name),
                    &it.configuration_keys,
                )
            })
            .collect();
        let distinct: BTreeSet<_> = entries.iter().map(|(resource, _)| resource).collect();
        if entries.len() - distinct.len() > REPEATED_RESOURCES_MAX {
            return Some(Limit {
                max: REPEATED_RESOURCES_MAX,
                counted: "repeated resources",
            });
        }
        let others = resources.filter(|it| it.resource_type != ResourceType::Topic as i8);
        (others.count() > DESCRIBED_NON_TOPIC_RESOURCES_MAX).then_some(Limit {
            max: DESCRIBED_NON_TOPIC_RESOURCES_MAX,
            counted: "resources other than topics",
        })
    }

    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<DescribeConfigsResponse> {
        let results = each(rejection.request()?.resources, |resource| {
            with!(describe_configs_response::DescribeConfigsResult {
                error_code: rejection.code,
                error_message: rejection.message(0),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name,
            })
        });
        Some(with!(DescribeConfigsResponse { results: results }))
    }
}

impl Limited for AlterReplicaLogDirsRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<AlterReplicaLogDirsResponse> {
        use alter_replica_log_dirs_response::{
            AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
        };
        let dirs = rejection.request()?.dirs.into_iter();
        let results = each(dirs.flat_map(|dir| dir.topics).collect(), |topic| {
            with!(AlterReplicaLogDirTopicResult {
                topic_name: topic.name,
                partitions: each(topic.partitions, |index| {
                    with!(AlterReplicaLogDirPartitionResult {
                        partition_index: index,
                        error_code: rejection.code,
                    })
                }),
            })
        });
        Some(with!(AlterReplicaLogDirsResponse { results: results }))
    }
}

impl Limited for DescribeLogDirsRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<DescribeLogDirsResponse> {
        // Earlier versions report errors only for directories, which a request does not list.
        // As in Kafka, a caller without the right gets an empty list there.
        let is_denied = rejection.code == ErrorCode::ClusterAuthorizationFailed as i16;
        match rejection.version() >= 3 {
            true => Some(with!(DescribeLogDirsResponse {
                error_code: rejection.code
            })),
            false => is_denied.then(DescribeLogDirsResponse::default),
        }
    }
}

impl Limited for ElectLeadersRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<ElectLeadersResponse> {
        use elect_leaders_response::{PartitionResult, ReplicaElectionResult};
        let results = each(
            rejection.request()?.topic_partitions.unwrap_or_default(),
            |topic| {
                with!(ReplicaElectionResult {
                    topic: topic.topic,
                    partition_result: each(topic.partitions, |index| {
                        with!(PartitionResult {
                            partition_id: index,
                            error_code: rejection.code,
                            error_message: rejection.message(0),
                        })
                    }),
                })
            },
        );
        // Version 0 cannot report an error for a request that names no partition.
        (rejection.version() >= 1 || !results.is_empty()).then(|| {
            with!(ElectLeadersResponse {
                error_code: if rejection.version() >= 1 {
                    rejection.code
                } else {
                    0
                },
                replica_election_results: results,
            })
        })
    }
}

impl Limited for AlterUserScramCredentialsRequest {
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<AlterUserScramCredentialsResponse> {
        use alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
        let request = rejection.request()?;
        let mut users = each(request.deletions, |deletion| deletion.name);
        users.extend(each(request.upsertions, |upsertion| upsertion.name));
        let results = each(users, |user| {
            with!(AlterUserScramCredentialsResult {
                user: user,
                error_code: rejection.code,
                error_message: rejection.message(0),
            })
        });
        Some(with!(AlterUserScramCredentialsResponse {
            results: results
        }))
    }
}
