//! Writes the changed records of a group, and holds responses until they are committed.
//!
//! A group has one append in flight, with the current value of each changed record. A failed append
//! leaves its records changed, so memory never has to be rolled back.
//!
//! Kafka checks records as it replays them, which fixes their order (`rank`). A classic tombstone
//! makes it forget the group, whatever its type, and ignore the tombstones that follow.

use alloc::{collections::BTreeSet, vec::Vec};

use ottla_wire::{EncodeError, Str};
use serde::{Deserialize, Serialize};

use super::{
    Key, ModernGroup, Reconciler,
    records::{Part, encode_key},
};
use crate::{
    group::{
        AppendFailure, GroupError, Output, Record, Response, Ticket, TimerReason,
        appends::{Change, Completion},
        groups::Group,
        monitoring::Reason,
        shard::to_error_response,
        timer::TimerKey,
    },
    limits::{GROUP_WAITING_RESPONSES_MAX, GROUP_WRITE_BACKOFF},
    time::Now,
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::group) struct WriteQueue {
    /// The records whose value in the log is outdated.
    pub(super) unwritten: BTreeSet<Key>,
    in_flight: Option<Vec<Key>>,
    responses: Vec<(Ticket, Response)>,
    /// How many of the responses need only the append in flight.
    covered: usize,
}

impl WriteQueue {
    pub(in crate::group) fn is_idle(&self) -> bool {
        self.unwritten.is_empty() && self.in_flight.is_none()
    }

    fn assert_invariants(&self) {
        let (waiting, covered) = (self.responses.len(), self.covered);
        assert!(
            waiting == 0 || !self.is_idle(),
            "{waiting} responses wait for no write"
        );
        assert!(
            self.in_flight.is_none() || covered <= waiting,
            "an append covers {covered} of {waiting} responses"
        );
    }

    pub(in crate::group) fn fail_responses(&mut self, error: GroupError, out: &mut Vec<Output>) {
        self.covered = 0;
        out.extend(
            self.responses
                .drain(..)
                .map(|(ticket, response)| Output::Reply {
                    ticket,
                    response: to_error_response(&response, error),
                }),
        );
    }
}

/// The position of a record in a write. Within a rank, [`Part`] has the order of tombstones.
fn rank(group: Option<&ModernGroup>, key: &Key) -> u8 {
    let Key::Modern(kind, part) = key else {
        return 0;
    };
    match (group.filter(|it| it.kind == *kind), part) {
        (None, _) => 1,
        (_, Part::Epoch) => 2,
        (Some(group), _) if !group.has(part) => 3,
        (_, Part::Target(_)) => 5,
        (_, Part::AssignmentEpoch) => 6,
        (_, Part::Current(_)) => 7,
        _ => 4,
    }
}

impl Group {
    pub(super) fn collect_changes(&mut self) {
        if let Some(modern) = self.modern_mut() {
            let (kind, changed) = (modern.kind, core::mem::take(&mut modern.changed));
            self.writes
                .unwritten
                .extend(changed.into_iter().map(|part| Key::Modern(kind, part)));
        }
    }

    fn change(&self, id: &Str, key: &Key) -> Result<Option<Change>, EncodeError> {
        let Key::Modern(kind, part) = key else {
            return Ok(Some(Change::Group {
                group: id.clone(),
                value: None,
            }));
        };
        let Some(key) = encode_key(id, *kind, part).transpose()? else {
            return Ok(None);
        };
        let value = self
            .modern()
            .filter(|it| it.kind == *kind)
            .and_then(|it| it.encode(part))
            .transpose()?;
        Ok(Some(Change::Modern {
            group: id.clone(),
            record: Record { key, value },
        }))
    }

    /// Takes the first unwritten records that fit in a batch. `Err` has one that cannot be encoded.
    fn next_batch(&mut self, id: &Str, bytes_max: usize) -> Result<(Vec<Key>, Vec<Change>), Key> {
        // The tombstones of an earlier type must not follow a classic record.
        let classic = self.classic().and(self.record.clone());
        self.writes
            .unwritten
            .extend(classic.is_some().then_some(Key::Classic));
        let mut ranked: Vec<&Key> = self.writes.unwritten.iter().collect();
        ranked.sort_by_cached_key(|key| rank(self.modern(), key));
        let (mut keys, mut changes, mut bytes) = (
            Vec::new(),
            Vec::new(),
            classic.as_ref().map_or(0, |it| it.len() + 2 * id.len()),
        );
        for key in ranked {
            let change = self.change(id, key).map_err(|_| key.clone())?;
            bytes += change
                .as_ref()
                .and_then(|it| it.record().ok())
                .map_or(0, |it| it.size());
            if bytes > bytes_max && keys.last().is_some_and(|last| *last != Key::Classic) {
                break;
            }
            keys.push(key.clone());
            changes.extend(change);
        }
        changes.extend(classic.map(|value| Change::Group {
            group: id.clone(),
            value: Some(value),
        }));
        Ok((keys, changes))
    }

    /// Removes whatever a record that the log cannot hold describes.
    fn discard(&mut self, key: &Key, now: Now) {
        self.writes.unwritten.remove(key);
        let (Key::Modern(_, part), Some(group)) = (key, self.modern_mut()) else {
            return;
        };
        let has_value = group.has(part);
        let describes = |id: &Str| match part {
            Part::Member(own) | Part::Target(own) | Part::Current(own) => own == id,
            Part::Regex(regex) => {
                group.members[id].profile.subscription.regex.as_ref() == Some(regex)
            }
            _ => true,
        };
        let members: Vec<Str> = group
            .members
            .keys()
            .filter(|id| has_value && describes(id))
            .cloned()
            .collect();
        members
            .iter()
            .for_each(|id| group.remove_member(id, Reason::WriteFailed, now));
        match part {
            Part::Topology => group.streams.topology = None,
            Part::SharePartitions => group.share.initializing.clear(),
            _ => {}
        }
    }
}

impl Reconciler<'_> {
    /// Sends a response once everything that it may depend on is committed.
    pub(super) fn respond_when_committed(
        &mut self,
        id: &Str,
        (ticket, response): (Ticket, Response),
    ) {
        let writes = self.groups.get_mut(id).map(|group| {
            group.collect_changes();
            &mut group.writes
        });
        match writes.filter(|it| !it.is_idle()) {
            None => self.out.push(Output::Reply { ticket, response }),
            Some(writes) => {
                if writes.responses.len() >= GROUP_WAITING_RESPONSES_MAX {
                    writes.fail_responses(GroupError::CoordinatorNotAvailable, self.out);
                }
                writes.responses.push((ticket, response));
                self.flush(id);
            }
        }
    }

    /// Starts the group's next append, unless one is in flight.
    pub(in crate::group) fn flush(&mut self, id: &Str) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        if cfg!(debug_assertions) {
            group.writes.assert_invariants();
            group
                .modern()
                .into_iter()
                .for_each(ModernGroup::assert_epochs);
        }
        if let Some(modern) = group.modern_mut()
            && let Some(cause) = modern.rebalance.take()
        {
            let summary = (modern.kind.name(), modern.epoch, modern.member_count());
            group.rebalances.report(self.now.wall, id, summary, &cause);
        }
        group.collect_changes();
        if group.writes.in_flight.is_some() || group.writes.unwritten.is_empty() {
            return;
        }
        let id = id.detach();
        // A classic group's batch repeats its last record, which must therefore be known.
        let is_unknown =
            |change: &Change| matches!(change, Change::Group { group, .. } if *group == id);
        if group.classic().is_some() && self.appends.changes().any(is_unknown) {
            return self.flush_later(id);
        }
        match group.next_batch(&id, self.appends.batch_bytes_max()) {
            Ok((keys, changes)) => {
                let writes = &mut group.writes;
                keys.iter().for_each(|key| _ = writes.unwritten.remove(key));
                writes.covered = if writes.unwritten.is_empty() {
                    writes.responses.len()
                } else {
                    0
                };
                writes.in_flight = Some(keys);
                let completion = Completion::Flushed(id);
                let rejected = self.appends.start((None, changes), completion, self.out);
                if let Some(Completion::Flushed(id)) = rejected.map(|it| it.completion) {
                    self.on_flushed(&id, Err(AppendFailure::TooLarge));
                }
            }
            Err(key) => {
                group.writes.in_flight = Some(alloc::vec![key]);
                self.on_flushed(&id, Err(AppendFailure::TooLarge));
            }
        }
    }

    pub(in crate::group) fn on_flushed(&mut self, id: &Str, result: Result<(), AppendFailure>) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        let keys = group.writes.in_flight.take().unwrap_or_default();
        let Err(failure) = result else {
            let writes = &mut group.writes;
            let count = if writes.unwritten.is_empty() {
                writes.responses.len()
            } else {
                core::mem::take(&mut writes.covered)
            };
            self.out.extend(
                writes
                    .responses
                    .drain(..count)
                    .map(|(ticket, response)| Output::Reply { ticket, response }),
            );
            return self.flush(id);
        };
        group.writes.fail_responses(failure.into(), self.out);
        group.writes.unwritten.extend(keys.iter().cloned());
        group
            .modern_mut()
            .into_iter()
            .for_each(ModernGroup::retry_initialization);
        // A record that exceeds the limit is alone in its batch.
        if let (AppendFailure::TooLarge, [key] | [Key::Classic, key]) = (failure, &keys[..]) {
            tracing::warn!(group = ?&**id, "removed members of a group, because their record exceeds the size limit of __consumer_offsets");
            group.discard(key, self.now);
        }
        self.flush_later(id.clone());
    }

    fn flush_later(&mut self, id: Str) {
        let at = self.now.monotonic.after(GROUP_WRITE_BACKOFF);
        self.timers.set(TimerKey::Write(id), TimerReason::Write, at);
    }
}
