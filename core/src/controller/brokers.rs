//! Broker registration, heartbeats and fencing (KIP-631), which update the sessions, the leases
//! and the log reports.

use alloc::vec::Vec;

use ottla_wire::{
    ErrorCode, Str,
    messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest},
    metadata::MetadataRecord,
};

use super::{
    Controller, Decision, RequestError, Response, SelfRegistration,
    clocks::{self, WRONG_CLOCK},
    leases::may_hold_lease,
};
use crate::{
    metadata::{Endpoint, SupportedVersions},
    time::Now,
};

impl Controller {
    /// The records that fence one broker whose session has expired.
    pub(super) fn fence_expired(&mut self, now: Now) -> Vec<MetadataRecord> {
        let due = self.sessions.expired(self.cluster(), now);
        // Fence one broker at a time, because each fencing depends on the result of the previous
        // one.
        let Some(&id) = due.first() else {
            return Vec::new();
        };
        self.sessions.on_expiry(now, id);
        tracing::warn!(broker = id, "broker session expired; fencing the broker");
        let records = self.elector().fence(id);
        let end = self.writer.offset_after(&records);
        self.sessions.on_fenced(id, end);
        records
    }

    /// Handles BrokerRegistration. The broker stays fenced until it has caught up with the metadata
    /// log. It proves a clean shutdown by sending its previous epoch. Otherwise it may have lost
    /// records.
    pub(super) fn on_broker_registration(
        &mut self,
        now: Now,
        request: BrokerRegistrationRequest,
    ) -> Result<Decision, RequestError> {
        let id = request.broker_id;
        let registered_broker = self.image().broker(id);
        if let Some(registered_broker) = registered_broker
            .filter(|registered_broker| registered_broker.incarnation == request.incarnation_id)
        {
            let broker_epoch = registered_broker.epoch;
            return Ok(Decision {
                records: Vec::new(),
                response: Response::Registered { broker_epoch },
            });
        }
        if self.sessions.is_duplicate(self.cluster(), now, &request) {
            return Err(DUPLICATE);
        }
        let clock_skew_ms = clocks::ahead(&request.unknown_tagged_fields, now.wall);
        let others = || self.sessions.other_clock_skews(self.cluster(), id);
        if clock_skew_ms.is_some_and(|ahead| clocks::is_wrong(ahead, others())) {
            return Err(WRONG_CLOCK);
        }
        self.elector().check_directories(id, &request.log_dirs)?;
        let supports = |name: &Str, level: i16| {
            let mut features = request.features.iter();
            features.any(|feature| {
                let range = feature.min_supported_version..=feature.max_supported_version;
                feature.name == *name && range.contains(&level)
            })
        };
        let mut levels = self.image().features().iter();
        if !levels.all(|(name, level)| supports(name, *level)) {
            return Err(UNSUPPORTED);
        }
        // An unregistered broker counts as unclean: it may have hosted replicas and return with
        // another disk.
        let clean_shutdown = registered_broker.is_some_and(|registered_broker| {
            registered_broker.epoch == request.previous_broker_epoch
        });
        let due = now.monotonic.after(self.cluster().session_timeout());
        self.sessions.on_registration(id, due, clock_skew_ms);
        self.recovery
            .on_log_reports(self.writer.image(), id, &request.unknown_tagged_fields);
        let elector = self.elector();
        let mut records = elector.changes_on_registration(id, clean_shutdown, &request.log_dirs);
        let offset = self.writer.offset_after(&records);
        let mut decision = self
            .cluster()
            .register_broker(registration(request), offset);
        records.append(&mut decision.records);
        Ok(Decision {
            records,
            ..decision
        })
    }

    /// Handles BrokerHeartbeat: renews the session, and fences, unfences or shuts down the broker.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Now,
        mut request: BrokerHeartbeatRequest,
    ) -> Result<Decision, RequestError> {
        let (id, metadata_offset) = (request.broker_id, request.current_metadata_offset);
        let is_active = self.elector().is_active(id);
        self.leases.admit(now, &mut request, is_active)?;
        let broker = self.image().broker(id);
        let broker = broker.filter(|broker| broker.epoch == request.broker_epoch);
        let broker = broker.ok_or(STALE_EPOCH)?;
        let (was_fenced, epoch) = (broker.fenced, broker.epoch);
        let clock_skew_ms = clocks::ahead(&request.unknown_tagged_fields, now.wall);
        let due = now.monotonic.after(self.cluster().session_timeout());
        let catch_up_offset = self
            .sessions
            .on_heartbeat(id, due, metadata_offset, clock_skew_ms);
        self.recovery
            .on_log_reports(self.writer.image(), id, &request.unknown_tagged_fields);
        self.recovery.on_leader_alive(self.writer.image(), id);
        let is_caught_up =
            metadata_offset >= epoch && (!was_fenced || metadata_offset + 1 >= catch_up_offset);
        let wants_to_serve = !request.want_shut_down && !request.want_fence;
        let (mut is_fenced, mut should_shut_down) = (was_fenced, false);
        let elector = self.elector();
        let cordoned = elector.cordon_directories(id, request.cordoned_log_dirs.as_deref());
        let lost = elector.on_directories_offline(id, &request.offline_log_dirs);
        let mut records = if !lost.is_empty() {
            // Any other state change waits for the next heartbeat.
            lost
        } else if was_fenced {
            should_shut_down = request.want_shut_down;
            is_fenced = !(wants_to_serve && is_caught_up);
            match is_fenced {
                true => Vec::new(),
                false => elector.unfence(id),
            }
        } else if request.want_shut_down && !request.want_fence && elector.leads_any(id) {
            let records = elector.begin_controlled_shutdown(id);
            let last = self.writer.offset_after(&records) - 1;
            self.sessions.on_handover(id, last);
            records
        } else if wants_to_serve {
            elector.recover_partitions(id)
        } else if self.sessions.is_handing_over(self.cluster(), id) {
            Vec::new()
        } else {
            (is_fenced, should_shut_down) = (true, request.want_shut_down);
            elector.fence(id)
        };
        if should_shut_down || is_fenced && !was_fenced {
            self.sessions.give_up(id);
        }
        records.extend(cordoned);
        let log_end = self.writer.next_offset();
        let is_aware = self.leases.on_heartbeat(&request, log_end, &self.recovery);
        let response = BrokerHeartbeatResponse {
            is_caught_up: is_caught_up && is_aware,
            is_fenced,
            should_shut_down,
            ..Default::default()
        };
        Ok(Decision {
            records,
            response: Response::Heartbeat(response),
        })
    }

    /// Handles UnregisterBroker once the broker has no lease.
    pub(super) fn on_unregistration(
        &mut self,
        now: Now,
        id: i32,
    ) -> Result<Decision, RequestError> {
        if may_hold_lease(self.elector(), id) {
            return Ok(self.leases.on_leaving(now, id));
        }
        self.leases.on_unregistered(id);
        // Keep the session, so that the broker is still fenced on expiry if this append is
        // rejected.
        self.elector().unregister_broker(id)
    }
}

fn registration(request: BrokerRegistrationRequest) -> SelfRegistration {
    let endpoint =
        |listener: ottla_wire::messages::broker_registration_request::Listener| Endpoint {
            listener: listener.name,
            host: listener.host,
            port: listener.port,
            security_protocol: listener.security_protocol,
        };
    let feature = |feature: ottla_wire::messages::broker_registration_request::Feature| {
        let versions = SupportedVersions {
            min: feature.min_supported_version,
            max: feature.max_supported_version,
        };
        (feature.name, versions)
    };
    SelfRegistration {
        broker_id: request.broker_id,
        incarnation: request.incarnation_id,
        endpoints: request.listeners.into_iter().map(endpoint).collect(),
        features: request.features.into_iter().map(feature).collect(),
        rack: request.rack,
        log_dirs: request.log_dirs,
        // Heartbeats report these.
        cordoned_log_dirs: Vec::new(),
    }
}

const DUPLICATE: RequestError = RequestError {
    code: ErrorCode::DuplicateBrokerRegistration,
    message: "Another broker is registered with that broker id.",
};
pub(super) const STALE_EPOCH: RequestError = RequestError {
    code: ErrorCode::StaleBrokerEpoch,
    message: "The broker epoch is not that of the broker's registration.",
};
const UNSUPPORTED: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "The broker does not support the level of a feature that the cluster has finalized.",
};
