//! Starts the shard's appends, and applies their outcomes to its groups and offsets.

use alloc::vec::Vec;

use ottla_wire::Str;

use crate::{
    group::{
        AppendFailure, Output,
        appends::{Change, Completion, Transactional, Write},
        classic::{ClassicGroup, GroupState, Replacement},
        groups::Group,
        request::{GroupError, Response},
        shard::{GroupShard, to_error_response},
    },
    time::Now,
};

impl GroupShard {
    /// Appends the changes as one batch, after all earlier appends.
    pub(super) fn append(
        &mut self,
        now: Now,
        changes: Vec<Change>,
        completion: Completion,
        out: &mut Vec<Output>,
    ) {
        self.append_as(now, (None, changes), completion, out);
    }

    /// Like [`Self::append`], possibly as part of a transaction.
    pub(super) fn append_as(
        &mut self,
        now: Now,
        (kind, changes): (Option<Transactional>, Vec<Change>),
        completion: Completion,
        out: &mut Vec<Output>,
    ) {
        // A change that cannot be encoded fails immediately, without affecting other writes.
        if let Some(rejected) = self.appends.start((kind, changes), completion, out) {
            self.finish_write(now, rejected, Err(AppendFailure::TooLarge), out);
        }
    }

    /// Like [`Self::append`], but splits the changes into batches within the size limit.
    pub(super) fn append_in_parts(
        &mut self,
        now: Now,
        changes: Vec<Change>,
        completion: Completion,
        out: &mut Vec<Output>,
    ) {
        let mut part = Vec::new();
        let mut bytes = 0;
        for change in changes {
            let size = change.record().map_or(0, |record| record.size());
            if bytes + size > self.appends.batch_bytes_max() && !part.is_empty() {
                self.groups.count_writes(&part, 1);
                self.append(now, core::mem::take(&mut part), Completion::Nothing, out);
                bytes = 0;
            }
            bytes += size;
            part.push(change);
        }
        self.groups.count_writes(&part, 1);
        self.append(now, part, completion, out);
    }

    /// Applies the changes of a durable append.
    fn apply_write(&mut self, now: Now, kind: Option<Transactional>, changes: Vec<Change>) {
        for change in changes {
            match (kind, change) {
                (
                    Some(Transactional::Offsets(producer)),
                    Change::Offset {
                        group,
                        topic,
                        partition,
                        stored: Some(stored),
                    },
                ) => {
                    self.offsets
                        .apply_pending(producer.id, (group, topic, partition), stored);
                }
                (_, change) => self.apply(now, change),
            }
        }
        if let Some(Transactional::Marker(marker)) = kind {
            self.end_transaction(marker.producer.id, marker.commit);
        }
    }

    pub(super) fn on_appended(
        &mut self,
        now: Now,
        sequence: u64,
        result: Result<(), AppendFailure>,
        out: &mut Vec<Output>,
    ) {
        if let Some(write) = self.appends.finish(sequence) {
            self.finish_write(now, write, result, out);
        }
    }

    /// Applies a durable write or reverts a failed one, and responds to the requests that wait.
    fn finish_write(
        &mut self,
        now: Now,
        write: Write,
        result: Result<(), AppendFailure>,
        out: &mut Vec<Output>,
    ) {
        self.groups.count_writes(&write.changes, -1);
        let runs = write.changes.chunk_by(|a, b| a.group() == b.group());
        let touched: Vec<Str> = runs.map(|run| run[0].group().clone()).collect();
        if result.is_ok() {
            self.apply_write(now, write.kind, write.changes);
        }
        self.complete(now, write.completion, result, out);
        for (ticket, request) in write.waiting_fetches {
            let response = Response::OffsetFetch(match result {
                // The new leader may have the record, so the local offsets may be stale.
                Err(failure @ AppendFailure::NotLeader) => Err(failure.into()),
                _ => self.offset_fetch(&request),
            });
            out.push(Output::Reply { ticket, response });
        }
        touched.iter().for_each(|id| self.remove_if_unused(id));
    }

    fn complete(
        &mut self,
        now: Now,
        completion: Completion,
        result: Result<(), AppendFailure>,
        out: &mut Vec<Output>,
    ) {
        let mut error = result.err().map(GroupError::from);
        match completion {
            Completion::Nothing => {}
            Completion::Reply(ticket, response) => {
                let response = match error {
                    Some(error) => to_error_response(&response, error),
                    None => response,
                };
                out.push(Output::Reply { ticket, response });
            }
            Completion::Deleted {
                ticket,
                group,
                since,
            } => {
                let entry = self.groups.get_mut(&group).and_then(Group::classic_mut);
                match entry.filter(|it| it.is(GroupState::Dead)) {
                    Some(entry) if error.is_some() => entry.revive(since),
                    // The tombstones removed the offsets, unless an earlier batch failed on a full
                    // disk. Only the membership remains to be reset.
                    Some(entry) => {
                        *entry = ClassicGroup::new(now.wall);
                        if self.offsets.has_any(&group) {
                            error = Some(GroupError::CoordinatorNotAvailable);
                        }
                    }
                    None => {}
                }
                let response = Response::Delete(error.map_or(Ok(()), Err));
                out.extend(ticket.map(|ticket| Output::Reply { ticket, response }));
            }
            Completion::Assigned { ref group, .. }
            | Completion::Replaced(Replacement { ref group, .. }) => {
                let id = group.clone();
                self.with_classic(now, &id, out, |it| it.on_appended(completion, error));
            }
            Completion::Flushed(group) => self.reconciler(now, out).on_flushed(&group, result),
        }
    }
}
