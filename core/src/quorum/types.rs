//! Inputs, outputs and persistent state of the election state machine.

use alloc::vec::Vec;

use ottla_wire::Uuid;
use serde::{Deserialize, Serialize};

use crate::{partition::Ticket, time::Duration};

/// Identifies a replica of the metadata log. A node whose disk was replaced is a different replica
/// (KIP-853).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaKey {
    /// The replica's `node.id`.
    pub id: i32,
    /// The id of the metadata log directory. Zero in a static quorum.
    pub directory_id: Uuid,
}

/// The end of a log, ordered by Raft's up-to-date rule: the greater log has every record of the
/// other that may be committed.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct LogEnd {
    /// The epoch of the last record; 0 if there is none.
    pub epoch: i32,
    /// The log end offset.
    pub offset: i64,
}

/// The election state that must survive a crash (the `quorum-state` file).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct ElectionState {
    /// The highest epoch that the node has seen.
    pub epoch: i32,
    /// The candidate that the node voted for in this epoch.
    pub voted: Option<ReplicaKey>,
    /// The leader of this epoch, if known.
    pub leader: Option<i32>,
    /// Whether the node is a voter that started with an empty log. It may be new, or it may
    /// have lost records and votes in a disk replacement. Cleared once it has replicated the
    /// committed records.
    pub is_newcomer: bool,
}

impl ElectionState {
    /// The state to start with, from the stored state (`None` if `quorum-state` is missing) and the
    /// end of the log. Only a node that `may_be_voter` can be an empty voter.
    #[must_use]
    pub fn recover(stored: Option<Self>, log: LogEnd, may_be_voter: bool) -> Self {
        let is_empty = stored.is_none() && log == LogEnd::default();
        // An epoch must never be reused, even if `quorum-state` was lost.
        let state = stored.filter(|stored| stored.epoch >= log.epoch);
        let state = state.unwrap_or(Self {
            epoch: log.epoch,
            ..Self::default()
        });
        Self {
            is_newcomer: may_be_voter && (is_empty || stored.is_some_and(|it| it.is_newcomer)),
            ..state
        }
    }
}

/// Identifies an [`Output::Persist`]. Ids increase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StateId(pub u64);

/// The timeouts of the election protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// `controller.quorum.election.timeout.ms`: how long a voter without a leader waits before it
    /// starts an election.
    pub election: Duration,
    /// `controller.quorum.fetch.timeout.ms`: how long a follower waits for a fetch response before
    /// it starts an election. A leader resigns after 1.5 times this without fetches from a
    /// majority.
    pub fetch: Duration,
    /// The longest wait before an election once the leader is unreachable. A crashed process closes
    /// its connections, so followers notice before the fetch timeout.
    pub lost: Duration,
}

/// An election request from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// `Vote`: a candidate requests a vote or a pre-vote.
    Vote {
        /// The candidate's epoch.
        epoch: i32,
        /// The sender.
        candidate: ReplicaKey,
        /// The end of the candidate's log.
        log: LogEnd,
        /// Whether this is a non-binding pre-vote (KIP-996).
        pre_vote: bool,
    },
    /// `BeginQuorumEpoch`: a new leader announces itself.
    BeginEpoch {
        /// The new leader's epoch.
        epoch: i32,
        /// The new leader's node id.
        leader: i32,
    },
    /// `EndQuorumEpoch`: the leader is stepping down.
    EndEpoch {
        /// The epoch that ends.
        epoch: i32,
        /// The node id of the outgoing leader.
        leader: i32,
        /// The preferred successors, best first.
        successors: Vec<ReplicaKey>,
    },
}

impl Request {
    /// The sender's epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        match self {
            Self::Vote { epoch, .. }
            | Self::BeginEpoch { epoch, .. }
            | Self::EndEpoch { epoch, .. } => *epoch,
        }
    }
}

/// The response to any [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionResponse {
    /// The responder's epoch. If it is above the request's, the request was rejected with
    /// `FENCED_LEADER_EPOCH`.
    pub epoch: i32,
    /// The leader, if the responder knows that it is live.
    pub leader: Option<i32>,
    /// Whether the vote was granted, or the epoch change accepted.
    pub accepted: bool,
}

/// An event for [`Election::step`](super::Election::step).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// A request from another node has arrived.
    Asked {
        /// Identifies the request in the [`Output::Reply`].
        from: Ticket,
        /// The decoded request.
        request: Request,
    },
    /// A voter's response has arrived. Unanswered requests are sent again after a timeout.
    Answered {
        /// The responder.
        voter: ReplicaKey,
        /// The request that this node sent.
        request: Request,
        /// The voter's response.
        answer: ElectionResponse,
    },
    /// A state and all earlier states are durable.
    Persisted {
        /// The id from the [`Output::Persist`].
        id: StateId,
    },
    /// A response, such as one to a fetch, reported an epoch and possibly its leader.
    HeardOf {
        /// The reported epoch.
        epoch: i32,
        /// The leader of that epoch, if reported.
        leader: Option<i32>,
    },
    /// The leader has responded to a fetch.
    LeaderAnswered {
        /// The leader's epoch.
        epoch: i32,
        /// The leader's high watermark, if the fetch read from its log.
        settled: Option<i64>,
    },
    /// The leader closed the connection, refused a new one, or responded that it is not the leader.
    LeaderLost {
        /// The epoch in which this node followed it.
        epoch: i32,
    },
    /// A replica has fetched from this leader.
    Fetched {
        /// The fetching replica.
        by: ReplicaKey,
    },
    /// The voter set has changed. It takes effect as soon as its record is in the log.
    Voters {
        /// This node's key in the new set. It has a directory id only in a dynamic quorum.
        me: ReplicaKey,
        /// The complete new voter set.
        voters: Vec<ReplicaKey>,
        /// Whether this node was removed by a record that is not known to be committed. It may then
        /// have the longest log, and the others may need it to become leader again.
        is_leaving: bool,
    },
    /// This leader cannot write, so another voter should take over if one can.
    Yield {
        /// The other voters, longest log first.
        successors: Vec<ReplicaKey>,
    },
    /// This node is shutting down, or has been removed from the voter set.
    Resign {
        /// The other voters, longest log first.
        successors: Vec<ReplicaKey>,
    },
    /// The deadline from [`Election::next_timer`](super::Election::next_timer) has passed.
    Timer,
}

/// An action for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// Write the state durably, then pass [`Input::Persisted`].
    Persist {
        /// The id to confirm.
        id: StateId,
        /// The new content of `quorum-state`.
        state: ElectionState,
    },
    /// Send the response to an [`Input::Asked`].
    Reply {
        /// The request's ticket.
        to: Ticket,
        /// The response to send.
        answer: ElectionResponse,
        /// The candidate's log end, if the response grants a vote. The driver must reject the vote
        /// if the durable local log is now longer: while the vote was being persisted, this node
        /// may have replicated records that the old leader has since committed.
        candidate: Option<LogEnd>,
    },
    /// Send a request to a voter.
    Send {
        /// The destination.
        to: ReplicaKey,
        /// The request, which the driver returns in [`Input::Answered`].
        request: Request,
    },
    /// Become leader. The epoch's first record is a `LeaderChangeMessage`, and the high watermark
    /// does not advance until that record is committed.
    Lead {
        /// The epoch that this node has won.
        epoch: i32,
    },
    /// Become a follower and replicate from `leader`.
    Follow {
        /// The leader's epoch.
        epoch: i32,
        /// The leader's node id.
        leader: i32,
    },
    /// The epoch has no known leader. Fetch from any voter to discover it.
    Detach {
        /// The current epoch.
        epoch: i32,
    },
}
