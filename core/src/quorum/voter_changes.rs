//! Voter changes on the leader (KIP-853).
//!
//! A voter set takes effect when its record is appended. Two uncommitted changes could therefore
//! create two disjoint majorities, so the leader appends a change only after the previous one is
//! committed. For the same reason the driver submits no request before the leader has committed a
//! record of its own epoch.

use alloc::{collections::VecDeque, vec::Vec};

use ottla_wire::{ErrorCode, raft::VotersRecord};

use super::{ReplicaKey, VoterChange, VoterSet};
use crate::{controller::RequestError, partition::Ticket};

/// When a voter change is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// Once its record is committed.
    Committed,
    /// Once its record is queued for the leader's log. Kafka's replicas do not fetch while they
    /// wait for the response, and may be needed to commit it.
    Appended,
}

/// An event for [`VoterChanges::step`].
#[derive(Clone, Debug)]
pub enum Input {
    /// A change was requested.
    Request {
        /// Identifies the request in the [`Output::Reply`].
        from: Ticket,
        /// The requested change.
        change: VoterChange,
        /// When to respond.
        ack: Ack,
    },
    /// The requester has given up. A change that has not started is dropped.
    Cancel(Ticket),
    /// The record of the last [`Output::Append`] is queued for the log at this offset.
    Queued(i64),
    /// All records up to and including this offset are committed.
    Committed(i64),
    /// The queued records were dropped: the log rejected an append, or this node lost leadership.
    Aborted,
}

/// An action for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Queue this record, and report its offset with [`Input::Queued`].
    Append {
        /// The complete new voter set.
        record: VotersRecord,
        /// Whether it is the log's first VotersRecord, which a KRaftVersionRecord precedes.
        is_upgrade: bool,
    },
    /// Respond to a request.
    Reply(Ticket, Result<(), RequestError>),
    /// The record at this offset may never reach the log. It stays in effect only if it did.
    Revert(i64),
    /// This leader's own removal is committed, so it must resign.
    Resign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Proposed(Ticket, Ack),
    /// The record's offset, and the requester if it still waits.
    Uncommitted(i64, Option<Ticket>),
}

/// Runs voter changes one at a time, in the order of their requests.
///
/// | state | input | next state | outputs |
/// | --- | --- | --- | --- |
/// | `Idle` | a request that is invalid or changes nothing | `Idle` | `Reply` |
/// | `Idle` | any other request | `Proposed` | `Append` |
/// | `Proposed` | `Queued` | `Uncommitted` | `Reply` for [`Ack::Appended`] |
/// | `Uncommitted` | `Committed`, at or after the record | `Idle`, then the next request | `Reply`; `Resign` if this node was removed |
/// | not `Idle` | a request | unchanged; the request waits | `Reply` with a timeout for [`Ack::Appended`] |
/// | any | `Aborted` | `Idle` | `Reply` with NOT_CONTROLLER to all; `Revert` |
#[derive(Debug)]
pub struct VoterChanges {
    me: ReplicaKey,
    state: State,
    waiting: VecDeque<(Ticket, VoterChange, Ack)>,
}

impl VoterChanges {
    /// An idle machine for the replica `me`.
    #[must_use]
    pub fn new(me: ReplicaKey) -> Self {
        Self {
            me,
            state: State::Idle,
            waiting: VecDeque::new(),
        }
    }

    /// Handles one input. `voters` is the voter set at the end of the leader's log.
    pub fn step(&mut self, voters: &VoterSet, input: Input, out: &mut Vec<Output>) {
        match input {
            // The requester may be needed to commit the change in flight, so it must not wait.
            Input::Request { from, ack, .. }
                if ack == Ack::Appended && self.state != State::Idle =>
            {
                out.push(Output::Reply(from, Err(BUSY)));
            }
            Input::Request { from, change, ack } => self.waiting.push_back((from, change, ack)),
            Input::Cancel(ticket) => self.waiting.retain(|(from, ..)| *from != ticket),
            Input::Queued(offset) => self.on_queued(offset, out),
            Input::Committed(last_offset) => self.on_committed(voters, last_offset, out),
            Input::Aborted => self.abort(out),
        }
        self.start_next(voters, out);
        debug_assert!(
            self.state != State::Idle || self.waiting.is_empty(),
            "a voter change waits although none is in flight"
        );
    }

    /// Whether no change is in flight or waiting, so that commits concern nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.state == State::Idle
    }

    fn start_next(&mut self, voters: &VoterSet, out: &mut Vec<Output>) {
        while self.state == State::Idle
            && let Some((from, change, ack)) = self.waiting.pop_front()
        {
            match change.next_record(voters) {
                Ok(Some(record)) => {
                    self.state = State::Proposed(from, ack);
                    let is_upgrade = voters.record().is_none();
                    out.push(Output::Append { record, is_upgrade });
                }
                result => out.push(Output::Reply(from, result.map(drop))),
            }
        }
    }

    fn on_queued(&mut self, offset: i64, out: &mut Vec<Output>) {
        let State::Proposed(from, ack) = self.state else {
            return;
        };
        if ack == Ack::Appended {
            out.push(Output::Reply(from, Ok(())));
        }
        self.state = State::Uncommitted(offset, (ack == Ack::Committed).then_some(from));
    }

    fn on_committed(&mut self, voters: &VoterSet, last_offset: i64, out: &mut Vec<Output>) {
        let State::Uncommitted(offset, from) = self.state else {
            return;
        };
        if offset > last_offset {
            return;
        }
        self.state = State::Idle;
        out.extend(from.map(|from| Output::Reply(from, Ok(()))));
        if !voters.has(self.me) {
            out.push(Output::Resign);
        }
    }

    fn abort(&mut self, out: &mut Vec<Output>) {
        let reject = |from| Output::Reply(from, Err(RequestError::not_controller()));
        out.extend(self.waiting.drain(..).map(|(from, ..)| reject(from)));
        match core::mem::replace(&mut self.state, State::Idle) {
            State::Idle => {}
            State::Proposed(from, _) => out.push(reject(from)),
            State::Uncommitted(offset, from) => {
                out.extend(from.map(reject));
                out.push(Output::Revert(offset));
            }
        }
    }
}

const BUSY: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "Another voter change is not committed yet.",
};
