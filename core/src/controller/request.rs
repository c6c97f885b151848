//! The controller's requests, responses and errors.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use ottla_wire::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterConfigsRequest, AlterConfigsResponse,
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, AlterPartitionRequest,
    AlterPartitionResponse, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerHeartbeatRequest,
    BrokerHeartbeatResponse, BrokerRegistrationRequest, ControllerRegistrationRequest,
    CreateAclsRequest, CreateAclsResponse, CreateDelegationTokenRequest,
    CreateDelegationTokenResponse, CreatePartitionsRequest, CreatePartitionsResponse,
    CreateTopicsRequest, CreateTopicsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, ElectLeadersRequest, ElectLeadersResponse,
    ExpireDelegationTokenRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    RenewDelegationTokenRequest, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use ottla_wire::{ErrorCode, Str};
use serde::{Deserialize, Serialize};

use super::{AppendRejection, SelfRegistration};
use crate::{security::Principal, time::Timestamp};

/// A request to the controller. Client requests are passed as decoded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Create topics, or only validate them.
    #[serde(serialize_with = "crate::metadata::redact::create_topics")]
    CreateTopics(CreateTopicsRequest),
    /// Delete topics, by name or id.
    DeleteTopics(DeleteTopicsRequest),
    /// Add partitions to existing topics.
    CreatePartitions(CreatePartitionsRequest),
    /// Replace all configured values of resources.
    #[serde(serialize_with = "crate::metadata::redact::alter_configs")]
    AlterConfigs(AlterConfigsRequest),
    /// Change some configured values of resources (KIP-339).
    #[serde(serialize_with = "crate::metadata::redact::incremental_alter_configs")]
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
    /// Change the finalized levels of features (KIP-584).
    UpdateFeatures {
        /// The decoded request.
        request: UpdateFeaturesRequest,
        /// The request version. Version 0 uses `allow_downgrade`, and later ones `upgrade_type`.
        version: i16,
        /// The quorum's voters. All must support the new level, since any may become leader.
        voters: Vec<i32>,
        /// The current `kraft.version`, which is not in the image.
        quorum_level: i16,
    },
    /// Allocate a block of producer ids to a broker.
    AllocateProducerIds {
        /// The requesting broker.
        broker_id: i32,
        /// The broker epoch, or `None` if the broker is in the controller's own process.
        broker_epoch: Option<i64>,
    },
    /// Register a controller (KIP-919).
    RegisterController(ControllerRegistrationRequest),
    /// Register the local broker, initially fenced.
    RegisterBroker(Box<SelfRegistration>),
    /// Unfence a registered broker, so that it may lead and serve clients.
    UnfenceBroker {
        /// The broker to unfence.
        broker_id: i32,
    },
    /// Elect a restarted broker, in a new leader epoch, for each partition that it may lead.
    /// Handles one batch, and [`Response::Elected`] returns where to continue.
    ElectAfterRestart {
        /// The restarted broker.
        broker_id: i32,
        /// The topic and partition to start at, or `None` for the beginning.
        from: Option<(Str, i32)>,
    },
    /// `BrokerRegistration`: register a broker, initially fenced.
    TakeIn(Box<BrokerRegistrationRequest>),
    /// `BrokerHeartbeat`: renew a broker's session and update its state.
    Heartbeat(BrokerHeartbeatRequest),
    /// A leader proposes a new ISR.
    AlterPartition {
        /// The decoded request.
        request: AlterPartitionRequest,
        /// Whether the request version carries broker epochs (KIP-903).
        with_epochs: bool,
    },
    /// `AssignReplicasToDirs`: a broker reports the directories of its replicas, and which replicas
    /// are lost.
    AssignReplicas(AssignReplicasToDirsRequest),
    /// Run preferred or unclean leader elections.
    ElectLeaders(ElectLeadersRequest),
    /// Start or cancel partition reassignments.
    AlterReassignments(AlterPartitionReassignmentsRequest),
    /// List the ongoing reassignments.
    ListReassignments(ListPartitionReassignmentsRequest),
    /// Remove a broker's registration.
    UnregisterBroker {
        /// The broker to unregister.
        broker_id: i32,
    },
    /// Add ACLs.
    CreateAcls(CreateAclsRequest),
    /// Remove the ACLs that match filters.
    DeleteAcls(DeleteAclsRequest),
    /// Set or remove client quotas.
    AlterQuotas(AlterClientQuotasRequest),
    /// Set or remove SCRAM credentials.
    AlterScram(AlterUserScramCredentialsRequest),
    /// Create a delegation token at the request of a principal.
    CreateToken(Box<(CreateDelegationTokenRequest, Principal)>),
    /// Extend the life of a delegation token at the request of a principal.
    RenewToken(Box<(RenewDelegationTokenRequest, Principal)>),
    /// Shorten the life of a delegation token at the request of a principal.
    ExpireToken(Box<(ExpireDelegationTokenRequest, Principal)>),
    /// Leave the partitions whose logs a standalone node has lost without a leader.
    #[doc(hidden)]
    TakeOffline {
        /// The standalone node.
        broker_id: i32,
        /// The topic names and partition indexes.
        partitions: Vec<(Str, i32)>,
    },
    /// Set the cordoned log directories of a standalone node, which sends no heartbeats.
    #[doc(hidden)]
    Cordon {
        /// The standalone node.
        broker_id: i32,
        /// The ids of the directories.
        directories: Vec<ottla_wire::Uuid>,
    },
    /// Remove a controller's registration. The error is BROKER_ID_NOT_REGISTERED if there is none.
    #[doc(hidden)]
    UnregisterController {
        /// The controller to unregister.
        controller_id: i32,
    },
}

impl Request {
    /// Whether the request is rejected if its records exceed one batch. Requests for broker state,
    /// ISR and directory changes are never rejected for size.
    pub(super) fn is_bounded(&self) -> bool {
        !matches!(
            self,
            Self::TakeIn(_)
                | Self::Heartbeat(_)
                | Self::AlterPartition { .. }
                | Self::AssignReplicas(_)
                | Self::UnregisterBroker { .. }
                | Self::TakeOffline { .. }
        )
    }
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// A result for each topic, with its id and configuration.
    CreateTopics(CreateTopicsResponse),
    /// A result for each topic.
    DeleteTopics(DeleteTopicsResponse),
    /// A result for each topic.
    CreatePartitions(CreatePartitionsResponse),
    /// A result for each resource.
    AlterConfigs(AlterConfigsResponse),
    /// A result for each resource.
    IncrementalAlterConfigs(IncrementalAlterConfigsResponse),
    /// One result for all features.
    UpdateFeatures(UpdateFeaturesResponse),
    /// The block from [`Request::AllocateProducerIds`].
    ProducerIds(ProducerIdBlock),
    /// Whether the broker is caught up, is fenced, and may shut down.
    Heartbeat(BrokerHeartbeatResponse),
    /// The new state or an error for each partition.
    AlterPartition(AlterPartitionResponse),
    /// A result for each replica.
    AssignReplicas(AssignReplicasToDirsResponse),
    /// A result for each partition.
    ElectLeaders(ElectLeadersResponse),
    /// A result for each partition.
    AlterReassignments(AlterPartitionReassignmentsResponse),
    /// The partitions that are being reassigned.
    ListReassignments(ListPartitionReassignmentsResponse),
    /// The response to [`Request::RegisterBroker`] and [`Request::TakeIn`].
    Registered {
        /// The epoch that the broker must send in later requests.
        broker_epoch: i64,
    },
    /// The response to [`Request::ElectAfterRestart`].
    Elected {
        /// Where the next request must start, or `None` if all partitions are done.
        next: Option<(Str, i32)>,
    },
    /// Success, for requests that return no data.
    Done,
    /// A result for each ACL.
    CreateAcls(CreateAclsResponse),
    /// The removed ACLs of each filter.
    DeleteAcls(DeleteAclsResponse),
    /// A result for each entity.
    AlterQuotas(AlterClientQuotasResponse),
    /// A result for each user.
    AlterScram(AlterUserScramCredentialsResponse),
    /// The new token, without its principals.
    TokenCreated(Box<CreateDelegationTokenResponse>),
    /// The new expiry of a renewed or expired token.
    TokenExpiry(Timestamp),
    /// The request must wait for a broker's lease. The driver repeats it shortly.
    #[doc(hidden)]
    Deferred,
}

/// A range of producer ids that one broker may assign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    /// The first id of the block.
    pub first: i64,
    /// The number of ids in the block.
    pub length: i64,
}

/// An error that fails a whole request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct RequestError {
    /// The response's `error_code`.
    pub code: ErrorCode,
    /// The response's `error_message`.
    #[serde(skip)]
    pub message: &'static str,
}

impl RequestError {
    /// NOT_CONTROLLER: the sender must find the active controller and retry.
    #[must_use]
    pub const fn not_controller() -> Self {
        Self {
            code: ErrorCode::NotController,
            message: "This is not the correct controller for this cluster.",
        }
    }

    pub(super) const fn too_large() -> Self {
        Self {
            code: ErrorCode::PolicyViolation,
            message: "Unable to perform excessively large batch operation.",
        }
    }

    pub(super) const fn unwritable() -> Self {
        Self {
            code: ErrorCode::InvalidRequest,
            message: "The request holds a name or value that is too long for the metadata log.",
        }
    }

    /// The error for a request whose append the metadata log rejected.
    #[must_use]
    pub const fn append_rejected(why: AppendRejection) -> Self {
        match why {
            AppendRejection::Full => Self {
                code: ErrorCode::KafkaStorageError,
                message: "The disk of the metadata log is full; nothing was changed. Try again \
                          after freeing disk space.",
            },
            AppendRejection::Invalid => Self {
                code: ErrorCode::UnknownServerError,
                message: "The metadata log rejected the change; nothing was changed.",
            },
        }
    }
}

/// An error for one part of a request, such as a topic or a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// The result's `error_code`.
    pub code: ErrorCode,
    /// The result's `error_message`.
    pub message: Option<String>,
}

impl ApiError {
    /// An error with a specific message.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: Some(message.into()),
        }
    }

    /// An error with Kafka's default message for the code, or none if that is not listed here.
    #[must_use]
    pub fn plain(code: ErrorCode) -> Self {
        let message = match code {
            ErrorCode::UnknownTopicOrPartition => "This server does not host this topic-partition.",
            ErrorCode::UnknownTopicId => "This server does not host this topic ID.",
            ErrorCode::NotController => "This is not the correct controller for this cluster.",
            _ => {
                return Self {
                    code,
                    message: None,
                };
            }
        };
        Self::new(code, message)
    }

    /// The `error_code` and `error_message` fields of a response.
    #[must_use]
    pub fn into_fields(self) -> (i16, Option<Str>) {
        (self.code as i16, self.message.map(Str::from))
    }
}

/// The `error_code` and `error_message` for a result. Success has no message.
pub(super) fn fields<T>(result: Result<T, ApiError>) -> (i16, Option<Str>) {
    match result {
        Ok(_) => (ErrorCode::None as i16, None),
        Err(error) => error.into_fields(),
    }
}
