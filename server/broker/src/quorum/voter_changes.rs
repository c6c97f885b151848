//! The driver of [`VoterChanges`] (KIP-853).
//!
//! Any task submits a change through [`Quorum::change_voters`]. The controller's task owns the
//! [`VoterChangeDriver`], because it assigns the offsets of the metadata log.

use std::{collections::BTreeMap, time::Duration};

use ottla_core::{
    controller::RequestError,
    limits::VOTER_CATCH_UP_POLL_INTERVAL,
    partition::Ticket,
    quorum::{
        ReplicaKey, VoterChange,
        voter_changes::{Ack, Input, Output, VoterChanges},
    },
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, raft::VotersRecord, records::ControlRecord};
use tokio::sync::{mpsc, oneshot};

use super::{Quorum, quorum_records};

type Responder = oneshot::Sender<Result<(), RequestError>>;

/// A submitted voter change.
pub(crate) struct VoterRequest(VoterChange, Ack, Responder);

impl<I: Io> Quorum<I> {
    /// Changes the voter set, if this node is the active controller. Completes at the point that
    /// `ack` selects.
    pub(crate) async fn change_voters(
        &self,
        change: VoterChange,
        ack: Ack,
    ) -> Result<(), RequestError> {
        let (sender, response) = oneshot::channel();
        let request = VoterRequest(change, ack, sender);
        // A request that is dropped closes its response channel.
        let _ = self.shared.voter_requests.send(request).await;
        let response = response.await;
        response.unwrap_or_else(|_| Err(RequestError::not_controller()))
    }

    /// Waits until a new voter has reached the current log end. With [`Ack::Appended`] it may not
    /// be fetching meanwhile, so it must have caught up before.
    pub(crate) async fn wait_until_caught_up(
        &self,
        replica: ReplicaKey,
        ack: Ack,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let (io, end) = (&self.shared.io, self.shared.log.log_end());
        let has_reached_end = || {
            self.state()
                .members
                .has_reached(io.now().wall, replica, end)
        };
        let poll = async {
            while !has_reached_end() {
                io.sleep(VOTER_CATCH_UP_POLL_INTERVAL).await;
            }
        };
        let is_caught_up = match ack {
            Ack::Committed => io.timeout(timeout, poll).await.is_some(),
            Ack::Appended => self.state().members.was_caught_up(io.now().wall, replica),
        };
        is_caught_up.then_some(()).ok_or(CATCH_UP_TIMED_OUT)
    }
}

/// Performs the outputs of [`VoterChanges`], except for the append itself.
pub(crate) struct VoterChangeDriver<I: Io> {
    quorum: Quorum<I>,
    machine: VoterChanges,
    requests: mpsc::Receiver<VoterRequest>,
    waiting: BTreeMap<Ticket, Responder>,
    next_ticket: u64,
    /// The record of the last [`Output::Append`] and whether it is the upgrade, until it is taken.
    to_append: Option<(VotersRecord, bool)>,
}

impl<I: Io> VoterChangeDriver<I> {
    pub(super) fn new(quorum: Quorum<I>, requests: mpsc::Receiver<VoterRequest>) -> Self {
        Self {
            machine: VoterChanges::new(quorum.settings().me),
            quorum,
            requests,
            waiting: BTreeMap::new(),
            next_ticket: 0,
            to_append: None,
        }
    }

    /// The next submitted change. Dropping it responds with NOT_CONTROLLER.
    pub(crate) async fn next_request(&mut self) -> Option<VoterRequest> {
        self.requests.recv().await
    }

    pub(crate) fn on_request(&mut self, VoterRequest(change, ack, sender): VoterRequest) {
        if sender.is_closed() {
            // The requester has given up.
            return;
        }
        let from = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(from, sender);
        self.step(Input::Request { from, change, ack });
    }

    /// Takes the control records that the caller must queue for the log, if there are any.
    /// `reserve` assigns the next offset.
    pub(crate) fn take_append(&mut self, mut reserve: impl FnMut() -> i64) -> Option<VotersAppend> {
        let (voters, is_upgrade) = self.to_append.take()?;
        let base_offset = reserve();
        let (records, offset) = match is_upgrade {
            true => (quorum_records(Some(&voters)), reserve()),
            false => (
                vec![ControlRecord::KRaftVoters(voters.clone())],
                base_offset,
            ),
        };
        self.step(Input::Queued(offset));
        Some(VotersAppend {
            base_offset,
            records,
            voters: (offset, voters),
        })
    }

    pub(crate) fn on_committed(&mut self, last_offset: i64) {
        if self.machine.is_idle() {
            return;
        }
        let closed = self.waiting.extract_if(.., |_, sender| sender.is_closed());
        for ticket in closed.map(|(ticket, _)| ticket).collect::<Vec<_>>() {
            self.step(Input::Cancel(ticket));
        }
        self.step(Input::Committed(last_offset));
    }

    /// Fails all changes, because the records that were queued for the log are dropped.
    pub(crate) fn abort(&mut self) {
        self.to_append = None;
        self.step(Input::Aborted);
    }

    fn step(&mut self, input: Input) {
        let (voters, mut out) = (self.quorum.voters(), Vec::new());
        self.machine.step(voters.set(), input, &mut out);
        for output in out {
            match output {
                Output::Append { record, is_upgrade } => {
                    self.to_append = Some((record, is_upgrade))
                }
                Output::Reply(to, result) => {
                    if let Some(sender) = self.waiting.remove(&to) {
                        // The requester may be gone.
                        let _ = sender.send(result);
                    }
                }
                Output::Revert(offset) => self.quorum.on_records_dropped(offset),
                Output::Resign => self.quorum.resign(),
            }
        }
    }
}

/// The control records of one voter change.
pub(crate) struct VotersAppend {
    pub(crate) base_offset: i64,
    pub(crate) records: Vec<ControlRecord>,
    /// The VotersRecord among them, with its offset.
    pub(crate) voters: (i64, VotersRecord),
}

const CATCH_UP_TIMED_OUT: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "The new voter did not catch up with the metadata log in time: is it running?",
};
