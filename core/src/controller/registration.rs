//! The records that register a controller or a broker, and that start a single-node cluster.

use alloc::vec::Vec;

use ottla_wire::messages::ControllerRegistrationRequest;
use ottla_wire::messages::controller_registration_request::{Feature, Listener};
use ottla_wire::metadata::register_broker_record::{BrokerEndpoint, BrokerFeature};
use ottla_wire::metadata::register_controller_record::{ControllerEndpoint, ControllerFeature};
use ottla_wire::metadata::{
    BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord, RegisterBrokerRecord,
    RegisterControllerRecord, UnregisterControllerRecord,
};
use ottla_wire::{ErrorCode, Str, Uuid};
use serde::{Deserialize, Serialize};

use super::request::Response;
use super::{ClusterView, Decision, RequestError};
use crate::limits;
use crate::metadata::{Endpoint, PartitionImage, SupportedVersions, features};

/// The data that a broker registers at start-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SelfRegistration {
    /// `node.id`.
    pub broker_id: i32,
    /// A random id that differs for each run of the process.
    pub incarnation: Uuid,
    /// The advertised listeners.
    pub endpoints: Vec<Endpoint>,
    /// The supported levels, by feature name.
    pub features: Vec<(Str, SupportedVersions)>,
    /// `broker.rack`.
    pub rack: Option<Str>,
    /// The ids of the log directories.
    pub log_dirs: Vec<Uuid>,
    /// The log directories that accept no new replicas (KIP-1066).
    pub cordoned_log_dirs: Vec<Uuid>,
}

/// The features of this broker, as registrations list them.
#[must_use]
pub fn broker_features() -> Vec<(Str, SupportedVersions)> {
    let all = features::FINALIZED.iter().chain([&features::KRAFT]);
    all.map(|feature| (Str::from_static(feature.name), feature.supported))
        .collect()
}

impl ClusterView<'_> {
    /// Registers a new or restarted controller (KIP-919).
    pub(super) fn register_controller(
        &self,
        request: ControllerRegistrationRequest,
    ) -> Result<Decision, RequestError> {
        if !self.image.supports_controller_registration() {
            return Err(TOO_OLD);
        }
        let endpoint = |listener: Listener| ControllerEndpoint {
            name: listener.name,
            host: listener.host,
            port: listener.port,
            security_protocol: listener.security_protocol,
            ..Default::default()
        };
        let feature = |feature: Feature| ControllerFeature {
            name: feature.name,
            min_supported_version: feature.min_supported_version,
            max_supported_version: feature.max_supported_version,
            ..Default::default()
        };
        let record = RegisterControllerRecord {
            controller_id: request.controller_id,
            incarnation_id: request.incarnation_id,
            zk_migration_ready: request.zk_migration_ready,
            end_points: request.listeners.into_iter().map(endpoint).collect(),
            features: request.features.into_iter().map(feature).collect(),
            ..Default::default()
        };
        // A retry after a lost response writes nothing.
        let is_known = self.image.controllers().any(|known| *known == record);
        Ok(Decision {
            records: (!is_known).then(|| record.into()).into_iter().collect(),
            response: Response::Done,
        })
    }

    /// Removes the registration of a controller that is gone (KIP-1312). One that still runs
    /// registers again.
    pub(super) fn unregister_controller(
        &self,
        controller_id: i32,
    ) -> Result<Decision, RequestError> {
        let reject = |code, message| Err(RequestError { code, message });
        if controller_id == self.settings.node_id {
            let message = "Controller cannot unregister itself while it is active.";
            return reject(ErrorCode::InvalidRequest, message);
        }
        if self.image.metadata_version() < features::UNREGISTRATION_METADATA_VERSION_MIN {
            let message =
                "The current MetadataVersion is too old to support controller unregistration.";
            return reject(ErrorCode::UnsupportedVersion, message);
        }
        let mut known = self.image.controllers();
        if !known.any(|it| it.controller_id == controller_id) {
            let message = "The controller is not currently registered.";
            return reject(ErrorCode::BrokerIdNotRegistered, message);
        }
        let record = UnregisterControllerRecord {
            controller_id,
            ..Default::default()
        };
        Ok(Decision {
            records: Vec::from([record.into()]),
            response: Response::Done,
        })
    }

    /// The broker's epoch is the offset of its record.
    pub(super) fn register_broker(&self, broker: SelfRegistration, broker_epoch: i64) -> Decision {
        let record = RegisterBrokerRecord {
            broker_id: broker.broker_id,
            incarnation_id: broker.incarnation,
            broker_epoch,
            end_points: broker
                .endpoints
                .into_iter()
                .map(|e| BrokerEndpoint {
                    name: e.listener,
                    host: e.host,
                    port: e.port,
                    security_protocol: e.security_protocol,
                    ..Default::default()
                })
                .collect(),
            features: broker
                .features
                .into_iter()
                .map(|(name, versions)| BrokerFeature {
                    name,
                    min_supported_version: versions.min,
                    max_supported_version: versions.max,
                    ..Default::default()
                })
                .collect(),
            rack: broker.rack,
            fenced: true,
            log_dirs: if self.image.metadata_version() >= 17 {
                broker.log_dirs
            } else {
                Vec::new()
            },
            cordoned_log_dirs: Some(broker.cordoned_log_dirs).filter(|cordoned| {
                !cordoned.is_empty() && self.image.supports_cordoned_directories()
            }),
            ..Default::default()
        };
        Decision {
            records: Vec::from([record.into()]),
            response: Response::Registered { broker_epoch },
        }
    }

    pub(super) fn unfence_broker(&self, broker_id: i32) -> Result<Decision, RequestError> {
        let broker = self.image.broker(broker_id).ok_or(NOT_REGISTERED)?;
        let record = BrokerRegistrationChangeRecord {
            broker_id,
            broker_epoch: broker.epoch,
            fenced: -1,
            ..Default::default()
        };
        let is_needed = broker.fenced;
        Ok(Decision {
            records: is_needed.then(|| record.into()).into_iter().collect(),
            response: Response::Done,
        })
    }

    /// Elects a restarted broker in a new leader epoch. It may have lost unsynced records, and the
    /// new epoch lets consumers detect the truncation (KIP-320). It must be in the ISR or ELR, or
    /// be the last known leader if both are empty.
    pub(super) fn elect_after_restart(
        &self,
        broker_id: i32,
        from: Option<&(Str, i32)>,
    ) -> Decision {
        let (topic, start) = from.map_or(("", 0), |(topic, index)| (topic.as_str(), *index));
        let mut records = Vec::new();
        let mut next = None;
        'topics: for topic_image in self.image.topics_from(topic) {
            let start = if topic_image.name == *topic { start } else { 0 };
            for (&index, partition) in topic_image.partitions.range(start..) {
                if records.len() == limits::RECORDS_PER_METADATA_REQUEST_MAX {
                    next = Some((topic_image.name.clone(), index));
                    break 'topics;
                }
                if let Some(change) = election_change(partition, broker_id) {
                    records.push(MetadataRecord::from(PartitionChangeRecord {
                        partition_id: index,
                        topic_id: topic_image.id,
                        ..change
                    }));
                }
            }
        }
        Decision {
            records,
            response: Response::Elected { next },
        }
    }

    pub(super) fn registration_change(
        &self,
        broker_id: i32,
        set: impl FnOnce(&mut BrokerRegistrationChangeRecord),
    ) -> Option<MetadataRecord> {
        let mut change = BrokerRegistrationChangeRecord {
            broker_id,
            broker_epoch: self.image.broker(broker_id)?.epoch,
            ..Default::default()
        };
        set(&mut change);
        Some(change.into())
    }
}

/// The change that elects `broker`, or `None` if it is not eligible.
fn election_change(partition: &PartitionImage, broker: i32) -> Option<PartitionChangeRecord> {
    let has_no_candidates =
        partition.isr.is_empty() && partition.eligible_leader_replicas.is_empty();
    let eligible = partition.is_in_sync(broker)
        || partition.eligible_leader_replicas.contains(&broker)
        || has_no_candidates && partition.last_known_elr.contains(&broker);
    let has_other_leader = partition.leader().is_some_and(|leader| leader != broker);
    if !eligible || !partition.has_replica(broker) || has_other_leader {
        return None;
    }
    let mut change = PartitionChangeRecord {
        leader: broker,
        ..Default::default()
    };
    if !partition.is_in_sync(broker) {
        change.isr = Some(Vec::from([broker]));
        change.eligible_leader_replicas = Some(Vec::new());
        change.last_known_elr = Some(Vec::new());
    }
    Some(change)
}

pub(super) const NOT_REGISTERED: RequestError = RequestError {
    code: ErrorCode::BrokerIdNotRegistered,
    message: "The given broker ID was not registered.",
};
const TOO_OLD: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "The current MetadataVersion is too old to support controller registrations.",
};
