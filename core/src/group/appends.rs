//! The shard's appends in flight: their order, their changes, and who waits for them.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::{EncodeError, Str};
use serde::{Deserialize, Serialize};

use super::{
    Output, Record, Ticket,
    classic::Replacement,
    records::{StoredOffset, group_record, offset_record},
    request::{GroupError, OffsetFetch, Response},
    shard::to_error_response,
};
use crate::{
    coordinator::Append,
    limits::GROUP_APPEND_BYTES_MAX,
    partition::{Marker, ProducerIdAndEpoch},
    time::Timestamp,
};

/// A state change that applies once its append is durable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Offset {
        group: Str,
        topic: Str,
        partition: i32,
        stored: Option<StoredOffset>,
    },
    Group {
        group: Str,
        #[serde(with = "crate::group::redact::group_value")]
        value: Option<Bytes>,
    },
    /// A record of a modern group, whose memory has changed already.
    Modern { group: Str, record: Record },
}

impl Change {
    /// The deletion of an offset.
    pub(super) fn tombstone(group: &Str, topic: &Str, partition: i32) -> Self {
        Self::Offset {
            group: group.clone(),
            topic: topic.clone(),
            partition,
            stored: None,
        }
    }

    pub(super) fn record(&self) -> Result<Record, EncodeError> {
        match self {
            Self::Offset {
                group,
                topic,
                partition,
                stored,
            } => offset_record(group, topic, *partition, stored.as_ref()),
            Self::Group { group, value } => group_record(group, value.clone()),
            Self::Modern { record, .. } => Ok(record.clone()),
        }
    }

    pub(super) fn group(&self) -> &Str {
        match self {
            Self::Offset { group, .. } | Self::Group { group, .. } | Self::Modern { group, .. } => {
                group
            }
        }
    }
}

/// The action to take when an append succeeds or fails.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Completion {
    Nothing,
    /// Send this response.
    Reply(Ticket, Response),
    /// Respond to DeleteGroups, and restore the group if the append failed.
    Deleted {
        ticket: Option<Ticket>,
        group: Str,
        since: Option<Timestamp>,
    },
    /// Distribute a generation's assignment.
    Assigned {
        group: Str,
        generation: i32,
        #[serde(with = "crate::group::redact::assignments")]
        assignment: BTreeMap<Str, Bytes>,
    },
    /// Respond to a returning static member, and revert the replacement if the append failed.
    Replaced(Replacement),
    /// Continue with the group's changed records and waiting responses.
    Flushed(Str),
}

/// An append's part in a transaction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Transactional {
    Offsets(ProducerIdAndEpoch),
    Marker(Marker),
}

/// The changes of one append, and the requests that wait for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) kind: Option<Transactional>,
    pub(super) changes: Vec<Change>,
    pub(super) completion: Completion,
    /// OffsetFetch requests that complete with this write, so that a client reads its own commits.
    pub(super) waiting_fetches: Vec<(Ticket, OffsetFetch)>,
}

/// An append in flight.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pending {
    sequence: u64,
    write: Write,
}

/// The appends in flight. They end in the order in which they started.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Appends {
    /// Oldest first.
    pending: VecDeque<Pending>,
    next_sequence: u64,
    batch_bytes_max: usize,
}

impl Appends {
    pub(super) fn new() -> Self {
        Self {
            pending: VecDeque::new(),
            next_sequence: 0,
            batch_bytes_max: GROUP_APPEND_BYTES_MAX,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The batch size limit for appends that may be split.
    pub(super) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max
    }

    pub(super) fn set_batch_bytes_max(&mut self, bytes: usize) {
        self.batch_bytes_max = bytes.min(GROUP_APPEND_BYTES_MAX);
    }

    /// Appends the changes as one batch. Returns the write if a change cannot be encoded.
    #[must_use]
    pub(super) fn start(
        &mut self,
        (kind, changes): (Option<Transactional>, Vec<Change>),
        completion: Completion,
        out: &mut Vec<Output>,
    ) -> Option<Write> {
        let records: Result<Vec<_>, _> = changes.iter().map(Change::record).collect();
        let write = Write {
            kind,
            changes,
            completion,
            waiting_fetches: Vec::new(),
        };
        let Ok(records) = records else {
            return Some(write);
        };
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        let transactional = |append| Output::AppendTransactional { sequence, append };
        out.push(match write.kind {
            None => Output::Append { sequence, records },
            Some(Transactional::Offsets(producer)) => {
                transactional(Append::Transactional(producer, records))
            }
            Some(Transactional::Marker(marker)) => transactional(Append::Marker(marker)),
        });
        self.pending.push_back(Pending { sequence, write });
        None
    }

    /// Ends the oldest append. `None` if `sequence` is from before an unload.
    pub(super) fn finish(&mut self, sequence: u64) -> Option<Write> {
        let oldest = self.pending.pop_front_if(|it| it.sequence == sequence);
        oldest.map(|it| it.write)
    }

    /// The changes that are not durable yet, oldest first.
    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.pending.iter().flat_map(|it| &it.write.changes)
    }

    /// Parks an OffsetFetch on the last write to the group's offsets. Returns the request if there
    /// is no such write.
    pub(super) fn park(&mut self, ticket: Ticket, request: OffsetFetch) -> Option<OffsetFetch> {
        let is_own =
            |it: &Change| matches!(it, Change::Offset { .. }) && *it.group() == request.group_id;
        let mut writes = self.pending.iter_mut().map(|it| &mut it.write);
        let Some(last) = writes.rfind(|it| it.changes.iter().any(is_own)) else {
            return Some(request);
        };
        last.waiting_fetches.push((ticket, request));
        None
    }

    /// Forgets all appends, and fails the requests that they hold. Groups hold those of members.
    pub(super) fn abandon(&mut self, error: GroupError, out: &mut Vec<Output>) {
        let mut reply = |ticket, response| out.push(Output::Reply { ticket, response });
        for Pending { write, .. } in core::mem::take(&mut self.pending) {
            for (ticket, _) in write.waiting_fetches {
                reply(ticket, Response::OffsetFetch(Err(error)));
            }
            match write.completion {
                Completion::Reply(ticket, it) => reply(ticket, to_error_response(&it, error)),
                Completion::Deleted {
                    ticket: Some(ticket),
                    ..
                } => reply(ticket, Response::Delete(Err(error))),
                _ => {}
            }
        }
    }

    pub(super) fn assert_consecutive(&self) {
        let (Some(first), Some(last)) = (self.pending.front(), self.pending.back()) else {
            return;
        };
        let (first, last) = (first.sequence, last.sequence);
        let (count, next) = (self.pending.len() as u64, self.next_sequence);
        assert!(
            first + count == next && last + 1 == next,
            "{count} appends in flight have sequences {first} to {last}, but the next is {next}"
        );
    }
}
