//! This node's role in the metadata quorum: the driver of [`ottla_core::quorum::Election`] (KRaft:
//! KIP-595, KIP-853, KIP-996).
//!
//! The state machine is behind a mutex, and any task that receives an event steps it. One task
//! executes the outputs in order: it writes `quorum-state`, sends requests and responses, and makes
//! the `__cluster_metadata` partition a leader or a follower. [`Quorum::leader`] publishes the
//! current leader, which the metadata task ([`crate::metadata`]) watches.
//!
//! Observers run the same machine. A node that knows no leader polls the voters in turn.

mod driver;
mod leader_discovery;
mod mismatches;
mod replicas;
mod voters;
mod wire;

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_client::{Peer, RequestError};
use ottla_core::{
    controller::Seed,
    limits::VOTER_FREE_BYTES_MIN,
    partition::Ticket,
    quorum::{
        Election, ElectionResponse, ElectionState, Input, LogEnd, Output, ReplicaKey, Request,
        Timing, VoterHistory,
    },
    time::Instant,
};
use ottla_io::{Disk, Io};
use ottla_wire::{
    ApiRequest, Str,
    messages::{ApiKey, ApiVersionsRequest},
    raft::VotersRecord,
};
use tokio::sync::{Notify, oneshot, watch};

use self::mismatches::Mismatches;
pub use self::replicas::ReplicaProgress;
pub use self::voters::{Voter, VoterChange, VoterChangeError, Voters, parse_voter, voter_entry};
pub(crate) use self::wire::{read_begin, read_end, read_vote};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::quorum::*;
use crate::{
    metadata::{ControllerEndpoint, SnapshotId},
    storage::{PartitionHandle, Storage},
};

/// The quorum configuration of one node.
#[derive(Clone, Debug)]
pub struct QuorumSettings {
    /// The cluster id, which every quorum request carries.
    pub cluster_id: Str,
    /// This node's id and directory id. [`Voters::canonical_key`] returns its key in the voter set.
    pub me: ReplicaKey,
    /// The advertised endpoint of this node's controller listener.
    pub endpoint: ControllerEndpoint,
    /// `controller.quorum.bootstrap.servers`: polled for the leader in addition to the voters.
    pub bootstrap: Vec<(String, u16)>,
    /// The path of `quorum-state`, which holds the persisted epoch and vote.
    pub path: PathBuf,
    /// The election and fetch timeouts.
    pub timing: Timing,
    /// `controller.quorum.request.timeout.ms`.
    pub request_timeout: Duration,
}

/// The quorum's leader and epoch, as known to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The highest known epoch.
    pub epoch: i32,
    /// The leader's node id; `None` while it is unknown.
    pub id: Option<i32>,
}

/// The maximum number of cached leader addresses.
const LEADER_ADDRESSES_MAX: usize = 1000;

impl State {
    /// Passes the voter set in effect at `log_end` to the election. Records below `committed` are
    /// known to be committed.
    fn update_voter_set(
        &mut self,
        (now, me): (Instant, ReplicaKey),
        (committed, log_end): (i64, i64),
        durable: LogEnd,
        out: &mut Vec<Output>,
    ) {
        let voters = Arc::clone(self.history.at(log_end));
        let removal = self
            .history
            .last_record_offset(log_end)
            .filter(|at| *at >= committed);
        let had_me = removal.is_some_and(|at| self.history.at(at).has(me));
        let is_leaving = had_me && !voters.has(me);
        let me = voters.canonical_key(me);
        let was_leaving = std::mem::replace(&mut self.is_leaving, is_leaving);
        if Arc::ptr_eq(&voters, &self.voters) {
            if is_leaving != was_leaving {
                let voters = voters.keys();
                let input = Input::Voters {
                    me,
                    voters,
                    is_leaving,
                };
                self.election.step(now, durable, input, out);
            }
            return;
        }
        for voter in voters.iter() {
            let before = self.voters.find(voter.key.id);
            if before.is_none_or(|before| before.endpoint != voter.endpoint) {
                // The new endpoint supersedes the address learned while this voter was leader.
                self.leader_addresses.remove(&voter.key.id);
            }
        }
        self.voters = voters;
        (self.changes, self.voters_changed) = (self.changes + 1, true);
        let fetches = std::mem::take(&mut self.fetches).into_values();
        let rekeyed = fetches.map(|fetched| (self.voters.canonical_key(fetched.key), fetched));
        self.fetches = rekeyed.collect();
        let voters = self.voters.keys();
        let input = Input::Voters {
            me,
            voters,
            is_leaving,
        };
        self.election.step(now, durable, input, out);
    }
}

/// Why a request to the quorum leader got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LeaderRequestError {
    /// No leader became known before the timeout, or its address is unknown.
    #[error("the metadata quorum has no leader")]
    NoLeader,
    /// The connection or the request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// A handle to this node's quorum state. Clones share the state.
pub struct Quorum<I: Io> {
    shared: Arc<Shared<I>>,
}

impl<I: Io> Clone for Quorum<I> {
    fn clone(&self) -> Self {
        let shared = Arc::clone(&self.shared);
        Self { shared }
    }
}

/// Three connections to one controller: for fast requests, for slow internal requests, and for
/// forwarded admin requests. Responses arrive in request order and a timeout closes the connection,
/// so only requests with the same timeout share one.
type Connections<I> = [Peer<I>; 3];

struct Shared<I: Io> {
    io: I,
    settings: QuorumSettings,
    storage: Storage<I>,
    log: PartitionHandle<I>,
    state: Mutex<State>,
    /// Wakes the driver task when there are outputs to execute or the next timer has changed.
    wakeup: Notify,
    /// Wakes leader discovery when the leader is unreachable or unknown.
    leader_unknown: Notify,
    leader: watch::Sender<Leader>,
    /// Receives the fatal error that stops the node.
    failed: watch::Sender<Option<Arc<str>>>,
    /// Connections by controller address, created on first use.
    peers: Mutex<BTreeMap<(String, u16), Connections<I>>>,
}

struct State {
    /// The voter sets in the log, by offset.
    history: VoterHistory<Arc<Voters>>,
    /// The voter set that the election currently uses.
    voters: Arc<Voters>,
    /// The number of voter set changes, used as the metadata partition's partition epoch.
    changes: i32,
    /// The voter set has changed since the metadata partition was last updated.
    voters_changed: bool,
    /// This node was removed from the voter set, and the removal may not be committed yet.
    is_leaving: bool,
    /// Leader addresses learned from other nodes. A leader may be missing from the local voter set.
    leader_addresses: BTreeMap<i32, (String, u16)>,
    election: Election,
    outputs: VecDeque<Output>,
    waiting: BTreeMap<Ticket, oneshot::Sender<ElectionResponse>>,
    next_ticket: u64,
    is_stopped: bool,
    /// The progress of each replica that fetches from this node. Two replicas may share a node id.
    fetches: BTreeMap<ReplicaKey, ReplicaProgress>,
    /// The latest local snapshot.
    snapshot: Option<SnapshotId>,
    mismatches: Mismatches,
}

impl<I: Io> Quorum<I> {
    /// Starts the quorum tasks. `state` is the persisted vote and epoch; `failed` receives fatal
    /// errors.
    pub(crate) fn start(
        io: I,
        settings: QuorumSettings,
        history: VoterHistory<Arc<Voters>>,
        state: ElectionState,
        storage: Storage<I>,
        log: PartitionHandle<I>,
        failed: watch::Sender<Option<Arc<str>>>,
    ) -> Self {
        let seed = Seed([io.random_u64(), io.random_u64()]);
        let voters = Arc::clone(history.at(i64::MAX));
        let (me, keys) = (voters.canonical_key(settings.me), voters.keys());
        let now = io.now().monotonic;
        let election = Election::new(now, me, keys, state, settings.timing, seed);
        let leader = Leader {
            epoch: state.epoch,
            id: None,
        };
        let shared = Arc::new(Shared {
            io: io.clone(),
            storage,
            log,
            state: Mutex::new(State {
                history,
                voters,
                changes: 0,
                voters_changed: false,
                is_leaving: false,
                leader_addresses: BTreeMap::new(),
                election,
                outputs: VecDeque::new(),
                waiting: BTreeMap::new(),
                next_ticket: 0,
                is_stopped: false,
                fetches: BTreeMap::new(),
                snapshot: None,
                mismatches: Mismatches::default(),
            }),
            wakeup: Notify::new(),
            leader_unknown: Notify::new(),
            leader: watch::channel(leader).0,
            failed,
            peers: Mutex::default(),
            settings,
        });
        let quorum = Self { shared };
        // This node may have been removed as a voter and still be needed to commit the removal.
        quorum.step(Input::Timer);
        io.spawn_detached("quorum", Box::pin(driver::run(quorum.clone())));
        io.spawn_detached(
            "find-controller",
            Box::pin(leader_discovery::run(quorum.clone())),
        );
        quorum
    }

    /// The configuration that the quorum was started with.
    #[must_use]
    pub fn settings(&self) -> &QuorumSettings {
        &self.shared.settings
    }

    /// Subscribes to the current leader and its changes.
    #[must_use]
    pub fn leader(&self) -> watch::Receiver<Leader> {
        self.shared.leader.subscribe()
    }

    /// Whether this node is the quorum leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.shared.leader.borrow().id == Some(self.shared.settings.me.id)
    }

    /// Whether this node is in the current voter set.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.voters().has(self.shared.settings.me)
    }

    /// The voter set in effect at the local log end, committed or not.
    #[must_use]
    pub fn voters(&self) -> Arc<Voters> {
        let offsets = self.shared.log.offsets_if_open();
        let state = self.state();
        match offsets {
            Some(offsets) => Arc::clone(state.history.at(offsets.log_end)),
            None => Arc::clone(&state.voters),
        }
    }

    /// The voter set in effect when the log ends at `log_end`.
    pub(crate) fn voters_at(&self, log_end: i64) -> Arc<Voters> {
        Arc::clone(self.state().history.at(log_end))
    }

    /// The offset of the latest VotersRecord; `None` if the log has none.
    pub(crate) fn voters_record_offset(&self) -> Option<i64> {
        self.state()
            .history
            .last_record_offset(self.shared.log.log_end())
    }

    /// Updates the voter history for an append at `offset`, finished or about to start.
    /// `voter_records` are the VotersRecords in that append.
    pub(crate) fn on_records_appended(&self, offset: i64, voter_records: Vec<(i64, VotersRecord)>) {
        let listener = &self.shared.settings.endpoint.name;
        let mut state = self.state();
        state.history.truncate(offset);
        let is_change = !voter_records.is_empty();
        for (at, record) in voter_records {
            tracing::info!(
                offset = at,
                voters = record.voters.len(),
                "the quorum voter set changed"
            );
            let voters = Arc::new(Voters::from_record(record, listener));
            state.history.add(at, voters);
        }
        drop(state);
        if is_change {
            // Apply the new voter set now if the log already has the records. The old voters may be
            // dead.
            self.step(Input::Timer);
        }
    }

    /// Drops the voter sets from `offset` on, unless the log still has those records.
    pub(crate) fn on_log_truncated(&self, offset: i64) {
        if self.shared.log.log_end() <= offset {
            self.state().history.truncate(offset);
        }
    }

    /// Resets the voter history: the log is about to restart at the end of a snapshot with these
    /// voters.
    pub(crate) fn on_log_reset(&self, offset: i64, voters: Option<VotersRecord>) {
        let listener = &self.shared.settings.endpoint.name;
        let voters = voters.map(|record| Arc::new(Voters::from_record(record, listener)));
        self.state().history.apply_snapshot(offset, voters);
    }

    /// A controller's address. A leader hint takes precedence over the voter set, because the
    /// controller may have moved after the end of the local log.
    pub(crate) fn address_of(&self, id: i32) -> Option<(String, u16)> {
        let state = self.state();
        let voter = state.voters.find(id).map(|voter| &voter.endpoint);
        let address = voter.map(|endpoint| (endpoint.host.clone(), endpoint.port));
        state.leader_addresses.get(&id).cloned().or(address)
    }

    /// Caches a leader's address from another node's request or response.
    pub(crate) fn cache_leader_address(&self, id: i32, host: &str, port: u16) {
        let leader_addresses = &mut self.state().leader_addresses;
        if leader_addresses.len() >= LEADER_ADDRESSES_MAX {
            // Later hints refill the cache.
            leader_addresses.clear();
        }
        leader_addresses.insert(id, (host.to_owned(), port));
    }

    fn peer(&self, id: i32) -> Option<Connections<I>> {
        Some(self.peer_at(self.address_of(id)?))
    }

    /// Creates an unshared connection to a controller.
    fn open(&self, (host, port): &(String, u16)) -> Peer<I> {
        let Shared { io, settings, .. } = &*self.shared;
        let name = format!("node-{}", settings.me.id);
        Peer::new(io.clone(), host, *port, &name, settings.request_timeout)
    }

    fn peer_at(&self, address: (String, u16)) -> Connections<I> {
        let mut peers = self
            .shared
            .peers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let known = peers.entry(address);
        let known = known.or_insert_with_key(|address| [(); 3].map(|()| self.open(address)));
        known.clone()
    }

    /// Handles an election request from another node. Returns `None` if this node cannot respond
    /// now.
    pub(crate) async fn handle_request(&self, request: Request) -> Option<ElectionResponse> {
        let request = self
            .neutralize_unknown_candidate(&request)
            .unwrap_or(request);
        let (sender, response) = oneshot::channel();
        let from = {
            let mut state = self.state();
            let ticket = Ticket(state.next_ticket);
            state.next_ticket += 1;
            state.waiting.insert(ticket, sender);
            ticket
        };
        if !self.step(Input::Asked { from, request }) {
            self.state().waiting.remove(&from);
        }
        response.await.ok()
    }

    /// Counts a request from a replica, other than a fetch of records, as a sign of life.
    pub(crate) fn on_replica_contact(&self, by: ReplicaKey) {
        if let Some(by) = self.voters().member(by) {
            self.step(Input::Fetched { by });
        }
    }

    /// Whether a request addressed to `voter` is for this node. After a disk replacement the node
    /// is a different voter, which does not have the old one's persisted vote.
    pub(crate) fn is_addressee(&self, voter: ReplicaKey) -> bool {
        let me = self.shared.settings.me;
        let knows_directory = !voter.directory_id.is_zero() && !me.directory_id.is_zero();
        (voter.id < 0 || voter.id == me.id)
            && (!knows_directory || voter.directory_id == me.directory_id)
    }

    /// Records that a metadata snapshot exists locally.
    pub(crate) fn on_snapshot(&self, id: SnapshotId) {
        let mut state = self.state();
        state.snapshot = state.snapshot.max(Some(id));
    }

    /// The latest local snapshot, if there is one.
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotId> {
        self.state().snapshot
    }

    /// The durable end of the local log. Elections use it because other nodes rely on the claimed
    /// records surviving a crash. An empty log that starts at the end of a snapshot takes the
    /// snapshot's epoch.
    fn durable_end(&self) -> Option<LogEnd> {
        let end = self.shared.log.durable_end()?;
        let snapshot = self.snapshot();
        let empty_log_snapshot =
            snapshot.filter(|id| end.epoch == 0 && end.offset == id.end_offset);
        let epoch = empty_log_snapshot.map_or(end.epoch, |id| id.epoch);
        Some(LogEnd { epoch, ..end })
    }

    /// Handles a fetch response from the leader of `epoch`. `committed` is its high watermark, if
    /// it sent one.
    pub(crate) fn on_leader_response(&self, epoch: i32, committed: Option<i64>) {
        self.step(Input::LeaderAnswered {
            epoch,
            settled: committed,
        });
    }

    /// Reports that the leader of `epoch` is unreachable or denies being leader.
    pub(crate) fn on_leader_unreachable(&self, epoch: i32) {
        self.step(Input::LeaderLost { epoch });
        self.shared.leader_unknown.notify_one();
    }

    /// Handles another node's report of the current epoch and leader.
    pub(crate) fn on_leader_hint(&self, epoch: i32, leader: Option<i32>) {
        self.step(Input::HeardOf { epoch, leader });
    }

    /// Sends a request to the quorum leader. If no leader is known, waits up to `timeout` for one.
    ///
    /// # Errors
    /// If no response arrives within `timeout`. The request may still have taken effect.
    pub async fn call_leader<R: ApiRequest>(
        &self,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<R::Response, LeaderRequestError> {
        let mut leader = self.leader();
        let known = async { leader.wait_for(|leader| leader.id.is_some()).await.ok()?.id };
        let id = self.shared.io.timeout(timeout, known).await.flatten();
        let address = id.and_then(|id| self.address_of(id));
        let address = address.ok_or(LeaderRequestError::NoLeader)?;
        let [fast, slow, admin] = self.peer_at(address.clone());
        let connection = match R::KEY {
            ApiKey::DescribeQuorum => fast,
            // A new voter must catch up first, and the caller chooses the timeout for that.
            ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter | ApiKey::UpdateRaftVoter => {
                self.open(&address)
            }
            key if key.on_broker() => admin,
            _ => slow,
        };
        let (_, response) = connection.call(timeout, build).await?;
        Ok(response)
    }

    /// Sends ApiVersions to a prospective voter, on the listener that this node would use to reach
    /// it.
    pub(crate) async fn probe_api_versions(
        &self,
        endpoints: &[ControllerEndpoint],
    ) -> Result<(), RequestError> {
        let listener = &self.shared.settings.endpoint.name;
        let mut named = endpoints.iter().filter(|one| one.name == *listener);
        let endpoint = named.next().or(endpoints.first());
        let endpoint = endpoint.ok_or(RequestError::NotSent)?;
        let [peer, ..] = self.peer_at((endpoint.host.clone(), endpoint.port));
        let build = |_| ApiVersionsRequest {
            client_software_name: Str::from_static("ottla"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        let timeout = self.shared.settings.request_timeout;
        peer.call::<ApiVersionsRequest>(timeout, build).await?;
        Ok(())
    }

    /// Whether [`Quorum::stop`] has finished.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state().is_stopped
    }

    /// Completes when the leader changes or the connection to the leader closes.
    pub async fn leader_moved(&self) {
        let mut leader = self.leader();
        let id = leader.borrow_and_update().id;
        let lost = async {
            match id.and_then(|id| self.peer(id)) {
                Some([_, slow, _]) => slow.lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = leader.changed() => {}
            () = lost => {}
        }
    }

    /// Resigns if this node is leader, notifies the voters, and stops the quorum tasks.
    pub(crate) async fn stop(&self) {
        let me = self.shared.settings.me;
        self.resign();
        let mut leader = self.leader();
        let resigned = async {
            leader
                .wait_for(|leader| leader.id != Some(me.id))
                .await
                .is_ok()
        };
        let timeout = self.shared.settings.request_timeout;
        self.shared.io.timeout(timeout, resigned).await;
        self.state().is_stopped = true;
        self.shared.wakeup.notify_one();
        self.shared.leader_unknown.notify_one();
    }

    /// Gives up leadership and proposes the other voters as successors.
    pub(crate) fn resign(&self) {
        let successors = self.others();
        self.step(Input::Resign { successors });
    }

    /// Whether there is enough disk space to persist a vote and to act as leader.
    pub(crate) async fn has_disk_space(&self) -> bool {
        let dir = self.shared.settings.path.parent();
        let dir = dir.unwrap_or(Path::new("."));
        let free = self.shared.io.disk().free_space(dir).await;
        // While the reserve is in use, free space is for operations that reclaim space. A leader in
        // that state would hand over leadership immediately.
        !self.shared.storage.is_metadata_dir_low_on_space()
            && free.map_or(true, |free| free >= VOTER_FREE_BYTES_MIN)
    }

    /// Hands leadership to another voter, if there is one, because this node cannot write now.
    pub(crate) fn yield_leadership(&self) {
        let successors = self.others();
        if !successors.is_empty() {
            self.step(Input::Yield { successors });
        }
    }

    fn others(&self) -> Vec<ReplicaKey> {
        let voters = self.voters();
        let me = voters.canonical_key(self.shared.settings.me);
        let keys = voters.keys().into_iter();
        keys.filter(|voter| *voter != me).collect()
    }

    /// Steps the election. Returns false if the input needs the log end and that is unknown now.
    fn step(&self, input: Input) -> bool {
        let needs_log = matches!(
            input,
            Input::Asked { .. } | Input::Answered { .. } | Input::Timer
        );
        let (log, log_end) = (self.durable_end(), self.shared.log.log_end());
        let offsets = self.shared.log.offsets_if_open();
        let committed = offsets.map_or(0, |offsets| offsets.high_watermark);
        if log.is_none() && needs_log {
            return false;
        }
        let now = self.shared.io.now().monotonic;
        let mut out = Vec::new();
        let mut state = self.state();
        if let Some(log) = log {
            let me = self.shared.settings.me;
            state.update_voter_set((now, me), (committed, log_end), log, &mut out);
        }
        let log = log.unwrap_or_default();
        state.election.step(now, log, input, &mut out);
        state.outputs.extend(out);
        drop(state);
        self.shared.wakeup.notify_one();
        true
    }

    fn next_timer(&self) -> Option<Instant> {
        self.state().election.next_timer()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
