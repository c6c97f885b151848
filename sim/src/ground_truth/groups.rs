//! What the members of consumer, share and streams groups have been given, across all clients.
//!
//! A member that was fenced without knowing it may hold a partition beside its successor. Two
//! holders are therefore a violation only if the coordinator still accepts both afterwards.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    comparisons,
    event::NodeId,
    probes,
    settings::{DELIVERY_LIMIT, QUEUE},
};

const SHARED_ASSIGNMENT: &str = "shared_assignment";
const UNASSIGNED_TASK: &str = "unassigned_task";
pub(crate) const WRONG_DELIVERY: &str = "wrong_delivery";
const UNDELIVERED_RECORD: &str = "undelivered_record";
pub(crate) const WRONG_DEAD_LETTER: &str = "wrong_dead_letter";
const MISSING_DEAD_LETTER: &str = "missing_dead_letter";

pub(crate) const INVARIANTS: [(&str, &str); 6] = [
    (
        SHARED_ASSIGNMENT,
        "No two members of a group own a partition or active task at once, and no Streams process has a task twice.",
    ),
    (
        UNASSIGNED_TASK,
        "After the faults end, every partition and task of a consumer or streams group gets one owner, which can commit.",
    ),
    (
        WRONG_DELIVERY,
        "A share group delivers a record to one member at a time, up to its delivery limit, and never after a confirmed accept or reject.",
    ),
    (
        UNDELIVERED_RECORD,
        "A share group delivers every record until a member accepts or rejects it, or it nears the delivery limit.",
    ),
    (
        WRONG_DEAD_LETTER,
        "A dead letter names a record that was given up and never accepted, and has that record's value.",
    ),
    (
        MISSING_DEAD_LETTER,
        "A record gets a dead letter once its rejection, or its release at the delivery limit, is confirmed.",
    ),
];

/// An invariant and its evidence.
pub(crate) type Finding = (&'static str, String);

/// A client's node, and a thread of it.
pub(crate) type Holder = (String, u32);

/// A partition of [`QUEUE`] and an offset.
pub(crate) type RecordId = (i32, i64);

/// A record's lock, which a member has got within one leader epoch and on unchanged connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lock {
    /// When the member got it, and its earliest expiry, in nanoseconds.
    pub(crate) received: u64,
    pub(crate) until: u64,
    pub(crate) leader_epoch: i32,
    /// The member's node and its number of disconnects.
    pub(crate) connections: (NodeId, u64),
}

impl Lock {
    pub(crate) fn is_connected(&self) -> bool {
        probes::disturbances(|it| it.disconnects(self.connections.0)) == self.connections.1
    }
}

#[derive(Debug)]
struct Overlap {
    task: String,
    since: u64,
    /// The holders that the coordinator has not accepted since.
    unconfirmed: BTreeSet<Holder>,
    detail: String,
}

#[derive(Debug, Default)]
struct Delivery {
    count: i16,
    lock: Option<(Holder, Lock)>,
    /// The leader epoch and the count of the last delivery with a [`Lock`].
    last_locked: Option<(i32, i16)>,
    is_done: bool,
    /// The sequence at which an accept or reject was confirmed.
    final_since: Option<u64>,
    /// The sequence at which a release was last confirmed, and the count that it stored.
    released: Option<(u64, i16)>,
    /// The value that members have got.
    value: String,
    /// Whether a member has tried to reject the record.
    may_be_rejected: bool,
    /// The last delivery that a member has tried to accept or reject.
    last_finished: i16,
    /// The last confirmed accept (false) or reject (true).
    is_rejected: Option<bool>,
    has_dead_letter: bool,
}

#[derive(Debug, Default)]
pub(crate) struct GroupLedger {
    /// Orders the events of all clients.
    sequence: u64,
    holders: BTreeMap<String, BTreeSet<Holder>>,
    overlaps: Vec<Overlap>,
    /// The holders that have committed offsets since [`GroupLedger::drain`].
    committed: BTreeSet<Holder>,
    produced: BTreeSet<RecordId>,
    deliveries: BTreeMap<RecordId, Delivery>,
    /// Set when the faults have ended. Clients then stop producing and restarting.
    pub(crate) is_draining: bool,
}

impl GroupLedger {
    /// A value for the moment before a request is sent.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// From now on the groups must complete their work.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
        self.committed.clear();
    }

    pub(crate) fn on_assigned(&mut self, holder: &Holder, task: &str) {
        let since = self.next_sequence();
        let holders = self.holders.entry(task.to_owned()).or_default();
        self.overlaps.extend(
            holders
                .iter()
                .filter(|other| *other != holder)
                .map(|other| Overlap {
                    task: task.to_owned(),
                    since,
                    unconfirmed: [holder.clone(), other.clone()].into(),
                    detail: format!(
                        "{}/{} got {task} while {}/{} had it, and both stayed members",
                        holder.0, holder.1, other.0, other.1
                    ),
                }),
        );
        holders.insert(holder.clone());
    }

    pub(crate) fn on_revoked(&mut self, holder: &Holder, task: &str) {
        self.holders
            .get_mut(task)
            .into_iter()
            .for_each(|it| _ = it.remove(holder));
        self.overlaps
            .retain(|it| it.task != task || !it.unconfirmed.contains(holder));
    }

    /// The holder has lost everything: it was fenced, has closed, or is a new process.
    pub(crate) fn on_reset(&mut self, holder: &Holder) {
        self.holders
            .values_mut()
            .for_each(|it| _ = it.remove(holder));
        self.overlaps.retain(|it| !it.unconfirmed.contains(holder));
        for delivery in self.deliveries.values_mut() {
            delivery.lock.take_if(|(it, _)| it == holder);
        }
    }

    /// The coordinator has accepted the holder as a member, in a request that was sent at `sent`.
    pub(crate) fn on_confirmed(&mut self, holder: &Holder, sent: u64) -> Option<Finding> {
        comparisons::count(SHARED_ASSIGNMENT);
        let earlier = self.overlaps.iter_mut().filter(|it| it.since < sent);
        let mut proven = earlier.filter_map(|it| {
            (it.unconfirmed.remove(holder) && it.unconfirmed.is_empty()).then_some(&it.detail)
        });
        proven
            .next()
            .map(|detail| (SHARED_ASSIGNMENT, detail.clone()))
    }

    /// The same for an offset commit.
    pub(crate) fn on_committed(&mut self, holder: &Holder, sent: u64) -> Option<Finding> {
        self.committed.insert(holder.clone());
        self.on_confirmed(holder, sent)
    }

    pub(crate) fn on_produced(&mut self, record: RecordId) {
        self.produced.insert(record);
    }

    /// A poll that began at `sent` has returned a record. It has no `lock` if that may
    /// already be gone.
    pub(crate) fn on_delivered(
        &mut self,
        holder: &Holder,
        (record, count): (RecordId, i16),
        sent: u64,
        lock: Option<Lock>,
    ) -> Option<Finding> {
        let delivery = self.deliveries.entry(record).or_default();
        comparisons::count(WRONG_DELIVERY);
        let previous = delivery.count;
        let problem = match (lock, &delivery.lock) {
            _ if delivery.final_since.is_some_and(|since| since < sent) => {
                "after its acknowledgement was confirmed".to_owned()
            }
            _ if delivery
                .released
                .is_some_and(|(since, stored)| since < sent && count <= stored) =>
            {
                "after the release of that or a later delivery was confirmed".to_owned()
            }
            _ if !(1..=DELIVERY_LIMIT).contains(&count) => "outside the delivery limit".to_owned(),
            (Some(new), Some((other, old)))
                if new.received < old.until
                    && new.leader_epoch == old.leader_epoch
                    && old.is_connected() =>
            {
                format!("while {} had its lock", other.0)
            }
            (Some(new), _)
                if delivery
                    .last_locked
                    .is_some_and(|(epoch, last)| epoch == new.leader_epoch && count <= last) =>
            {
                format!("after delivery {previous}")
            }
            _ => String::new(),
        };
        (delivery.count, delivery.lock) =
            (count.max(previous), lock.map(|it| (holder.clone(), it)));
        delivery.last_locked = lock.map(|it| (it.leader_epoch, count));
        // The last deliveries may be lost with their responses.
        delivery.is_done |= count > DELIVERY_LIMIT / 2;
        (!problem.is_empty()).then(|| {
            (
                WRONG_DELIVERY,
                format!(
                    "{} got delivery {count} of {QUEUE}-{} offset {} {problem}",
                    holder.0, record.0, record.1
                ),
            )
        })
    }

    /// A member is about to send an acknowledgement other than a renewal.
    pub(crate) fn on_acknowledging(
        &mut self,
        holder: &Holder,
        (record, count): (RecordId, i16),
        is_final: bool,
    ) {
        let delivery = self.deliveries.entry(record).or_default();
        delivery.lock.take_if(|(it, _)| it == holder);
        delivery.is_done |= is_final;
        if is_final {
            delivery.last_finished = delivery.last_finished.max(count);
        }
    }

    /// The broker has confirmed the acknowledgement of delivery `count`.
    pub(crate) fn on_acknowledged(&mut self, (record, count): (RecordId, i16), is_final: bool) {
        let sequence = self.next_sequence();
        let delivery = self.deliveries.entry(record).or_default();
        match is_final {
            true => _ = delivery.final_since.get_or_insert(sequence),
            false => delivery.released = Some((sequence, count)),
        }
    }

    /// A member is about to acknowledge a record with this value.
    pub(crate) fn on_processed(&mut self, record: RecordId, value: &str, is_rejected: bool) {
        let delivery = self.deliveries.entry(record).or_default();
        value.clone_into(&mut delivery.value);
        delivery.may_be_rejected |= is_rejected;
    }

    /// The broker has confirmed an accept or a reject of delivery `count`. As in Kafka, it confirms
    /// and ignores one that arrives after a later delivery has finished the record.
    pub(crate) fn on_finished(&mut self, (record, count): (RecordId, i16), is_rejected: bool) {
        let delivery = self.deliveries.entry(record).or_default();
        if count >= delivery.last_finished {
            delivery.is_rejected = Some(is_rejected);
        }
    }

    /// The dead-letter topic has a letter for delivery `count` of a record.
    pub(crate) fn on_dead_letter(
        &mut self,
        (record, count): (RecordId, i16),
        value: &str,
    ) -> Option<Finding> {
        comparisons::count(WRONG_DEAD_LETTER);
        let delivery = self.deliveries.entry(record).or_default();
        delivery.has_dead_letter = true;
        let problem = if count < DELIVERY_LIMIT && !delivery.may_be_rejected {
            format!("no member has rejected it, and it had only {count} deliveries")
        } else if count < DELIVERY_LIMIT && delivery.is_rejected == Some(false) {
            "a member has accepted it".to_owned()
        } else if !delivery.value.is_empty() && delivery.value != value {
            format!("its value is {:?}, and not {value:?}", delivery.value)
        } else {
            return None;
        };
        let (partition, offset) = record;
        let detail =
            format!("{QUEUE}-{partition} offset {offset} has a dead letter, but {problem}");
        Some((WRONG_DEAD_LETTER, detail))
    }

    /// A record that was given up and has no dead letter yet.
    pub(crate) fn missing_dead_letter(&self) -> Option<Finding> {
        let mut given_up = self
            .deliveries
            .iter()
            .filter(|(_, it)| match it.is_rejected {
                Some(is_rejected) => is_rejected,
                None => it.released.is_some_and(|it| it.1 == DELIVERY_LIMIT),
            });
        comparisons::add(MISSING_DEAD_LETTER, given_up.clone().count());
        let ((partition, offset), _) = given_up.find(|(_, it)| !it.has_dead_letter)?;
        let detail = format!("{QUEUE}-{partition} offset {offset} has no dead letter");
        Some((MISSING_DEAD_LETTER, detail))
    }

    /// What still keeps the groups from being complete. Each of `tasks` needs one holder.
    pub(crate) fn unfinished(&self, tasks: &[String]) -> Option<Finding> {
        comparisons::add(UNASSIGNED_TASK, tasks.len());
        let holders = |task: &String| self.holders.get(task).map_or(0, BTreeSet::len);
        if let Some(task) = tasks.iter().find(|task| holders(task) != 1) {
            return Some((
                UNASSIGNED_TASK,
                format!("{task} has {} owners", holders(task)),
            ));
        }
        let mut owners = tasks.iter().flat_map(|task| &self.holders[task]);
        if let Some((node, _)) = owners.find(|it| !self.committed.contains(it)) {
            return Some((
                UNASSIGNED_TASK,
                format!("the coordinator accepts no commit of {node}"),
            ));
        }
        comparisons::add(UNDELIVERED_RECORD, self.produced.len());
        let open = self
            .produced
            .iter()
            .find(|record| self.deliveries.get(record).is_none_or(|it| !it.is_done))?;
        let count = self.deliveries.get(open).map_or(0, |it| it.count);
        Some((
            UNDELIVERED_RECORD,
            format!(
                "{QUEUE}-{} offset {} is open after {count} deliveries",
                open.0, open.1
            ),
        ))
    }
}
