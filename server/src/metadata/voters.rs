//! Changes the quorum's voter set (KIP-853), one voter at a time, by appending a VotersRecord.

use std::{collections::VecDeque, time::Duration};

use ottla_core::{
    controller::RequestError, limits::VOTER_CATCH_UP_POLL_INTERVAL, quorum::ReplicaKey,
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, records::ControlRecord};
use tokio::sync::oneshot;

use super::{
    ControllerEvent, Metadata,
    driver::{Batch, DriveError, Driver},
    quorum::quorum_records,
    records::encode_control,
};
use crate::quorum::{Quorum, VoterChange, VoterChangeError};

/// When a voter change is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterChangeAck {
    /// Once its record is committed.
    Committed,
    /// Once its record is appended on the leader. Kafka's replicas do not fetch while they wait for
    /// the response, and may be needed to commit it.
    Appended,
}

/// A replica that was caught up this recently counts as close to the log end.
const CAUGHT_UP_MS: i64 = 60_000;

pub(super) type Responder = oneshot::Sender<Result<(), RequestError>>;

impl<I: Io> Metadata<I> {
    /// Changes the voter set, if this node is the leader. Completes at the point that `ack`
    /// selects.
    pub(crate) async fn change_voters(
        &self,
        change: VoterChange,
        ack: VoterChangeAck,
    ) -> Result<(), RequestError> {
        let (sender, response) = oneshot::channel();
        let sent = self
            .shared
            .requests
            .send(ControllerEvent::Voters(change, ack, sender))
            .await;
        sent.map_err(|_| RequestError::not_controller())?;
        response
            .await
            .unwrap_or_else(|_| Err(RequestError::not_controller()))
    }

    /// Fails unless the replica was recently caught up.
    pub(crate) fn was_caught_up(
        &self,
        io: &I,
        quorum: &Quorum<I>,
        replica: ReplicaKey,
    ) -> Result<(), RequestError> {
        let oldest = io.now().wall.0 - CAUGHT_UP_MS;
        let mut replicas = quorum.replicas().into_iter();
        let is_caught_up = replicas.any(|one| one.key == replica && one.caught_up_at >= oldest);
        is_caught_up.then_some(()).ok_or(CATCH_UP_TIMED_OUT)
    }

    /// Waits until a replica reaches the current log end. A lagging voter would delay commits.
    pub(crate) async fn caught_up(
        &self,
        io: &I,
        quorum: &Quorum<I>,
        replica: ReplicaKey,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let end = self.log().log_end();
        let reached_end = async {
            let reached_end = || {
                let replicas = quorum.replicas();
                replicas
                    .iter()
                    .any(|one| one.key == replica && one.log_end >= end)
            };
            while !reached_end() {
                io.sleep(VOTER_CATCH_UP_POLL_INTERVAL).await;
            }
        };
        io.timeout(timeout, reached_end)
            .await
            .ok_or(CATCH_UP_TIMED_OUT)
    }
}

/// Pending voter changes. They run one at a time, because two concurrent changes could create two
/// disjoint majorities.
#[derive(Debug, Default)]
pub(super) struct VoterChanges {
    /// The record offset and the requester of the uncommitted change.
    in_flight: Option<(i64, Option<Responder>)>,
    next: VecDeque<(VoterChange, VoterChangeAck, Responder)>,
}

impl VoterChanges {
    pub(super) fn enqueue(&mut self, change: VoterChange, ack: VoterChangeAck, sender: Responder) {
        if ack == VoterChangeAck::Appended && self.in_flight.is_some() {
            // The requester may be needed to commit the change in flight, so it must not wait.
            let _ = sender.send(Err(BUSY));
            return;
        }
        self.next.push_back((change, ack, sender));
    }

    /// Fails all pending changes. Returns the offset of the uncommitted record, whose outcome is
    /// unknown.
    pub(super) fn abort(&mut self) -> Option<i64> {
        let reject = |sender: Responder| sender.send(Err(RequestError::not_controller()));
        for (.., sender) in self.next.drain(..) {
            let _ = reject(sender);
        }
        let (offset, sender) = self.in_flight.take()?;
        let _ = sender.map(reject);
        Some(offset)
    }
}

impl<I: Io> Driver<I> {
    /// Starts the next voter change, unless one is in flight.
    pub(super) fn start_voter_change(&mut self) -> Result<(), DriveError> {
        while self.voter_changes.in_flight.is_none()
            && let Some((change, ack, sender)) = self.voter_changes.next.pop_front()
        {
            // Skip a change whose requester has given up.
            if !sender.is_closed() {
                self.change_voters(&change, ack, sender)?;
            }
        }
        Ok(())
    }

    /// Queues the new VotersRecord, which takes effect on append, or responds with the error.
    fn change_voters(
        &mut self,
        change: &VoterChange,
        ack: VoterChangeAck,
        sender: Responder,
    ) -> Result<(), DriveError> {
        let record = match self.next_voters(change) {
            Ok(Some(record)) => record,
            outcome => {
                let _ = sender.send(outcome.map(drop));
                return Ok(());
            }
        };
        let base_offset = self.controller.reserve();
        let (records, at) = match change {
            // A KRaftVersionRecord precedes the first VotersRecord.
            VoterChange::WriteDown => (quorum_records(Some(&record)), self.controller.reserve()),
            _ => (
                vec![ControlRecord::KRaftVoters(record.clone())],
                base_offset,
            ),
        };
        let now = self.io.now().wall.0;
        let bytes = encode_control(&records, base_offset, self.epoch, now)?;
        self.batches.push_back(Batch {
            base_offset,
            bytes,
            voters: Some((at, record)),
        });
        let waiting = match ack {
            VoterChangeAck::Committed => Some(sender),
            VoterChangeAck::Appended => {
                let _ = sender.send(Ok(()));
                None
            }
        };
        self.voter_changes.in_flight = Some((at, waiting));
        Ok(())
    }

    fn next_voters(
        &self,
        change: &VoterChange,
    ) -> Result<Option<ottla_wire::raft::VotersRecord>, RequestError> {
        let quorum = self.shared.quorum().ok_or(STANDALONE)?;
        let voters = quorum.voters();
        let Some(record) = voters.record() else {
            return match change {
                VoterChange::WriteDown => quorum
                    .initial_voters_record()
                    .ok_or(VOTER_OFFLINE)
                    .map(Some),
                _ => Err(STATIC),
            };
        };
        change.apply(record).map_err(|error| match error {
            VoterChangeError::Duplicate => DUPLICATE,
            VoterChangeError::NotFound => NOT_FOUND,
            VoterChangeError::Last => LAST,
        })
    }

    /// Acknowledges the voter change in flight once it is committed. A leader that removed itself
    /// resigns.
    pub(super) fn on_voters_committed(&mut self, last_offset: i64) {
        let is_committed = |(offset, _): &mut (i64, Option<Responder>)| *offset <= last_offset;
        let Some((_, sender)) = self.voter_changes.in_flight.take_if(is_committed) else {
            return;
        };
        let _ = sender.map(|sender| sender.send(Ok(())));
        if let Some(quorum) = self.shared.quorum()
            && !quorum.is_voter()
        {
            quorum.resign();
        }
    }
}

const STANDALONE: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "No other node can reach this controller. Give it a listener (controller.listener.names), and start it again.",
};
pub(crate) const STATIC: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "The voters are configured (controller.quorum.voters), not kept in the metadata log: kraft.version is 0. \
              kafka-features.sh upgrade --feature kraft.version=1 moves them there.",
};
/// A voter's directory id is known only from its fetches.
const VOTER_OFFLINE: RequestError = RequestError {
    code: ErrorCode::InvalidUpdateVersion,
    message: "The voters cannot be written into the metadata log while one of them is offline.",
};
const CATCH_UP_TIMED_OUT: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "The new voter did not catch up with the metadata log in time: is it running?",
};
const BUSY: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "Another voter change is not committed yet.",
};
const DUPLICATE: RequestError = RequestError {
    code: ErrorCode::DuplicateVoter,
    message: "There is a voter with this id. If its disk was replaced, remove it first.",
};
const NOT_FOUND: RequestError = RequestError {
    code: ErrorCode::VoterNotFound,
    message: "There is no voter with this id and directory id.",
};
const LAST: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "The only voter cannot be removed.",
};
