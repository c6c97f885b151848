//! Invariant: every replica of a compacted log, and every read of it, is a legal compaction of the
//! records that were ever committed.
//!
//! The model of a log gets each record when the first high watermark passes it, and keeps it. After
//! an unclean election it starts again from the winner's log, which the other replicas must copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_core::metadata::MetadataImage;
use ottla_wire::Uuid;

use super::{Cluster, Handle, Partitions, losses::history_of};
use crate::{
    comparisons,
    disk::DiskDevice,
    event::{RecordLog, StoredRecord, Visibility, batches},
    settings::{INPUT, OUTPUT},
};

pub(super) const NAME: &str = "wrong_compaction";
pub(super) const PROMISE: &str = "Every replica of a compacted log, folded by key, equals the model. Survivors keep their offset, timestamp and headers.";

/// Every committed record of a partition.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) log: RecordLog,
    pub(super) end: i64,
    /// When each high watermark was first reached, in nanoseconds.
    committed_at: BTreeMap<i64, u64>,
    /// How long tombstones and markers must stay, in nanoseconds.
    delete_retention: u64,
    /// How much earlier any replica can end that time, because its own clock has jumped.
    lead_max: u64,
    /// That time for each replica whose files are not checked yet. Others may have copied them.
    unchecked_leads: BTreeMap<i32, u64>,
    /// The tombstones and markers that some replica was right to remove. Followers may copy that.
    expired: BTreeSet<i64>,
    /// The highest log start offset of any replica.
    pub(crate) start: i64,
    /// The high watermark and size of each replica at its last step, and the number of records
    /// that it lacked at its last check.
    replicas: BTreeMap<i32, ((i64, Option<u64>), i64)>,
    /// The replicas that have only appended since their last check, above `cleaned_end`.
    appending: BTreeSet<i32>,
    /// The end of the log when a replica was last found compacted.
    cleaned_end: i64,
    /// When each replica first took a step on a broker that was still starting. Such a broker can
    /// commit records, but cannot be observed.
    unobserved_since: BTreeMap<i32, u64>,
    /// The leader epoch of the unclean election whose winner's log this is, or 0.
    pub(super) history: i32,
    /// The end of the winner's log, which was compacted before the model saw it.
    inherited_end: i64,
    /// The start of the winner's local log. The model lacks the remote records before it.
    known_from: i64,
}

/// The virtual time of a check, and how far the clock of the broker that removes records can have
/// jumped since it set their delete horizon. Both are in nanoseconds.
#[derive(Clone, Copy)]
struct CheckTime {
    at: u64,
    lead: u64,
}

impl Model {
    /// Whether compaction may have removed the record at `offset` by `now`.
    fn may_be_absent(&self, offset: i64, now: CheckTime) -> bool {
        let Some(logged) = self.log.records.get(&offset) else {
            return true;
        };
        let committed = self.committed_at.range(offset + 1..).next();
        let is_expired = offset < self.inherited_end
            || self.expired.contains(&offset)
            || committed.is_some_and(|(_, at)| now.at - at + now.lead >= self.delete_retention);
        match logged.visibility {
            Visibility::Pending => false,
            Visibility::Aborted => true,
            Visibility::Marker => is_expired,
            Visibility::Visible => {
                self.log.is_superseded(offset) || logged.record.value.is_none() && is_expired
            }
        }
    }

    /// Checks a record that a `read_committed` consumer gets after its position `from`.
    pub(crate) fn check_read(
        &self,
        from: i64,
        (offset, record): (i64, &StoredRecord),
        now: u64,
    ) -> Result<(), String> {
        if offset < self.known_from {
            return Ok(());
        }
        // The read may come from any replica.
        let now = CheckTime {
            at: now,
            lead: self.lead_max,
        };
        let is_marker = |offset: &i64| {
            self.log
                .records
                .get(offset)
                .is_some_and(|it| it.visibility == Visibility::Marker)
        };
        self.check_absent(
            (from.max(self.start)..offset).filter(|offset| !is_marker(offset)),
            now,
        )?;
        self.check_next(offset, (offset, record), now)?;
        match self.log.records[&offset].visibility {
            Visibility::Visible => Ok(()),
            other => Err(format!("offset {offset} was read, but is {other:?}")),
        }
    }

    /// Checks a record that follows `from` in a replica.
    fn check_next(
        &self,
        from: i64,
        (offset, record): (i64, &StoredRecord),
        now: CheckTime,
    ) -> Result<(), String> {
        self.check_absent(from.max(self.start)..offset, now)?;
        match self.log.records.get(&offset).map(|it| &it.record) {
            Some(committed) if committed == record => Ok(()),
            committed => Err(format!(
                "offset {offset} has {record:?}, but {committed:?} was committed"
            )),
        }
    }

    fn check_absent(
        &self,
        mut offsets: impl Iterator<Item = i64>,
        now: CheckTime,
    ) -> Result<(), String> {
        match offsets.find(|offset| !self.may_be_absent(*offset, now)) {
            Some(offset) => Err(format!(
                "offset {offset} is missing: {:?}",
                self.log.records[&offset]
            )),
            None => Ok(()),
        }
    }

    /// Checks the records of a replica from its log start offset up to its high watermark.
    fn check_replica(
        &self,
        replica: &RecordLog,
        (start, end): (i64, i64),
        now: CheckTime,
    ) -> Result<(), String> {
        let mut next = start;
        for (&offset, own) in replica.records.range(start..end) {
            self.check_next(next, (offset, &own.record), now)?;
            next = offset + 1;
            let committed = &self.log.records[&offset];
            if committed.decided_at < end
                && committed.visibility != Visibility::Pending
                && committed.visibility != own.visibility
            {
                return Err(format!(
                    "offset {offset} is {:?}, not {:?}",
                    own.visibility, committed.visibility
                ));
            }
        }
        self.check_absent(next.max(self.start)..end, now)?;
        for (key, &own) in replica.last_of_key.iter().filter(|(_, own)| **own >= start) {
            let last = self.log.last_of_key.get(key).copied().unwrap_or(own);
            if own < last
                && self.log.records[&last].decided_at < end
                && replica.records[&own].record.value.is_some()
            {
                return Err(format!(
                    "key {key:?} has the value of offset {own}, but offset {last} deleted it"
                ));
            }
        }
        Ok(())
    }

    /// Whether a leader continues after the remote records that it lacks.
    fn is_skipped_by(&self, handle: &super::Handle, log_start: i64) -> bool {
        handle.awaits_producers() && log_start > self.known_from
    }

    /// Forgets the records of an earlier history. `local` is the log of the election's winner.
    fn restart(&mut self, history: i32, local: Range<i64>) {
        *self = Self {
            history,
            inherited_end: local.end,
            known_from: local.start,
            delete_retention: self.delete_retention,
            ..Self::default()
        };
    }

    /// Adds the records up to a new high watermark.
    fn extend(
        &mut self,
        disk: &DiskDevice,
        dir: &str,
        high_watermark: i64,
        now: u64,
    ) -> Result<(), String> {
        let (from, mut count) = (self.end.max(self.start), 0);
        disk.visit_segments(dir, from, |segment| {
            for (header, batch) in batches(segment)
                .filter(|(it, _)| (from..high_watermark).contains(&it.last_offset()))
            {
                self.log.push(&header, batch);
                self.end = header.next_offset();
                count += i64::from(header.records_count) - (from - header.base_offset).max(0);
            }
        });
        self.committed_at.entry(self.end).or_insert(now);
        match count >= self.end - from.max(self.inherited_end) {
            true => Ok(()),
            false => Err(format!(
                "a record from offset {from} on was removed before it was committed"
            )),
        }
    }

    /// Checks a replica if the number of its removed records has changed.
    fn check_if_changed(
        &mut self,
        (id, disk): (i32, &DiskDevice),
        dir: &str,
        (start, end): (i64, i64),
        at: u64,
    ) -> Result<(), String> {
        if self.appending.contains(&id) {
            self.unchecked_leads.remove(&id);
            return Ok(());
        }
        let (mut first, mut absent) = (None, end);
        disk.visit_segments(dir, start, |segment| {
            for (header, _) in batches(segment).filter(|(it, _)| it.last_offset() < end) {
                first.get_or_insert(header.base_offset.min(start));
                absent -= i64::from(header.records_count);
            }
        });
        let (absent, checked) = (
            first.map_or(0, |first| absent - first),
            &mut self.replicas.entry(id).or_default().1,
        );
        if absent == *checked || start >= end {
            self.appending
                .extend((start < end && end >= self.cleaned_end).then_some(id));
            self.unchecked_leads.remove(&id);
            return Ok(());
        }
        let files = disk.dir_contents(dir);
        if files.is_empty() || is_swapping(&files) {
            return Ok(());
        }
        *checked = absent;
        let lead = self.unchecked_leads.values().max().copied().unwrap_or(0);
        self.unchecked_leads.remove(&id);
        // A follower may now copy compacted batches.
        self.appending.clear();
        self.cleaned_end = self.end;
        let mut replica = RecordLog::default();
        disk.visit_segments(dir, start, |segment| {
            let committed = batches(segment).filter(|(it, _)| it.last_offset() < end);
            committed.for_each(|(header, batch)| replica.push(&header, batch));
        });
        comparisons::count(NAME);
        self.check_replica(&replica, (start, end), CheckTime { at, lead })?;
        let removed = self.log.records.range(start..end).filter(|(offset, it)| {
            (it.visibility == Visibility::Marker || it.record.value.is_none())
                && !replica.records.contains_key(offset)
        });
        self.expired.extend(removed.map(|it| *it.0));
        Ok(())
    }
}

fn is_swapping(files: &BTreeMap<String, Vec<u8>>) -> bool {
    files.keys().any(|name| name.ends_with(".swap"))
}

/// The models of the partitions that are compacted or have transactions.
#[derive(Default)]
pub(super) struct Models {
    /// By the name of the partition's directory. A topic with such a name is never deleted.
    pub(super) by_dir: BTreeMap<String, Model>,
    dirs: BTreeMap<(Uuid, i32), String>,
}

impl Models {
    /// A broker has truncated, renamed or removed a file, in `dir` if that is known.
    pub(super) fn on_files_changed(&mut self, id: i32, dir: Option<&str>) {
        for (name, model) in &mut self.by_dir {
            if dir.is_none_or(|it| it == name) {
                model.appending.remove(&id);
            }
        }
    }

    /// A broker that is still starting has changed a partition.
    pub(super) fn on_unobserved_step(&mut self, id: i32, dir: &str, now: u64) {
        if let Some(model) = self.by_dir.get_mut(dir) {
            model.unobserved_since.entry(id).or_insert(now);
        }
    }

    pub(super) fn on_image(&mut self, image: &MetadataImage) {
        for topic in image.topics() {
            let config = |key: &str| image.topic_configs(&topic.name).get(key);
            if !config("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
                && ![INPUT, OUTPUT].contains(&&*topic.name)
            {
                continue;
            }
            let millis = config("delete.retention.ms").and_then(|it| it.parse::<u64>().ok());
            let millis = millis.unwrap_or(0);
            for index in 0..topic.partition_count() {
                let dir = self
                    .dirs
                    .entry((topic.id, index))
                    .or_insert_with(|| format!("{}-{index}", topic.name));
                // A horizon is rounded to milliseconds.
                self.by_dir.entry(dir.clone()).or_default().delete_retention =
                    millis.saturating_sub(2).saturating_mul(1_000_000);
            }
        }
    }

    /// Updates the models from the replicas of a broker, and checks those.
    pub(super) fn on_step(
        &mut self,
        (cluster, partitions): (&Cluster, &Partitions),
        replicas: &[Handle],
        (id, disk): (i32, &DiskDevice),
    ) -> Result<(), String> {
        let now = cluster.recorder.lock().last_at();
        for handle in replicas {
            let key = (handle.topic_id(), handle.name().partition);
            let dir = self.dirs.get(&key);
            let model = dir.and_then(|dir| self.by_dir.get_mut(dir));
            let (Some(dir), Some(model), Some(offsets)) = (dir, model, handle.offsets_if_open())
            else {
                continue;
            };
            // A cleaner sets the horizons itself, so no other node's clock matters.
            let lead = cluster
                .server(id)
                .map_or(0, |it| it.clock.lead_over(&it.clock));
            model.lead_max = model.lead_max.max(lead);
            let was_checked = model.unchecked_leads.insert(id, lead).is_none();
            // The fault has removed these records. The replica is checked again once it has
            // fetched them, or at once if it fails to notice.
            if handle.first_lost_offset().is_some() && cluster.losses.is_mishandled(dir, id) {
                continue;
            }
            let Some(history) = history_of(&cluster.losses, partitions, id, handle) else {
                continue;
            };
            if model.history < history
                || model.is_skipped_by(handle, offsets.log_start) && history > 0
            {
                if is_swapping(&disk.dir_contents(dir)) {
                    continue;
                }
                model.restart(history, offsets.log_start..offsets.log_end);
            }

            let start = handle.earliest_offset().unwrap_or(0);
            let was_observed =
                model.replicas.contains_key(&id) && !model.unobserved_since.contains_key(&id);
            if was_observed && start > model.end.max(model.start) {
                // One step can commit records and expire them. Their files may be gone already.
                _ = model.extend(disk, dir, start.min(offsets.high_watermark), now);
            }
            model.start = model.start.max(start);
            let committed_at = model.unobserved_since.remove(&id).unwrap_or(now);
            let state = (offsets.high_watermark, handle.size());
            if std::mem::replace(&mut model.replicas.entry(id).or_default().0, state) == state {
                if was_checked {
                    model.unchecked_leads.remove(&id);
                }
                continue;
            }
            let fail = |detail| format!("{dir} on broker {id}: {detail}");
            if offsets.high_watermark > model.end {
                model
                    .extend(disk, dir, offsets.high_watermark, committed_at)
                    .map_err(fail)?;
            }
            if cluster.losses.rotten.get(dir) == Some(&id) || model.end < model.inherited_end {
                continue;
            }
            let span = (offsets.log_start, offsets.high_watermark.min(model.end));
            model
                .check_if_changed((id, disk), dir, span, now)
                .map_err(fail)?;
        }
        Ok(())
    }
}
