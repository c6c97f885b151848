//! The invariants of tiered storage. The model of a log gets each batch when the first high
//! watermark passes it, and every manifest that reaches the store is compared with that.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_core::{
    log::remote::{Manifest, PartitionKey, RemoteSegment, names},
    metadata::MetadataImage,
};
use ottla_io::objects::MemoryStore;
use ottla_wire::Uuid;

use super::{
    GroundTruth, Handle,
    losses::{Losses, history_of, topic_of},
    remote_index, retention,
};
use crate::{
    comparisons,
    disk::DiskDevice,
    event::{Aborts, NodeId, batches},
    hash::digest,
    scenario::{FaultKind, Scenario},
    store::DELETE_DELAY,
};

pub(super) const WRONG_REMOTE_LOG: (&str, &str) = (
    "wrong_remote_log",
    "The remote log has exactly the committed batches and their index, only below the last stable offset, and at least retention.bytes. No earlier leader replaces its manifest.",
);
pub(super) const MISSING_OBJECT: (&str, &str) = (
    "missing_object",
    "An existing topic keeps its manifests, and every object that they name.",
);
pub(super) const UNTIERED_DELETION: (&str, &str) = (
    "untiered_deletion",
    "A replica deletes a local record only after the store has it, or has dropped it.",
);
pub(super) const UNASKED_DELETION: (&str, &str) = (
    "unasked_deletion",
    "A copy of the cluster changes nothing in the store, and an object with truncated records stays for the delay.",
);
pub(super) const UNFINISHED_TIERING: (&str, &str) = (
    "unfinished_tiering",
    "After the faults, every sealed segment is uploaded, and every object is referenced or deleted.",
);

type Violation = (&'static str, String);

/// A committed batch.
struct Committed {
    end: i64,
    size: u64,
    digest: u64,
}

#[derive(Default)]
struct TieredLog {
    dir: String,
    /// By base offset.
    batches: BTreeMap<i64, Committed>,
    end: i64,
    aborts: Aborts,
    /// The size that must remain, if only `retention.bytes` deletes records.
    retained_bytes: Option<u64>,
    /// The manifest that a leader has last written.
    manifest: Option<Manifest>,
    /// An operator has replaced it since. The next leader uploads its local records again.
    is_restored: bool,
    /// The end of the remote log when that happened.
    restored_end: i64,
    /// While it is restored, the leader epoch of the manifest in the store; -1 if there is none.
    restored_epoch: i32,
    /// When each object was truncated from the remote log.
    truncated: BTreeMap<String, u64>,
    /// The segments that an operator has removed: the end offset, by node and base offset.
    removed: BTreeMap<(NodeId, i64), i64>,
    /// The leader epoch of the unclean election whose winner's batches these are, or 0.
    history: i32,
    /// The winner's first local offset. The model lacks the batches below it.
    known_from: i64,
    /// The last history that has uploaded a batch of its own. Until then, a leader may truncate or
    /// restore the remote log.
    uploaded_history: i32,
}

impl TieredLog {
    fn extend(&mut self, disk: &DiskDevice, high_watermark: i64) {
        disk.visit_segments(&self.dir, self.end, |segment| {
            for (header, batch) in batches(segment) {
                if !(self.end..high_watermark).contains(&header.last_offset()) {
                    continue;
                }
                self.end = header.next_offset();
                let committed = Committed {
                    end: self.end,
                    size: batch.len() as u64,
                    digest: digest(&[batch]),
                };
                self.batches.insert(header.base_offset, committed);
                self.aborts.push(&header, batch);
            }
        });
    }

    /// Starts again from the local log of an unclean election's winner.
    fn restart(&mut self, history: i32, log_start: i64) {
        (self.history, self.known_from, self.end) = (history, log_start, log_start);
        self.batches.clear();
        self.aborts = Aborts::default();
    }

    /// Whether a segment has a batch of the current history, and none that the model lacks.
    fn covers(&self, segment: &RemoteSegment, object: &[u8]) -> bool {
        let mut stored = batches(&object[..object.len().min(segment.size() as usize)]);
        self.history == 0
            || segment.offsets().start >= self.known_from
                && stored.any(|it| it.0.partition_leader_epoch >= self.history)
    }

    fn remote_start(&self) -> i64 {
        self.manifest.as_ref().map_or(0, Manifest::log_start)
    }

    /// Whether an operator has ever replaced the manifest.
    fn was_restored(&self) -> bool {
        self.is_restored || self.restored_end > 0
    }

    fn remote_end(&self) -> i64 {
        self.manifest.as_ref().map_or(0, Manifest::end)
    }

    /// The first offset that the store has not had, and that no operator has taken from `node`.
    fn first_required(&self, node: NodeId) -> i64 {
        let mut first = self.remote_end().max(self.restored_end);
        for (&(on, base), &end) in &self.removed {
            if on == node && (base..end).contains(&first) {
                first = end;
            }
        }
        first
    }

    fn replace_manifest(&mut self, next: Manifest, now: u64) {
        let known = self.manifest.iter().flat_map(Manifest::segments);
        let removed = known.filter(|it| it.offsets().start >= next.end() && !self.is_restored);
        self.truncated.extend(removed.map(|it| (it.name(), now)));
        // A second unclean election can restore them.
        self.truncated
            .retain(|name, _| next.segments().iter().all(|it| it.name() != *name));
        (self.manifest, self.is_restored) = (Some(next), false);
    }

    fn check_deletion(&self, file: &str, now: u64) -> Result<(), Violation> {
        // A node's clock may run fast.
        let least = DELETE_DELAY.as_nanos() as u64 / 2;
        comparisons::add(UNASKED_DELETION.0, self.truncated.contains_key(file).into());
        match self.truncated.get(file).is_some_and(|at| now < at + least) {
            true => Err((
                UNASKED_DELETION.0,
                format!("{}: the truncated {file} was deleted early", self.dir),
            )),
            false => Ok(()),
        }
    }

    /// Checks the batches of a segment that a manifest names for the first time.
    fn check_segment(&self, segment: &RemoteSegment, object: &[u8]) -> Result<(), String> {
        let (offsets, name) = (segment.offsets(), segment.name());
        let stable_end = self.aborts.first_open().unwrap_or(self.end);
        if offsets.end > stable_end {
            return Err(format!(
                "{name} ends at offset {}, after the last stable offset {stable_end}",
                offsets.end
            ));
        }
        let stored = batches(&object[..object.len().min(segment.size() as usize)]);
        let stored = stored.map(|(header, batch)| (header.base_offset, digest(&[batch])));
        let committed = self
            .batches
            .range(..offsets.end)
            .filter(|it| it.1.end > offsets.start);
        comparisons::count(WRONG_REMOTE_LOG.0);
        if !stored.eq(committed.map(|(base, it)| (*base, it.digest))) {
            return Err(format!(
                "{name} does not have the committed batches of offsets {offsets:?}"
            ));
        }
        let aborts = (self.known_from == 0).then_some(&self.aborts);
        remote_index::check(segment, object, aborts)
            .map_err(|it| format!("the index of {name} {it}"))
    }

    /// Checks a manifest that replaces the present one, within one history.
    fn check_history(&self, next: &Manifest) -> Result<(), String> {
        let (start, end) = (self.remote_start(), self.remote_end());
        if !self.is_restored && (next.log_start() < start || next.end() < end) {
            return Err(format!(
                "the remote offsets {start}..{end} became {}..{}",
                next.log_start(),
                next.end()
            ));
        }
        let mut covered = next.log_start();
        for offsets in next.segments().iter().map(RemoteSegment::offsets) {
            if offsets.start > covered.max(self.known_from) {
                return Err(format!("offset {covered} is in no remote segment"));
            }
            covered = offsets.end;
        }
        let size: u64 = self
            .batches
            .range(next.log_start()..)
            .map(|it| it.1.size)
            .sum();
        match self.retained_bytes.filter(|it| {
            size < *it && next.log_start() > start && next.log_start() >= self.known_from
        }) {
            Some(retained) => Err(format!(
                "retention leaves {size} bytes; retention.bytes is {retained}"
            )),
            None => Ok(()),
        }
    }
}

/// A tiered partition at one moment.
#[derive(Debug)]
pub(crate) struct Tier {
    pub(crate) leader: i32,
    pub(crate) leader_epoch: i32,
    /// The leader's local log start offset.
    pub(crate) local_start: i64,
    /// The one in the store. The leader may not know yet that its write has succeeded.
    pub(crate) manifest: Option<Manifest>,
}

/// The partitions of the existing tiered topics.
pub(super) struct Tiers {
    logs: BTreeMap<PartitionKey, TieredLog>,
    has_delete_records: bool,
}

impl Tiers {
    /// A follower can read a new log start offset from the store before its leader adopts it.
    pub(super) fn log_start(&self, key: PartitionKey) -> Option<i64> {
        Some(self.logs.get(&key)?.manifest.as_ref()?.log_start())
    }

    /// If the leader of `epoch` has committed a remote log that ends at `end`: the epoch of its
    /// last batch, and whether the producer snapshot after that is withdrawn.
    pub(super) fn last_batch(
        &self,
        key: PartitionKey,
        epoch: i32,
        end: i64,
    ) -> Option<(i32, bool)> {
        let manifest = self.logs.get(&key)?.manifest.as_ref();
        let manifest = manifest.filter(|it| it.leader_epoch() == epoch && it.end() == end)?;
        Some((
            manifest.epochs().epoch_for_offset(end - 1)?,
            manifest.segments().last()?.snapshot_range().is_empty(),
        ))
    }

    /// The start of the remote log, if only retention and DeleteRecords have moved it.
    fn retained_from(&self, key: PartitionKey) -> Option<i64> {
        self.logs
            .get(&key)
            .filter(|it| !it.was_restored())
            .map(TieredLog::remote_start)
    }

    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            logs: BTreeMap::new(),
            has_delete_records: scenario.workload.deletes_records,
        }
    }

    pub(super) fn on_image(&mut self, image: &MetadataImage) {
        self.logs
            .retain(|(topic, _), _| image.topic_by_id(*topic).is_some());
        for topic in image.topics() {
            let config = image.topic_configs(&topic.name);
            if config
                .get("remote.storage.enable")
                .is_none_or(|it| it != "true")
            {
                continue;
            }
            let is_by_size = !self.has_delete_records && !config.contains_key("retention.ms");
            let retained_bytes = config
                .get("retention.bytes")
                .filter(|_| is_by_size)
                .and_then(|it| it.parse().ok());
            for index in 0..topic.partition_count() {
                self.logs
                    .entry((topic.id, index))
                    .or_insert_with(|| TieredLog {
                        dir: format!("{}-{index}", topic.name),
                        retained_bytes,
                        ..TieredLog::default()
                    });
            }
        }
    }

    fn on_object_changed(
        &mut self,
        store: &MemoryStore,
        name: &str,
        (losses, now): (&Losses, u64),
    ) -> Result<(), Violation> {
        let Some((key, directory, file)) = parse(name) else {
            return Ok(());
        };
        let (objects, Some(log)) = (store.objects(), self.logs.get_mut(&key)) else {
            return Ok(());
        };
        let dir = log.dir.clone();
        let wrong = |detail| (WRONG_REMOTE_LOG.0, format!("{dir}: {detail}"));
        let missing = |file: &str| {
            (
                MISSING_OBJECT.0,
                format!("{dir} needs {file}, which the store lacks"),
            )
        };
        let known = log.manifest.as_ref().map_or(&[][..], Manifest::segments);
        let next = match (file == names::MANIFEST, objects.get(name)) {
            (true, Some(bytes)) => {
                Manifest::decode(bytes).map_err(|error| wrong(error.to_string()))?
            }
            (true, None) if log.manifest.is_some() => return Err(missing(file)),
            (false, None) if known.iter().any(|it| it.name() == file) => return Err(missing(file)),
            (false, None) => return log.check_deletion(file, now),
            _ => return Ok(()),
        };
        let epoch = log.manifest.as_ref().map_or(-1, Manifest::leader_epoch);
        if log.is_restored && (log.restored_epoch..epoch).contains(&next.leader_epoch()) {
            // The restore has brought back the version that an earlier leader's write expects. The
            // store still has an outdated manifest, and the last one still says what must stay.
            log.restored_epoch = next.leader_epoch();
            return Ok(());
        }
        if next.leader_epoch() < epoch {
            return Err(wrong(format!(
                "the leader of epoch {} has replaced the manifest of epoch {epoch}",
                next.leader_epoch()
            )));
        }
        let is_current = losses.intact_since(&dir) == Some(log.history);
        let mut uploaded_history = log.uploaded_history;
        for segment in next.segments().iter().filter(|it| !known.contains(it)) {
            let object = objects.get(&format!("{directory}/{}", segment.name()));
            comparisons::count(MISSING_OBJECT.0);
            let object = object.ok_or_else(|| missing(&segment.name()))?;
            if is_current && log.covers(segment, object) {
                log.check_segment(segment, object).map_err(wrong)?;
                uploaded_history = log.history;
            }
        }
        if is_current && log.uploaded_history == log.history {
            log.check_history(&next).map_err(wrong)?;
        }
        log.uploaded_history = uploaded_history;
        log.replace_manifest(next, now);
        Ok(())
    }

    fn first_unreferenced(&self, store: &MemoryStore) -> Option<String> {
        let is_unreferenced = |name: &&String| {
            parse(name).is_some_and(|(key, _, file)| {
                let manifest = self.logs.get(&key).and_then(|it| it.manifest.as_ref());
                manifest.is_none_or(|it| {
                    file != names::MANIFEST && it.segments().iter().all(|it| it.name() != file)
                })
            })
        };
        store.objects().keys().find(is_unreferenced).cloned()
    }
}

/// The partition, the directory and the file of `CLUSTER/logs/TOPIC/PARTITION/FILE`.
fn parse(name: &str) -> Option<(PartitionKey, &str, &str)> {
    let (directory, file) = name.rsplit_once('/')?;
    let (topic, index) = directory.split_once("/logs/")?.1.split_once('/')?;
    Some((
        (topic.parse::<Uuid>().ok()?, index.parse().ok()?),
        directory,
        file,
    ))
}

/// The partition directory's name and the base offset, if `path` is a segment.
fn segment_at(path: &str) -> Option<(&str, i64)> {
    let mut parts = path.strip_suffix(".log")?.rsplit('/');
    let base = parts.next()?.parse().ok()?;
    Some((parts.next()?, base))
}

impl GroundTruth {
    /// The store has written or deleted an object.
    pub(super) fn check_object(
        &mut self,
        store: &MemoryStore,
        name: &str,
        (writer, now): (NodeId, u64),
    ) {
        let is_copy = self.cluster.servers.len() == 1 && self.cluster.id_of(writer).is_none();
        comparisons::add(UNASKED_DELETION.0, is_copy.into());
        if is_copy && !name.contains("/probes/") {
            let detail = format!("a copy of the cluster has changed {name}");
            self.cluster.report(UNASKED_DELETION.0, -1, detail);
        }
        if let Some((invariant, detail)) = self.check_remote_snapshots(store, name) {
            self.cluster
                .report(invariant, -1, format!("in the object store, {detail}"));
        }
        let before = parse(name).and_then(|it| Some((it.0, self.tiers.retained_from(it.0)?)));
        if let Err((invariant, detail)) =
            self.tiers
                .on_object_changed(store, name, (&self.cluster.losses, now))
        {
            self.cluster.report(invariant, -1, detail);
        }
        if let Some((key, start)) = before
            && let Some(end) = self.tiers.retained_from(key).filter(|it| *it > start)
        {
            self.check_remote_deletion(key, start..end, writer);
        }
    }

    /// Whether the partition in this directory has a remote log.
    pub(crate) fn is_tiered(&self, dir: &str) -> bool {
        self.tiers.logs.values().any(|it| it.dir == dir)
    }

    /// `None` unless the partition is tiered, has lost nothing, and all brokers know its leader.
    pub(crate) fn tier(&self, dir: &str) -> Option<Tier> {
        let (key, log) = self.tiers.logs.iter().find(|it| it.1.dir == dir)?;
        let (partition, topic) = (&self.partitions.get(key)?.1, topic_of(dir));
        let is_known = self.cluster.losses.is_intact(dir)
            && !log.was_restored()
            && self.agreed_epoch(topic, key.1) == Some(partition.leader_epoch);
        let offsets = self
            .offsets_on(partition.leader, topic, key.1)
            .filter(|_| is_known)?;
        Some(Tier {
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            local_start: offsets.log_start,
            manifest: log.manifest.clone(),
        })
    }

    /// Checks the producer snapshots of the objects that a manifest names for the first time.
    fn check_remote_snapshots(&self, store: &MemoryStore, name: &str) -> Option<Violation> {
        let (key, directory, _) = parse(name).filter(|it| it.2 == names::MANIFEST)?;
        let (objects, log) = (store.objects(), self.tiers.logs.get(&key)?);
        let known = log.manifest.as_ref().map_or(&[][..], Manifest::segments);
        let next = Manifest::decode(objects.get(name)?).ok()?;
        next.segments()
            .iter()
            .filter(|it| !known.contains(it))
            .find_map(|segment| {
                let (object, range) = (
                    objects.get(&format!("{directory}/{}", segment.name()))?,
                    segment.snapshot_range(),
                );
                // A crash or an operator can remove the file.
                let may_be_missing = self
                    .cluster
                    .scenario
                    .fault_kinds()
                    .any(|it| it != FaultKind::SlowDisk);
                if range.is_empty() && !may_be_missing {
                    return Some((
                        WRONG_REMOTE_LOG.0,
                        format!("{} of {} has no producer snapshot", segment.name(), log.dir),
                    ));
                }
                if !log.covers(segment, object) {
                    return None;
                }
                self.check_snapshot(
                    &log.dir,
                    segment.offsets().end,
                    object.get(range.start as usize..range.end as usize)?,
                )
            })
    }

    /// An operator has replaced a manifest with `contents`, or deleted it.
    pub(super) fn note_restored_manifest(&mut self, name: &str, contents: Option<&Bytes>) {
        if let Some(log) = parse(name).and_then(|it| self.tiers.logs.get_mut(&it.0)) {
            let restored = contents.and_then(|it| Manifest::decode(it).ok());
            log.restored_epoch = restored.map_or(-1, |it| it.leader_epoch());
            (log.is_restored, log.restored_end) = (true, log.restored_end.max(log.remote_end()));
        }
    }

    /// An operator has removed `path` from a node's disk. The node did not delete those records.
    pub(crate) fn on_file_removed(&mut self, node: NodeId, disk: &DiskDevice, path: &str) {
        let Some((dir, base)) = segment_at(path) else {
            return;
        };
        let paths = disk.paths();
        let segments = paths.iter().filter_map(|it| segment_at(&it.0));
        let next = segments.filter(|it| it.0 == dir && it.1 > base).min();
        for log in self.tiers.logs.values_mut().filter(|it| it.dir == dir) {
            log.removed.extend(next.map(|it| ((node, base), it.1)));
        }
    }

    /// Updates the models from a broker's replicas, and checks what those have deleted.
    pub(super) fn check_local_tier(&mut self, id: i32, replicas: &[Handle]) {
        let Some(server) = self
            .cluster
            .server(id)
            .filter(|_| !self.tiers.logs.is_empty())
        else {
            return;
        };
        let node = server.node.clone();
        for handle in replicas {
            let log = self
                .tiers
                .logs
                .get_mut(&(handle.topic_id(), handle.name().partition));
            let (Some(log), Some(history), Some(offsets)) = (
                log,
                history_of(&self.cluster.losses, &self.partitions, id, handle),
                handle.offsets_if_open(),
            ) else {
                continue;
            };
            // An unclean leader continues after the remote records that it lacks.
            if log.history < history
                || log.uploaded_history < history && offsets.log_start > log.end
            {
                log.restart(history, offsets.log_start);
            }
            if offsets.high_watermark > log.end {
                log.extend(node.disk(), offsets.high_watermark);
            }
            if log.uploaded_history < history {
                continue;
            }
            let (dir, start, end) = (&log.dir, offsets.log_start, log.remote_end());
            comparisons::add(UNTIERED_DELETION.0, (start > 0).into());
            if start > log.first_required(node.id()) {
                let detail = format!(
                    "{dir} starts at offset {start} on broker {id}, but the remote log ends at {end}"
                );
                self.cluster.report(UNTIERED_DELETION.0, id, detail);
            }
            if history == 0 && !log.was_restored() {
                retention::check_earliest_offset(
                    &mut self.cluster,
                    (id, handle),
                    log.remote_start(),
                );
            }
        }
    }

    /// Work that tiered storage has left on an idle cluster.
    pub(crate) fn unfinished_tiering(&self, store: &MemoryStore) -> Option<Violation> {
        let logs = self.tiers.logs.iter();
        let mut intact = logs.filter(|it| !self.cluster.losses.is_destroyed(&it.1.dir));
        let lagging = intact.find_map(|(key, log)| {
            let leader = self.cluster.server(self.partitions.get(key)?.1.leader)?;
            comparisons::count(UNFINISHED_TIERING.0);
            let mut bases = Vec::new();
            leader
                .node
                .disk()
                .visit_segments(&log.dir, log.remote_end(), |segment| {
                    bases.extend(batches(segment).next().map(|it| it.0.base_offset));
                });
            let (dir, end) = (&log.dir, log.remote_end());
            let is_stable = |base: &&i64| log.aborts.first_open().is_none_or(|it| it >= **base);
            let sealed_end = bases.get(1).filter(is_stable)?;
            Some(format!(
                "{dir} is sealed up to offset {sealed_end}, but uploaded only up to {end}"
            ))
        });
        let leaked = || {
            Some(format!(
                "no manifest refers to {}",
                self.tiers.first_unreferenced(store)?
            ))
        };
        lagging
            .or_else(leaked)
            .map(|detail| (UNFINISHED_TIERING.0, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_segment_accounts_only_for_its_own_offsets_on_its_own_node() {
        let (node, other) = (NodeId(1), NodeId(2));
        let mut log = TieredLog::default();
        log.removed.extend([((node, 5), 9), ((node, 9), 12)]);
        for (uploaded, required) in [(0, 0), (4, 4), (5, 12), (10, 12), (13, 13)] {
            log.restored_end = uploaded;
            assert_eq!(log.first_required(node), required);
            assert_eq!(log.first_required(other), uploaded);
        }
    }
}
