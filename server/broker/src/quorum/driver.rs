//! The task that executes the election's outputs.

use std::{io::ErrorKind, pin::pin, time::Duration};

use futures_util::future::{Either, select};
use ottla_client::Peer;
use ottla_core::quorum::{ElectionState, Input, Output, ReplicaKey, Request};
use ottla_io::{Io, clock::wait_for_timer};
use ottla_wire::ErrorCode;

use super::{Leader, Quorum, QuorumState, metadata_partition, wire};
use crate::{buggify, storage::Leadership};

/// The back-off while the metadata log is being reopened.
const LOG_WAIT: Duration = Duration::from_millis(100);

/// The back-off before retrying a `quorum-state` write on a full disk.
const FULL_DISK_WAIT: Duration = Duration::from_millis(100);

/// How often a granted pre-vote checks whether the other voters have responded.
const GRANT_WAIT: Duration = Duration::from_millis(5);

/// Runs until the quorum stops or `quorum-state` cannot be written.
pub(super) async fn run<I: Io>(quorum: Quorum<I>) {
    let io = quorum.shared.io.clone();
    loop {
        while let Some(output) = { quorum.state().outputs.pop_front() } {
            buggify::pause!(io, LATE_ELECTION_OUTPUT);
            if let Err(error) = quorum.execute(output).await {
                tracing::error!(%error, "cannot persist the vote and epoch in quorum-state");
                let why = format!("quorum-state cannot be written: {error}");
                quorum.shared.failed.send_replace(Some(why.into()));
                return;
            }
        }
        quorum.write_observer_state().await;
        quorum.update_partition_voters();
        if quorum.state().is_stopped {
            return;
        }
        let timer = wait_for_timer(&io, quorum.next_timer());
        let is_due = {
            let wakeup = pin!(quorum.shared.wakeup.notified());
            matches!(select(wakeup, pin!(timer)).await, Either::Right(_))
        };
        if quorum.is_leader() && buggify::EARLY_RESIGNATION.is_forced() {
            quorum.yield_leadership();
        }
        if is_due && !quorum.step(Input::Timer) {
            io.sleep(LOG_WAIT).await;
        } else if is_due {
            quorum.remind_silent_voters();
        }
    }
}

impl<I: Io> Quorum<I> {
    async fn execute(&self, output: Output) -> std::io::Result<()> {
        match output {
            Output::Persist { id, state } => {
                // An observer that has not voted has promised nothing. If it kept a foreign
                // leader's epoch, it would reject its own leader afterwards.
                let can_wait = !self.is_voter() && state.voted.is_none() && !state.is_newcomer;
                self.state().unwritten = can_wait.then_some(state);
                if !can_wait {
                    self.write(state).await?;
                }
                self.step(Input::Persisted { id });
            }
            Output::Reply {
                to,
                mut answer,
                candidate,
            } => {
                let is_up_to_date = |log| self.durable_end().is_some_and(|own| own <= log);
                answer.accepted &= candidate.is_none_or(is_up_to_date);
                if let Some(waiting) = { self.state().waiting.remove(&to) } {
                    // The requester may have disconnected.
                    let _ = waiting.send(answer);
                }
            }
            Output::Send { to, request } => {
                if let Some([peer, ..]) = self.peer(to.id) {
                    self.send(peer, to, request);
                }
            }
            Output::Lead { epoch } => {
                self.state().first_election = None;
                let leader_role = self.leader_role(epoch);
                self.publish_leader(epoch, Some(self.shared.settings.me.id), leader_role);
            }
            Output::Follow { epoch, leader } => {
                self.publish_leader(epoch, Some(leader), Leadership::Elsewhere { epoch, leader });
            }
            Output::Detach { epoch } => {
                self.publish_leader(epoch, None, Leadership::Nowhere { epoch });
                // A new leader notifies only the voters, so other nodes must look for it.
                self.shared.leader_unknown.notify_one();
            }
        }
        Ok(())
    }

    /// This node's role as leader of the current voter set.
    fn leader_role(&self, epoch: i32) -> Leadership {
        let mut state = self.state();
        state.partition_epoch = state.members.partition_epoch();
        Leadership::Here {
            epoch,
            version: state.partition_epoch,
            members: state.members.partition_replicas(),
        }
    }

    /// Passes a changed voter set to the metadata partition, within the same epoch.
    fn update_partition_voters(&self) {
        let is_current = {
            let state = self.state();
            state.partition_epoch == state.members.partition_epoch()
        };
        if is_current || !self.is_leader() {
            return;
        }
        let epoch = self.shared.leader.borrow().epoch;
        let leader_role = self.leader_role(epoch);
        let storage = &self.shared.storage;
        storage.set_leadership(&metadata_partition(), leader_role);
    }

    fn publish_leader(&self, epoch: i32, id: Option<i32>, leadership: Leadership) {
        self.state().members.on_leader_change();
        let new = Leader { epoch, id };
        if *self.shared.leader.borrow() != new {
            tracing::info!(
                epoch,
                leader = id.unwrap_or(-1),
                "the metadata quorum's leader or epoch changed"
            );
        }
        self.shared
            .storage
            .set_leadership(&metadata_partition(), leadership);
        self.shared.leader.send_replace(new);
    }

    /// Writes an observer's state if its leader is verified.
    async fn write_observer_state(&self) {
        let verified = self.shared.verified.borrow().map(|leader| leader.epoch);
        let state = self
            .state()
            .unwritten
            .take_if(|it| Some(it.epoch) == verified);
        let (disk, path) = (self.shared.io.disk(), &self.shared.settings.path);
        if let Some(state) = state
            && let Err(error) = self.state_file(state).write(disk, path).await
        {
            tracing::warn!(%error, "cannot record the leader and epoch in quorum-state");
        }
    }

    fn state_file(&self, state: ElectionState) -> QuorumState {
        let voters = self.voters();
        let ids = || voters.iter().map(|voter| voter.key.id).collect();
        QuorumState::of(state, voters.record().is_none().then(ids))
    }

    async fn write(&self, state: ElectionState) -> std::io::Result<()> {
        let state = self.state_file(state);
        let (io, path) = (&self.shared.io, &self.shared.settings.path);
        loop {
            match state.write(io.disk(), path).await {
                // Until space is free, this node neither votes nor follows. It still needs the
                // leader's id, to ask the leader to fence it.
                Err(error)
                    if error.kind() == ErrorKind::StorageFull && !self.state().is_stopped =>
                {
                    if self.shared.storage.release_reserve_for_metadata().await {
                        continue;
                    }
                    tracing::warn!(%error, "the disk is full; this node cannot vote in or follow the metadata quorum");
                    self.publish_unpersisted_leader();
                    io.sleep(FULL_DISK_WAIT).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Publishes the leader before the election state is persisted.
    fn publish_unpersisted_leader(&self) {
        let ElectionState { epoch, leader, .. } = self.state().election.state();
        let me = self.shared.settings.me.id;
        if let Some(id) = leader.filter(|id| *id != me) {
            let new = Leader {
                epoch,
                id: Some(id),
            };
            let changes = |known: &mut Leader| std::mem::replace(known, new) != new;
            self.shared.leader.send_if_modified(changes);
            // No fetch can compare the logs now, and the broker must still reach its controller.
            self.shared.verified.send_replace(Some(new));
        }
    }

    fn remind_silent_voters(&self) {
        let (epoch, silent) = {
            let (election, now) = (&self.state().election, self.shared.io.now().monotonic);
            (election.state().epoch, election.silent_voters(now))
        };
        let leader = self.settings().me.id;
        for to in silent {
            // On the shared connection, attempts to reach a dead host would queue up.
            if let Some(address) = self.address_of(to.id) {
                self.send(
                    self.open(&address),
                    to,
                    Request::BeginEpoch { epoch, leader },
                );
            }
        }
    }

    /// Whether a pre-vote that was just granted counts.
    async fn grant_counts(&self) -> bool {
        let (io, timeout) = (&self.shared.io, self.settings().timing.election);
        let arrived = io.now().monotonic;
        loop {
            let counts = match &mut self.state().first_election {
                Some(first) => first.counts(io.now().monotonic, arrived, timeout),
                None => Some(true),
            };
            match counts {
                Some(counts) => return counts,
                None => io.sleep(GRANT_WAIT).await,
            }
        }
    }

    fn send(&self, peer: Peer<I>, to: ReplicaKey, request: Request) {
        let is_pre_vote = matches!(request, Request::Vote { pre_vote: true, .. });
        if is_pre_vote && let Some(first) = &mut self.state().first_election {
            first.on_request(to.id);
        }
        let quorum = self.clone();
        let call = async move {
            let answer = wire::send_request(&peer, &quorum.shared.settings, to, &request).await;
            if is_pre_vote && let Some(first) = &mut quorum.state().first_election {
                first.on_outcome(
                    to.id,
                    matches!(answer, Ok((it, ErrorCode::None)) if !it.accepted),
                );
            }
            match answer {
                Ok((answer, code)) => {
                    if is_pre_vote && answer.accepted && !quorum.grant_counts().await {
                        return;
                    }
                    quorum.log_rejection(to.id, code);
                    let (voter, answer) = (to, quorum.screen(&request, answer));
                    quorum.step(Input::Answered {
                        voter,
                        request,
                        answer,
                    });
                }
                // The election retries on its next timer.
                Err(error) => tracing::debug!(voter = to.id, %error, "request to voter failed"),
            }
        };
        self.shared.io.spawn_detached("ask-voter", Box::pin(call));
    }
}
