//! Disk events. Writes, syncs and truncations of segments go to their partition's lane, and all
//! others to the node's lane.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    super::{MarkerKind, StepKind, files::segment},
    MarkerLabel, ViewBuilder,
};
use crate::event::{Annotation, Event, EventKind};

/// Whether the path no longer exists after `operation`.
fn removes_path(operation: &str) -> bool {
    ["remove_file", "remove_dir_all", "rename from"].contains(&operation)
}

impl ViewBuilder<'_> {
    pub(super) fn disk(&mut self, index: usize, event: &Event, annotation: Option<&Annotation>) {
        let node = event.node;
        match &event.what {
            EventKind::DiskWrite { inode, at, len, .. } => {
                if let Some((partition, name)) = self.files.segment_of(node, *inode) {
                    self.log_write(index, event, &partition, (&name, *at, *len), annotation);
                    return;
                }
                if let Some(Annotation::Written { bytes, .. }) = annotation {
                    self.files.journal_written(node, *inode, bytes);
                }
            }
            EventKind::DiskSyncBegun { inode, len } => {
                if let Some((partition, name)) = self.files.segment_of(node, *inode) {
                    let text = format!("{partition}: a sync of {name} begins, up to byte {len}");
                    self.on_replica(
                        index,
                        event,
                        &partition,
                        MarkerLabel::new(MarkerKind::Synced, text),
                    );
                    return;
                }
            }
            EventKind::DiskSync { inode, len } => {
                if let Some((partition, name)) = self.files.segment_of(node, *inode) {
                    let text = format!("{partition}: {name} synced to byte {len}");
                    let synced = self.files.synced(node, *inode, *len);
                    let text = match self.offsets(&synced) {
                        Some(offsets) => format!("{text}, {offsets} now durable"),
                        None => text,
                    };
                    let label = MarkerLabel::new(MarkerKind::Synced, text);
                    let mark = self.on_replica(index, event, &partition, label);
                    self.batch_steps(&synced, mark, StepKind::Synced);
                    return;
                }
                self.journal_sync(index, event, *inode);
            }
            EventKind::DiskTruncate { inode, len } => {
                if let Some((partition, name)) = self.files.segment_of(node, *inode) {
                    let text = format!("{partition}: {name} truncated to byte {len}");
                    let truncated = self.files.truncated(node, *inode, *len);
                    self.on_batches_removed(
                        index,
                        event,
                        &partition,
                        text,
                        (&truncated, StepKind::Cut),
                    );
                    return;
                }
            }
            EventKind::DiskName { operation, path } if removes_path(operation) => {
                self.removed(index, event, operation, path);
                return;
            }
            EventKind::DiskRead { .. } if !self.all => return,
            _ => {}
        }
        let kind = match &event.what {
            // A failed lookup of a missing file is not a disk error.
            EventKind::DiskError { error, .. } if !error.contains("not found") => {
                MarkerKind::DiskError
            }
            _ => MarkerKind::Disk,
        };
        self.on_node(index, event, MarkerLabel::new(kind, event.what.to_string()));
    }

    /// Marks each partition for which a sync of the journal has made batches durable.
    fn journal_sync(&mut self, index: usize, event: &Event, inode: u64) {
        let mut partitions: BTreeMap<Arc<str>, Vec<usize>> = BTreeMap::new();
        for number in self.files.journal_synced(event.node, inode) {
            let partition = Arc::clone(&self.files.batch(number).partition);
            partitions.entry(partition).or_default().push(number);
        }
        for (partition, batches) in partitions {
            let offsets = self.offsets(&batches).unwrap_or_default();
            let text = format!("{partition}: journal synced, {offsets} now durable");
            let label = MarkerLabel::new(MarkerKind::Synced, text);
            let mark = self.on_replica(index, event, &partition, label);
            self.batch_steps(&batches, mark, StepKind::Synced);
        }
    }

    fn log_write(
        &mut self,
        index: usize,
        event: &Event,
        partition: &Arc<str>,
        (name, at, len): (&str, u64, u64),
        annotation: Option<&Annotation>,
    ) {
        let batches = match annotation {
            Some(Annotation::Written { inode, at, bytes }) => {
                self.files.written(event.node, *inode, *at, bytes)
            }
            _ => Vec::new(),
        };
        let offsets = self
            .offsets(&batches)
            .unwrap_or_else(|| "no whole batch".to_owned());
        let text = format!("{partition}: {offsets} written to {name} at byte {at} ({len} bytes)");
        let label = MarkerLabel::new(MarkerKind::Written, text);
        let mark = self.on_replica(index, event, partition, label);
        self.batch_steps(&batches, mark, StepKind::Written);
        for number in batches {
            let batch = self.files.batch(number);
            for (offset, record) in &batch.records {
                self.lives.set_offset(partition, *offset, *record);
            }
            let epoch = batch.epoch;
            self.wrote_with(event.at, event.node, partition, epoch);
        }
    }

    fn removed(&mut self, index: usize, event: &Event, operation: &str, path: &str) {
        let removed = self.files.removed(event.node, path);
        let Some(first) = removed.first() else {
            self.on_node(
                index,
                event,
                MarkerLabel::new(MarkerKind::Disk, event.what.to_string()),
            );
            return;
        };
        let partition = Arc::clone(&self.files.batch(*first).partition);
        let how = match operation {
            "rename from" => "renamed",
            _ => "removed",
        };
        let name = segment(path);
        let text = format!("{partition}: {name} {how}");
        self.on_batches_removed(
            index,
            event,
            &partition,
            text,
            (&removed, StepKind::Removed),
        );
    }

    fn on_batches_removed(
        &mut self,
        index: usize,
        event: &Event,
        partition: &Arc<str>,
        text: String,
        (batches, meaning): (&[usize], StepKind),
    ) {
        let (kind, text) = match self.offsets(batches) {
            Some(offsets) => (MarkerKind::Cut, format!("{text}: {offsets} removed")),
            None => (MarkerKind::Disk, text),
        };
        let mark = self.on_replica(index, event, partition, MarkerLabel::new(kind, text));
        self.batch_steps(batches, mark, meaning);
    }

    /// Adds a marker to the lane of the partition's replica on the event's node.
    fn on_replica(
        &mut self,
        index: usize,
        event: &Event,
        partition: &Arc<str>,
        label: MarkerLabel,
    ) -> usize {
        let lane = self.replica_lane(partition, event.node);
        self.mark(index, event, vec![lane], label)
    }

    /// Describes the offset range of some batches. `None` if there are none.
    fn offsets(&self, batches: &[usize]) -> Option<String> {
        let all = || batches.iter().map(|number| self.files.batch(*number));
        let first = all().map(|batch| batch.base).min()?;
        let last = all().map(|batch| batch.last).max()?;
        Some(match first == last {
            true => format!("offset {first}"),
            false => format!("offsets {first} to {last}"),
        })
    }
}
