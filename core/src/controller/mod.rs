//! The controller state machine, which makes every change to the cluster metadata (KIP-500,
//! KIP-631).
//!
//! A request is validated against an image that includes all uncommitted records. Its records are
//! applied to that image immediately, and appended. Once the append is committed, the records are
//! published to the broker and the response is sent. A response therefore never reports a change
//! that is not in the log.
//!
//! If an append fails, all uncommitted records are reverted, newest first. Their requests fail with
//! NOT_CONTROLLER, and the controller is a standby until it is elected again. If the log rejects an
//! append without writing anything (a full disk), the records are reverted and the requests fail
//! too, but the controller stays active.
//!
//! | role | request | `Committed` | `AppendRefused` | `AppendFailed` |
//! | --- | --- | --- | --- | --- |
//! | standby | rejected with NOT_CONTROLLER | counted towards the next snapshot | ignored | ignored |
//! | active | validated and appended | published, response sent | uncommitted records reverted; active | uncommitted records reverted; standby |

mod acls;
mod activation;
mod alter_partition;
mod balance;
mod brokers;
mod clocks;
mod configs;
mod directories;
mod elect_leaders;
mod features;
mod identity;
mod invariants;
pub(crate) mod leadership;
mod leases;
mod names;
mod partitions;
mod placement;
pub(crate) mod probe;
mod quotas;
mod random;
mod reachability;
mod reassign;
mod recorded;
mod recovery;
mod request;
mod resource_configs;
mod scram;
mod tokens;
mod topics;
mod types;

#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ottla_wire::metadata::MetadataRecord;
use serde::{Deserialize, Serialize};

pub use activation::{SelfRegistration, broker_features};
pub use clocks::clock_field;
pub use directories::{LAST_IN_SYNC, intact_replica_field};
#[doc(hidden)]
pub use identity::Succession;
pub use names::{InvalidTopicName, is_internal, validate_topic_name};
pub use random::Seed;
pub use reachability::Reachability;
#[doc(hidden)]
pub use recovery::{LogReport, LogReports, LogSummary, log_reports_field};
pub use request::{ApiError, ProducerIdBlock, Request, RequestError, Response};
pub use resource_configs::{CLIENT_METRICS_KEYS, GROUP_KEYS, ResourceConfigKey};
pub use tokens::token_owner;
pub use types::{AppendRejection, ControllerSettings, Input, Output, TimerReason};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::controller::*;
use crate::config::Layers;
use crate::limits;
use crate::marks;
use crate::metadata::{
    ConfigResource, MetadataDelta, MetadataImage, ReplayError, TransactionBuffer, Undo,
    record_version,
};
use crate::partition::Ticket;
use crate::time::{Instant, Now};

/// The number of producer ids allocated to a broker at a time.
pub const PRODUCER_ID_BLOCK_SIZE: i64 = 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Role {
    Standby,
    Active { epoch: i32 },
}

/// An uncommitted append.
#[derive(Debug, Serialize, Deserialize)]
struct InFlight {
    last_offset: i64,
    #[serde(with = "crate::redact::records")]
    records: Arc<[MetadataRecord]>,
    undo: Vec<Undo>,
    /// The response to the request that produced the records.
    reply: Option<(Ticket, Response)>,
    /// Responses to later requests that wrote nothing. They depend only on this append being
    /// committed.
    read_only_replies: Vec<(Ticket, Response)>,
}

/// The records and the response that result from a request.
struct Decision {
    records: Vec<MetadataRecord>,
    response: Response,
}

/// The controller state machine. The module documentation describes its contract.
#[derive(Debug, Serialize, Deserialize)]
pub struct Controller {
    settings: ControllerSettings,
    role: Role,
    /// Includes uncommitted records.
    image: MetadataImage,
    transactions: TransactionBuffer,
    next_offset: i64,
    in_flight: VecDeque<InFlight>,
    committed: i64,
    bytes_since_snapshot: u64,
    snapshot_end: i64,
    snapshot_due: Option<Instant>,
    sessions: brokers::Sessions,
    elections: balance::PeriodicElections,
    activation: activation::Activation,
    token_sweep_at: Instant,
    /// A recording has it in the snapshot's trailer.
    #[serde(skip)]
    recovery: recovery::Recovery,
    /// Also in the trailer.
    #[serde(skip)]
    leases: leases::Leases,
}

impl Controller {
    /// Creates a standby controller with an empty image.
    #[must_use]
    pub fn new(settings: ControllerSettings) -> Self {
        Self {
            settings,
            role: Role::Standby,
            image: MetadataImage::new(),
            transactions: TransactionBuffer::default(),
            next_offset: 0,
            in_flight: VecDeque::new(),
            committed: -1,
            bytes_since_snapshot: 0,
            snapshot_end: 0,
            snapshot_due: None,
            sessions: brokers::Sessions::default(),
            elections: balance::PeriodicElections::default(),
            activation: activation::Activation::default(),
            token_sweep_at: Instant::default(),
            recovery: recovery::Recovery::default(),
            leases: leases::Leases::default(),
        }
    }

    /// The settings passed to [`Controller::new`].
    #[must_use]
    pub const fn settings(&self) -> &ControllerSettings {
        &self.settings
    }

    /// The image, including uncommitted records.
    #[must_use]
    pub const fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// The quorum epoch if this controller is active, or `None` on a standby.
    #[must_use]
    pub const fn active_epoch(&self) -> Option<i32> {
        match self.role {
            Role::Active { epoch } => Some(epoch),
            Role::Standby => None,
        }
    }

    /// When the driver must next pass [`Input::Timer`], and why.
    #[must_use]
    pub fn next_timer(&self) -> Option<(Instant, TimerReason)> {
        let snapshot = self.snapshot_due.map(|at| (at, TimerReason::Snapshot));
        let session = self.session_due().map(|at| (at, TimerReason::Session));
        let election = self.election_due().map(|at| (at, TimerReason::Election));
        let tokens = self
            .token_sweep_due()
            .map(|at| (at, TimerReason::TokenSweep));
        let active_only = [session, election, tokens].into_iter().flatten();
        active_only
            .filter(|_| self.active_epoch().is_some())
            .chain(snapshot)
            .min_by_key(|due| due.0)
    }

    /// Handles one input and appends the resulting outputs to `out`. An error means that the log is
    /// inconsistent, and the node must stop.
    pub fn step(
        &mut self,
        now: Now,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        let sampled = crate::probe::ENABLED.then(|| (self.abstract_state(), probe::kind(&input)));
        self.recovery.now = now.monotonic;
        match input {
            Input::Replay { offset, record } => self.replay(offset, record)?,
            Input::BecameLeader {
                epoch,
                log_end,
                bootstrap,
            } => {
                self.activate(epoch, log_end, &bootstrap, out)?;
                self.open_sessions(now);
                self.reset_leases(now, log_end);
                self.recovery = recovery::Recovery::starting_at(now.monotonic);
                self.elections = balance::PeriodicElections::starting_at(now.monotonic);
            }
            Input::Request {
                ticket,
                request,
                seed,
            } => self.request(now, ticket, request, seed, out)?,
            Input::Committed { last_offset, bytes } => {
                self.commit(now, last_offset, bytes, out);
            }
            Input::AppendRefused { why } => {
                self.revert_uncommitted(RequestError::append_rejected(why), out)
            }
            Input::AppendFailed => {
                self.role = Role::Standby;
                self.revert_uncommitted(RequestError::not_controller(), out);
            }
            Input::BrokerLost { broker_id, is_gone } => {
                self.on_broker_disconnected(now, broker_id, is_gone)
            }
            Input::SnapshotTaken { end_offset } => {
                self.snapshot_end = self.snapshot_end.max(end_offset);
            }
            Input::Timer => self.on_timer(now, out)?,
        }
        if let Some(sampled) = sampled {
            probe::MACHINE.report(sampled, self.abstract_state());
        }
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
        Ok(())
    }

    fn on_timer(&mut self, now: Now, out: &mut Vec<Output>) -> Result<(), ReplayError> {
        if self.snapshot_due.is_some_and(|due| due <= now.monotonic) {
            self.snapshot(out);
        }
        if self.active_epoch().is_some() {
            self.append_activation_records(out)?;
            let records = self.fence_expired(now);
            self.append_in_parts(records, None, out)?;
            let records = self.elect_preferred(now);
            self.append_in_parts(records, None, out)?;
            let records = self.elect_leaderless(now);
            self.append_in_parts(records, None, out)?;
            let records = self.remove_expired_tokens(now);
            self.append_in_parts(records, None, out)?;
        }
        Ok(())
    }

    /// Reserves the next offset for a quorum control record, and returns it.
    pub fn reserve(&mut self) -> i64 {
        let last_offset = self.next_offset;
        self.next_offset += 1;
        self.in_flight.push_back(InFlight {
            last_offset,
            records: Arc::new([]),
            undo: Vec::new(),
            reply: None,
            read_only_replies: Vec::new(),
        });
        last_offset
    }

    fn replay(&mut self, offset: i64, record: MetadataRecord) -> Result<(), ReplayError> {
        let image = &mut self.image;
        let mut ignored = MetadataDelta::default();
        self.transactions.feed(offset, record, |record| {
            image.replay(record, &mut ignored).map(|_| ())
        })?;
        self.next_offset = self.next_offset.max(offset + 1);
        self.committed = self.committed.max(offset);
        Ok(())
    }

    /// Becomes active. An empty log gets the bootstrap records (KIP-778) in a transaction
    /// (KIP-868). A transaction that the previous leader left open is aborted.
    fn activate(
        &mut self,
        epoch: i32,
        log_end: i64,
        bootstrap: &[MetadataRecord],
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        self.role = Role::Active { epoch };
        self.next_offset = log_end;
        self.committed = log_end - 1;
        let is_empty = self.image == MetadataImage::new();
        let left_open = self.transactions.open_since().is_some();
        self.transactions = TransactionBuffer::default();
        let records = self.activation_records(is_empty, left_open, bootstrap);
        self.start_activation(records, out)
    }

    fn request(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        seed: Seed,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        let Role::Active { .. } = self.role else {
            let answer = Err(RequestError::not_controller());
            out.push(Output::Reply { ticket, answer });
            return Ok(());
        };
        self.append_activation_records(out)?;
        let is_bounded = request.is_bounded();
        let decided = self.decide(now, request, seed);
        let checked = decided.and_then(|decision| {
            if is_bounded {
                self.check_size(&decision.records)?;
            }
            Ok(decision)
        });
        match checked {
            Ok(Decision { records, response }) => {
                self.append_in_parts(records, Some((ticket, response)), out)
            }
            Err(error) => {
                out.push(Output::Reply {
                    ticket,
                    answer: Err(error),
                });
                Ok(())
            }
        }
    }

    /// Checks that the records fit one batch. An oversized append would fail in the log, so a
    /// single request could stop the controller.
    fn check_size(&self, records: &[MetadataRecord]) -> Result<(), RequestError> {
        check_count(records)?;
        let version = self.image.metadata_version();
        let mut bytes = limits::BATCH_HEADER_BYTES;
        for record in records {
            let value = record
                .to_bytes(record_version(record, version))
                .map_err(|_| RequestError::unwritable())?;
            bytes += value.len() + limits::METADATA_RECORD_OVERHEAD_BYTES;
            if bytes > limits::METADATA_BATCH_BYTES_MAX {
                return Err(RequestError::too_large());
            }
        }
        Ok(())
    }

    fn decide(&mut self, now: Now, request: Request, seed: Seed) -> Result<Decision, RequestError> {
        Ok(match request {
            Request::CreateTopics(request) => self.create_topics(&request, seed)?,
            Request::DeleteTopics(request) => self.delete_topics(&request),
            Request::CreatePartitions(request) => self.create_partitions(&request, seed)?,
            Request::AlterConfigs(request) => self.alter_configs(&request)?,
            Request::IncrementalAlterConfigs(request) => {
                self.incremental_alter_configs(&request)?
            }
            Request::UpdateFeatures {
                request,
                version,
                voters,
                quorum_level,
            } => self.update_features(&request, version, &voters, quorum_level),
            Request::AllocateProducerIds {
                broker_id,
                broker_epoch,
            } => self.allocate_producer_ids(broker_id, broker_epoch)?,
            Request::RegisterController(request) => self.register_controller(request)?,
            Request::RegisterBroker(registration) => self.register_broker(*registration),
            Request::UnfenceBroker { broker_id } => self.unfence_broker(broker_id)?,
            Request::ElectAfterRestart { broker_id, from } => {
                self.elect_after_restart(broker_id, from.as_ref())
            }
            Request::TakeOffline {
                broker_id,
                partitions,
            } => self.take_offline(broker_id, &partitions),
            Request::TakeIn(request) => self.on_broker_registration(now, *request)?,
            Request::Heartbeat(request) => self.on_heartbeat(now, request)?,
            Request::AlterPartition {
                request,
                with_epochs,
            } => self.unless_leased(self.alter_partitions(&request, with_epochs)?)?,
            Request::AssignReplicas(request) => self.assign_replicas(&request)?,
            Request::ElectLeaders(request) => self.elect_leaders(&request)?,
            Request::AlterReassignments(request) => {
                self.after_handover(self.alter_reassignments(&request)?)
            }
            Request::ListReassignments(request) => self.list_reassignments(&request),
            Request::UnregisterBroker { broker_id } => self.on_unregistration(now, broker_id)?,
            Request::CreateAcls(request) => self.create_acls(&request, seed),
            Request::DeleteAcls(request) => self.delete_acls(&request)?,
            Request::AlterQuotas(request) => self.alter_quotas(&request),
            Request::AlterScram(request) => self.alter_scram(&request),
            Request::CreateToken(it) => self.create_token(now.wall, (&it.0, &it.1), seed)?,
            Request::RenewToken(it) => {
                self.renew_token(now.wall, (&it.0.hmac, &it.1), it.0.renew_period_ms)?
            }
            Request::ExpireToken(it) => {
                self.expire_token(now.wall, (&it.0.hmac, &it.1), it.0.expiry_time_period_ms)?
            }
        })
    }

    fn allocate_producer_ids(
        &self,
        broker_id: i32,
        broker_epoch: Option<i64>,
    ) -> Result<Decision, RequestError> {
        let registered = self.image.broker(broker_id).map(|broker| broker.epoch);
        if broker_epoch.is_some() && broker_epoch != registered {
            return Err(brokers::STALE_EPOCH);
        }
        let first = self.image.next_producer_id();
        let record = ottla_wire::metadata::ProducerIdsRecord {
            broker_id,
            broker_epoch: registered.unwrap_or(-1),
            next_producer_id: first + PRODUCER_ID_BLOCK_SIZE,
            ..Default::default()
        };
        Ok(Decision {
            records: Vec::from([record.into()]),
            response: Response::ProducerIds(ProducerIdBlock {
                first,
                length: PRODUCER_ID_BLOCK_SIZE,
            }),
        })
    }

    /// Appends the records in as many batches as needed. A client request always fits one batch.
    fn append_in_parts(
        &mut self,
        mut records: Vec<MetadataRecord>,
        reply: Option<(Ticket, Response)>,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        while records.len() > limits::RECORDS_PER_METADATA_REQUEST_MAX {
            let rest = records.split_off(limits::RECORDS_PER_METADATA_REQUEST_MAX);
            self.append(core::mem::replace(&mut records, rest), None, out)?;
        }
        self.append(records, reply, out)
    }

    /// Applies and appends the records. A response without records waits for all pending appends,
    /// because it may depend on them.
    fn append(
        &mut self,
        records: Vec<MetadataRecord>,
        reply: Option<(Ticket, Response)>,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        if records.is_empty() {
            match (reply, self.in_flight.back_mut()) {
                (Some(reply), Some(last)) => last.read_only_replies.push(reply),
                (Some((ticket, response)), None) => out.push(Output::Reply {
                    ticket,
                    answer: Ok(response),
                }),
                (None, _) => {}
            }
            return Ok(());
        }
        let mut delta = MetadataDelta::default();
        let mut undo = Vec::with_capacity(records.len());
        for (offset, record) in (self.next_offset..).zip(&records) {
            self.track_deposed_leader(record, offset);
            self.track_complete_replicas(record);
            match self.image.replay(record, &mut delta) {
                Ok(step) => undo.push(step),
                Err(error) => {
                    for step in undo.into_iter().rev() {
                        self.image.undo(step);
                    }
                    return Err(error);
                }
            }
        }
        let records: Arc<[MetadataRecord]> = records.into();
        let base_offset = self.next_offset;
        let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
        self.next_offset += count;
        self.in_flight.push_back(InFlight {
            last_offset: self.next_offset - 1,
            records: Arc::clone(&records),
            undo,
            reply,
            read_only_replies: Vec::new(),
        });
        out.push(Output::Append {
            base_offset,
            records,
        });
        Ok(())
    }

    fn commit(&mut self, now: Now, last_offset: i64, bytes: u64, out: &mut Vec<Output>) {
        let done = |batch: &mut InFlight| batch.last_offset <= last_offset;
        let reply = |(ticket, response)| Output::Reply {
            ticket,
            answer: Ok(response),
        };
        while let Some(batch) = self.in_flight.pop_front_if(done) {
            self.committed = batch.last_offset;
            out.extend(batch.read_only_replies.into_iter().map(reply));
            out.push(Output::Publish {
                last_offset: batch.last_offset,
                records: batch.records,
            });
            out.extend(batch.reply.map(reply));
        }
        self.on_activation_committed(last_offset);
        // On a standby, every replayed record is committed.
        self.committed = self.committed.max(last_offset);
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_add(bytes);
        if self.bytes_since_snapshot >= self.settings.max_bytes_between_snapshots {
            self.snapshot(out);
        } else if self.snapshot_due.is_none() {
            let interval = self.settings.max_snapshot_interval;
            self.snapshot_due = interval.map(|interval| now.monotonic.after(interval));
        }
    }

    /// Reverts all uncommitted records, and fails the requests that wait for them.
    fn revert_uncommitted(&mut self, error: RequestError, out: &mut Vec<Output>) {
        marks::METADATA_TAKEN_BACK.reach();
        let mut tickets = Vec::new();
        while let Some(batch) = self.in_flight.pop_back() {
            for step in batch.undo.into_iter().rev() {
                self.image.undo(step);
            }
            let replies = batch.read_only_replies.into_iter().rev().chain(batch.reply);
            tickets.extend(replies.map(|(ticket, _)| ticket));
        }
        self.next_offset = self.committed + 1;
        self.on_activation_reverted();
        let replies = tickets.into_iter().rev();
        out.extend(replies.map(|ticket| Output::Reply {
            ticket,
            answer: Err(error),
        }));
    }

    fn snapshot(&mut self, out: &mut Vec<Output>) {
        let end_offset = self.committed + 1;
        self.bytes_since_snapshot = 0;
        self.snapshot_due = None;
        if end_offset > self.snapshot_end {
            out.push(Output::Snapshot { end_offset });
        }
    }

    /// Calls `read` with this node's configuration layers, which supply the topic defaults.
    fn with_layers<T>(&self, read: impl FnOnce(&Layers<'_>) -> T) -> T {
        read(&Layers {
            broker: self
                .image
                .configs(&ConfigResource::broker(self.settings.node_id)),
            cluster: self.image.configs(&ConfigResource::broker_default()),
            file: &self.settings.file,
        })
    }
}

/// Checks the per-request record limit. Callers check while they generate records, so that a small
/// request for many partitions fails early.
fn check_count(records: &[MetadataRecord]) -> Result<(), RequestError> {
    if records.len() > limits::RECORDS_PER_METADATA_REQUEST_MAX {
        return Err(RequestError::too_large());
    }
    Ok(())
}
