//! Broker registration, heartbeats, sessions and fencing (KIP-631), and the leader changes that
//! they cause.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest},
    metadata::{
        BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord,
        UnregisterBrokerRecord,
    },
};
use serde::{Deserialize, Serialize};

use super::{
    Controller, Decision, RequestError, Response, SelfRegistration,
    activation::NOT_REGISTERED,
    clocks::{self, WRONG_CLOCK},
    identity,
    leadership::{Election, Target},
    placement::default_directory,
};
use crate::{
    config::Value,
    limits::{BROKER_RECONNECT_GRACE, FENCING_RETRY_DELAY},
    metadata::{Endpoint, SupportedVersions, TopicImage},
    time::{Duration, Instant, Now},
};

/// The controller's in-memory state for one broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Session {
    /// When the session expires.
    expires_at: Instant,
    /// The metadata offset in the broker's last heartbeat.
    metadata_offset: i64,
    /// The metadata log end offset that a fenced broker must reach before it is unfenced, so that
    /// it knows which leaderships it has lost.
    catch_up_offset: i64,
    /// Whether there has been no heartbeat since the connection closed, or since this controller
    /// became active.
    is_disconnected: bool,
    /// How many milliseconds the broker's clock is ahead of this controller's, if reported.
    clock_skew_ms: Option<i64>,
    /// During controlled shutdown, the offset of the last record that moved its leaderships. It may
    /// stop once the other brokers have reached this offset.
    shutdown_offset: Option<i64>,
}

/// The sessions of all brokers, by id.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    all: BTreeMap<i32, Session>,
    /// The log end offset at activation. A broker fenced earlier has seen its fencing once it
    /// reaches this offset.
    activation_offset: i64,
    /// The brokers that were fenced or have shut down since their last heartbeat. A recording has
    /// them in the snapshot's trailer.
    #[serde(skip)]
    pub(super) given_up: BTreeSet<i32>,
}

/// A change in a broker's state that affects its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerChange {
    /// The broker may be elected from now on.
    Activated(i32),
    /// The broker is fenced or in controlled shutdown, and leaves the ISR.
    Deactivated(i32),
    /// Like `Deactivated`, but the broker also leaves the ELR, because it may have lost committed
    /// records.
    Removed(i32),
}

impl Controller {
    /// Starts a session for every unfenced broker, since a newly active controller has received no
    /// heartbeats. This includes the local node, which may have been a broker before, unless it is
    /// the only node.
    pub(super) fn open_sessions(&mut self, now: Now) {
        let due = now.monotonic.after(self.session_timeout());
        let others = self.image.alive_brokers().map(|broker| broker.id);
        let others = others.filter(|id| *id != self.settings.node_id || !self.settings.is_alone);
        let activation_offset = self.next_offset;
        let session = Session {
            expires_at: due,
            catch_up_offset: activation_offset,
            metadata_offset: -1,
            is_disconnected: true,
            clock_skew_ms: None,
            shutdown_offset: None,
        };
        self.sessions = Sessions {
            all: others.map(|id| (id, session)).collect(),
            activation_offset,
            given_up: BTreeSet::new(),
        };
    }

    /// The earliest session expiry of any unfenced broker.
    pub(super) fn session_due(&self) -> Option<Instant> {
        let live = self
            .sessions
            .all
            .iter()
            .filter(|(id, _)| self.is_unfenced(**id));
        live.map(|(_, session)| session.expires_at).min()
    }

    /// Handles a closed broker connection. The broker may keep serving clients until its session
    /// expires, so it must not be replaced earlier.
    ///
    /// `is_gone` means that its address now refuses connections. If it has also sent no heartbeat
    /// since the disconnect, its process has exited, and the session is cut to a short grace
    /// period.
    pub(super) fn on_broker_disconnected(&mut self, now: Now, broker_id: i32, is_gone: bool) {
        let Some(session) = self.sessions.all.get_mut(&broker_id) else {
            return;
        };
        if !is_gone {
            session.is_disconnected = true;
        } else if session.is_disconnected {
            session.expires_at = session
                .expires_at
                .min(now.monotonic.after(BROKER_RECONNECT_GRACE));
        }
    }

    /// The records that fence one broker whose session has expired.
    pub(super) fn fence_expired(&mut self, now: Now) -> Vec<MetadataRecord> {
        let due =
            |(id, session): (&i32, &Session)| (session.expires_at <= now.monotonic).then_some(*id);
        let due: Vec<i32> = self.sessions.all.iter().filter_map(due).collect();
        // Fence one broker at a time, because each fencing depends on the result of the previous
        // one.
        let Some(&id) = due.iter().find(|id| self.is_unfenced(**id)) else {
            return Vec::new();
        };
        if let Some(session) = self.sessions.all.get_mut(&id) {
            // Retry later in case the append is rejected.
            session.expires_at = now.monotonic.after(FENCING_RETRY_DELAY);
        }
        self.sessions.given_up.insert(id);
        tracing::warn!(broker = id, "broker session expired; fencing the broker");
        let records = self.fence(id);
        let end = self.next_offset + i64::try_from(records.len()).unwrap_or(i64::MAX);
        if let Some(session) = self.sessions.all.get_mut(&id) {
            session.catch_up_offset = end;
        }
        records
    }

    fn is_unfenced(&self, id: i32) -> bool {
        self.image.broker(id).is_some_and(|broker| !broker.fenced)
    }

    /// When the broker's session with this controller expires or has expired.
    pub(super) fn session_end(&self, id: i32) -> Option<Instant> {
        self.sessions.all.get(&id).map(|session| session.expires_at)
    }

    /// Whether another process with the id of `request` may be running; see [`identity`].
    fn is_duplicate(&self, now: Now, request: &BrokerRegistrationRequest) -> bool {
        let id = request.broker_id;
        let (Some(registered), Some(session)) = (self.image.broker(id), self.sessions.all.get(&id))
        else {
            return false;
        };
        let has_ended = session.expires_at <= now.monotonic
            || registered.fenced && self.sessions.given_up.contains(&id);
        let is_replaced = (session.is_disconnected || !registered.is_active())
            && identity::is_successor(self.settings.node_id, registered, request);
        !has_ended && !is_replaced
    }

    pub(super) fn session_timeout(&self) -> Duration {
        let ms = self.with_layers(|layers| layers.broker_value("broker.session.timeout.ms"));
        match ms {
            Some(Value::Integer(ms)) => Duration::from_millis(ms.max(1).cast_unsigned()),
            _ => Duration::from_secs(9),
        }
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
        let registered_broker = self.image.broker(id);
        if let Some(registered_broker) = registered_broker
            .filter(|registered_broker| registered_broker.incarnation == request.incarnation_id)
        {
            let broker_epoch = registered_broker.epoch;
            return Ok(Decision {
                records: Vec::new(),
                response: Response::Registered { broker_epoch },
            });
        }
        if self.is_duplicate(now, &request) {
            return Err(DUPLICATE);
        }
        let clock_skew_ms = clocks::ahead(&request.unknown_tagged_fields, now.wall);
        if clock_skew_ms.is_some_and(|ahead| clocks::is_wrong(ahead, self.other_clock_skews(id))) {
            return Err(WRONG_CLOCK);
        }
        self.check_directories(id, &request.log_dirs)?;
        let supports = |name: &Str, level: i16| {
            let mut features = request.features.iter();
            features.any(|feature| {
                let range = feature.min_supported_version..=feature.max_supported_version;
                feature.name == *name && range.contains(&level)
            })
        };
        let mut levels = self.image.features().iter();
        if !levels.all(|(name, level)| supports(name, *level)) {
            return Err(UNSUPPORTED);
        }
        // An unregistered broker counts as unclean: it may have hosted replicas and return with
        // another disk.
        let clean_shutdown = registered_broker.is_some_and(|registered_broker| {
            registered_broker.epoch == request.previous_broker_epoch
        });
        let session = self.renew_session(now, id, -1);
        (session.shutdown_offset, session.clock_skew_ms) = (None, clock_skew_ms);
        self.on_log_reports(id, &request.unknown_tagged_fields);
        let mut records = self.changes_on_registration(id, clean_shutdown, &request.log_dirs);
        let registered = self.register_broker(registration(request));
        let before = i64::try_from(records.len()).unwrap_or(i64::MAX);
        let mut broker_epoch = 0;
        records.extend(registered.records.into_iter().map(|record| match record {
            // The broker epoch is the offset of this record.
            MetadataRecord::RegisterBroker(mut record) => {
                record.broker_epoch += before;
                broker_epoch = record.broker_epoch;
                record.into()
            }
            record => record,
        }));
        Ok(Decision {
            records,
            response: Response::Registered { broker_epoch },
        })
    }

    /// The reported clock skews of the unfenced brokers, except `except` and the local node.
    fn other_clock_skews(&self, except: i32) -> impl Iterator<Item = i64> {
        let sessions = self.sessions.all.iter();
        let others = sessions.filter(move |(id, _)| {
            **id != except && **id != self.settings.node_id && self.is_unfenced(**id)
        });
        others.filter_map(|(_, session)| session.clock_skew_ms)
    }

    fn renew_session(&mut self, now: Now, id: i32, metadata_offset: i64) -> &mut Session {
        let due = now.monotonic.after(self.session_timeout());
        let catch_up_offset = self.sessions.activation_offset;
        self.sessions.given_up.remove(&id);
        let session = self.sessions.all.entry(id).or_insert(Session {
            expires_at: due,
            catch_up_offset,
            metadata_offset,
            is_disconnected: false,
            clock_skew_ms: None,
            shutdown_offset: None,
        });
        (
            session.expires_at,
            session.metadata_offset,
            session.is_disconnected,
        ) = (due, metadata_offset, false);
        session
    }

    /// Handles BrokerHeartbeat: renews the session, and fences, unfences or shuts down the broker.
    pub(super) fn heartbeat(
        &mut self,
        now: Now,
        request: &BrokerHeartbeatRequest,
    ) -> Result<Decision, RequestError> {
        let (id, metadata_offset) = (request.broker_id, request.current_metadata_offset);
        let broker = self.image.broker(id);
        let broker = broker.filter(|broker| broker.epoch == request.broker_epoch);
        let broker = broker.ok_or(STALE_EPOCH)?;
        let (was_fenced, epoch) = (broker.fenced, broker.epoch);
        let clock_skew_ms = clocks::ahead(&request.unknown_tagged_fields, now.wall);
        let session = self.renew_session(now, id, metadata_offset);
        session.clock_skew_ms = clock_skew_ms;
        let Session {
            shutdown_offset,
            catch_up_offset,
            ..
        } = *session;
        self.on_log_reports(id, &request.unknown_tagged_fields);
        self.on_leader_alive(id);
        let is_caught_up =
            metadata_offset >= epoch && (!was_fenced || metadata_offset + 1 >= catch_up_offset);
        let wants_to_serve = !request.want_shut_down && !request.want_fence;
        let (mut is_fenced, mut should_shut_down) = (was_fenced, false);
        let cordoned = self.cordon_directories(id, request.cordoned_log_dirs.as_deref());
        let lost = self.on_directories_offline(id, &request.offline_log_dirs);
        let mut records = if !lost.is_empty() {
            // Any other state change waits for the next heartbeat.
            lost
        } else if was_fenced {
            should_shut_down = request.want_shut_down;
            is_fenced = !(wants_to_serve && is_caught_up);
            match is_fenced {
                true => Vec::new(),
                false => self.unfence(id),
            }
        } else if request.want_shut_down && !request.want_fence && self.leads_any(id) {
            let records = self.begin_controlled_shutdown(id);
            let last = self.next_offset + i64::try_from(records.len()).unwrap_or(i64::MAX) - 1;
            self.renew_session(now, id, metadata_offset).shutdown_offset = Some(last);
            records
        } else if wants_to_serve {
            self.recover_partitions(id)
        } else if shutdown_offset.is_some_and(|at| self.lowest_metadata_offset(id) < at) {
            Vec::new()
        } else {
            (is_fenced, should_shut_down) = (true, request.want_shut_down);
            self.fence(id)
        };
        if should_shut_down || is_fenced && !was_fenced {
            self.sessions.given_up.insert(id);
        }
        records.extend(cordoned);
        let response = BrokerHeartbeatResponse {
            is_caught_up,
            is_fenced,
            should_shut_down,
            ..Default::default()
        };
        Ok(Decision {
            records,
            response: Response::Heartbeat(response),
        })
    }

    /// The lowest metadata offset of the other active brokers.
    fn lowest_metadata_offset(&self, except: i32) -> i64 {
        let sessions = self.sessions.all.iter().filter(|(id, _)| {
            **id != except
                && self
                    .image
                    .broker(**id)
                    .is_some_and(|broker| broker.is_active())
        });
        sessions
            .map(|(_, session)| session.metadata_offset)
            .min()
            .unwrap_or(i64::MAX)
    }

    fn leads_any(&self, id: i32) -> bool {
        let mut partitions = self
            .image
            .topics()
            .flat_map(|topic| topic.partitions.values());
        partitions.any(|partition| partition.leader == id)
    }

    fn fence(&self, id: i32) -> Vec<MetadataRecord> {
        let mut records = self.partition_changes(BrokerChange::Deactivated(id));
        records.extend(self.registration_change(id, |change| change.fenced = 1));
        records
    }

    fn unfence(&self, id: i32) -> Vec<MetadataRecord> {
        let mut records: Vec<_> = self
            .registration_change(id, |change| change.fenced = -1)
            .into_iter()
            .collect();
        records.extend(self.partition_changes(BrokerChange::Activated(id)));
        records
    }

    fn begin_controlled_shutdown(&self, id: i32) -> Vec<MetadataRecord> {
        let is_first_request = self
            .image
            .broker(id)
            .is_some_and(|broker| !broker.in_controlled_shutdown);
        let change = self.registration_change(id, |change| change.in_controlled_shutdown = 1);
        let mut records: Vec<_> = change.filter(|_| is_first_request).into_iter().collect();
        records.extend(self.partition_changes(BrokerChange::Deactivated(id)));
        records
    }

    /// Removes a broker's registration. A later broker with the same id is treated as new, with
    /// unknown data.
    pub(super) fn unregister_broker(&mut self, broker_id: i32) -> Result<Decision, RequestError> {
        let broker = self.image.broker(broker_id).ok_or(NOT_REGISTERED)?;
        let record = UnregisterBrokerRecord {
            broker_id,
            broker_epoch: broker.epoch,
            ..Default::default()
        };
        let mut records = self.partition_changes(BrokerChange::Removed(broker_id));
        records.push(record.into());
        // Keep the session, so that the broker is still fenced on expiry if this append is
        // rejected.
        Ok(Decision {
            records,
            response: Response::Done,
        })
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

    /// The partition changes for a broker that registers again, which removes it from the ISR.
    ///
    /// After an unclean shutdown it leaves the ELR too, even if it syncs every write: its disk may
    /// be an older copy. A replica whose directory is missing has no records.
    fn changes_on_registration(
        &self,
        id: i32,
        clean_shutdown: bool,
        log_dirs: &[Uuid],
    ) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics() {
            for (&index, partition) in &topic.partitions {
                let directory = partition
                    .directory(id)
                    .filter(|_| self.image.supports_directory_assignment());
                // A replica with a full disk is recorded as lost, so its directory cannot be
                // verified.
                let was_full = directory == Some(Uuid::LOST_DIR)
                    && partition.eligible_leader_replicas.contains(&id);
                let is_dir_missing = was_full
                    || directory.is_some_and(|id| !id.is_reserved() && !log_dirs.contains(&id));
                // The last known leader is not checked here, because it may be elected when it
                // returns.
                let is_unsafe_elr_member =
                    !clean_shutdown && partition.eligible_leader_replicas.contains(&id);
                if !is_dir_missing && !partition.is_in_sync(id) && !is_unsafe_elr_member {
                    continue;
                }
                let mut target = Target::of(partition).without(id);
                if is_dir_missing || !clean_shutdown {
                    target.unclean_broker = Some(id);
                }
                if is_dir_missing {
                    target.moved = Some((id, Uuid::LOST_DIR));
                }
                let may_lead = |replica: i32| replica != id && self.is_active(replica);
                records.extend(self.change_partition(topic, index, target, may_lead));
            }
        }
        records
    }

    /// The partition changes that follow from a broker's state change.
    fn partition_changes(&self, change: BrokerChange) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics() {
            for (&index, partition) in &topic.partitions {
                let mut target = Target::of(partition);
                let is_affected = match change {
                    BrokerChange::Activated(id) => {
                        partition.leader().is_none() && partition.has_replica(id)
                    }
                    BrokerChange::Deactivated(id) => partition.is_in_sync(id),
                    BrokerChange::Removed(id) => {
                        target.unclean_broker = Some(id);
                        partition.is_in_sync(id) || partition.eligible_leader_replicas.contains(&id)
                    }
                };
                if !is_affected {
                    continue;
                }
                if let BrokerChange::Deactivated(id) | BrokerChange::Removed(id) = change {
                    target = target.without(id);
                }
                let may_lead = |replica: i32| match change {
                    BrokerChange::Activated(id) if id == replica => true,
                    BrokerChange::Deactivated(id) | BrokerChange::Removed(id) if id == replica => {
                        false
                    }
                    _ => self.is_active(replica),
                };
                records.extend(self.change_partition(topic, index, target, may_lead));
            }
        }
        records
    }

    pub(super) fn is_active(&self, id: i32) -> bool {
        self.image
            .broker(id)
            .is_some_and(|broker| broker.is_active())
    }

    /// Whether `unclean.leader.election.enable` applies to the topic.
    pub(super) fn is_unclean_allowed(&self, topic: &TopicImage) -> bool {
        let configs = self.image.topic_configs(&topic.name);
        let key = "unclean.leader.election.enable";
        self.with_layers(|layers| layers.topic_value(key, configs)) == Some(Value::Boolean(true))
    }

    /// The record that moves a partition to `target` under its topic's configuration, or `None` if
    /// nothing changes.
    pub(super) fn change_partition(
        &self,
        topic: &TopicImage,
        index: i32,
        mut target: Target<'_>,
        may_lead: impl Fn(i32) -> bool,
    ) -> Option<MetadataRecord> {
        let configs = self.image.topic_configs(&topic.name);
        let min_isr = self.with_layers(|layers| layers.topic_value("min.insync.replicas", configs));
        if target.election == Election::Online && self.is_unclean_allowed(topic) {
            target.election = Election::Unclean;
        }
        let min_isr = match min_isr {
            Some(Value::Integer(min)) => usize::try_from(min).unwrap_or(1),
            _ => 1,
        };
        let min_isr = min_isr.clamp(1, target.replicas.len().max(1));
        let compare =
            |target: &Target<'_>| self.compare_logs((topic.id, index), target, min_isr, &may_lead);
        let min_isr = self.image.elr_enabled().then_some(min_isr);
        let directory = |id| default_directory(&self.image, id);
        let mut change = target.comparing_change(min_isr, &may_lead, directory, compare)?;
        if !self.image.supports_directory_assignment() {
            // This record version has no directories field.
            change.directories = None;
        }
        Some(MetadataRecord::from(PartitionChangeRecord {
            partition_id: index,
            topic_id: topic.id,
            ..change
        }))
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
