//! Tracks the segment files of a run, to find the batches affected by a write, sync or truncation.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_core::journal::{Entry, JOURNAL_FILE, scan};
use ottla_wire::records::{RecordIter, batches};

use crate::{
    event::{Contents, NodeId, Persisted, RecordId, TopicPartition, WriteOutcome},
    workload::payload,
};

/// A batch that was written to a log file.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) partition: Arc<str>,
    /// The byte position in its file.
    pub(super) at: u64,
    pub(super) end: u64,
    pub(super) base: i64,
    pub(super) last: i64,
    pub(super) epoch: i32,
    /// The workload's records in it, by offset.
    pub(super) records: Vec<(i64, RecordId)>,
    crc: u32,
    /// Whether the segment itself has been synced.
    durable: bool,
}

/// A segment file.
#[derive(Debug)]
struct LogFile {
    path: String,
    partition: Arc<str>,
    /// Indices into `Files::batches`, in file order.
    batches: Vec<usize>,
}

/// All log files of all nodes.
#[derive(Debug, Default)]
pub(super) struct Files {
    files: BTreeMap<(NodeId, u64), LogFile>,
    batches: Vec<Batch>,
    /// The entries that each journal has received since its last sync.
    journals: BTreeMap<(NodeId, u64), Vec<Entry>>,
}

/// The partition directory's name, if `path` is a segment file.
pub(super) fn partition_of(path: &str) -> Option<&str> {
    let (dir, name) = path.rsplit_once('/')?;
    let dir = dir.rsplit_once('/').map_or(dir, |(_, dir)| dir);
    let (topic, number) = dir.rsplit_once('-')?;
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    (name.ends_with(".log") && is_number && !topic.is_empty()).then_some(dir)
}

/// Names a segment by its base offset, which is its file name.
pub(super) fn segment(path: &str) -> String {
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    let offset = name.split('.').next().and_then(|name| name.parse().ok());
    offset.map_or(name.to_owned(), |offset: u64| format!("segment {offset}"))
}

impl Files {
    pub(super) fn batch(&self, number: usize) -> &Batch {
        &self.batches[number]
    }

    /// Registers an opened file. Returns its partition if it is a segment.
    pub(super) fn opened(&mut self, node: NodeId, inode: u64, path: &str) -> Option<Arc<str>> {
        if path.ends_with(JOURNAL_FILE) {
            self.journals.insert((node, inode), Vec::new());
        }
        let partition = partition_of(path)?;
        let file = self.files.entry((node, inode)).or_insert_with(|| LogFile {
            path: String::new(),
            partition: partition.into(),
            batches: Vec::new(),
        });
        if file.path != path {
            *file = LogFile {
                path: path.to_owned(),
                partition: partition.into(),
                batches: Vec::new(),
            };
        }
        Some(Arc::clone(&file.partition))
    }

    /// The partition and segment name of a file, if it is a segment.
    pub(super) fn segment_of(&self, node: NodeId, inode: u64) -> Option<(Arc<str>, String)> {
        let file = self.files.get(&(node, inode))?;
        Some((Arc::clone(&file.partition), segment(&file.path)))
    }

    /// Records a write and returns the batches in it.
    pub(super) fn written(
        &mut self,
        node: NodeId,
        inode: u64,
        at: u64,
        bytes: &Bytes,
    ) -> Vec<usize> {
        let Some(file) = self.files.get_mut(&(node, inode)) else {
            return Vec::new();
        };
        let end = at + bytes.len() as u64;
        let all = &self.batches;
        file.batches
            .retain(|number| all[*number].end <= at || all[*number].at >= end);
        let first = self.batches.len();
        // Stop at the first invalid or truncated batch.
        for view in batches(bytes.clone()).map_while(Result::ok) {
            let begins = at + view.position() as u64;
            self.batches.push(Batch {
                partition: Arc::clone(&file.partition),
                at: begins,
                end: begins + view.size() as u64,
                base: view.base_offset(),
                last: view.last_offset(),
                epoch: view.header().partition_leader_epoch,
                records: records(&view, &file.partition),
                crc: view.header().crc,
                durable: false,
            });
        }
        let numbers: Vec<usize> = (first..self.batches.len()).collect();
        file.batches.extend(&numbers);
        let all = &self.batches;
        file.batches.sort_by_key(|number| all[*number].at);
        numbers
    }

    /// Records a sync up to `len` and returns the batches that became durable.
    pub(super) fn synced(&mut self, node: NodeId, inode: u64, len: u64) -> Vec<usize> {
        let Some(file) = self.files.get(&(node, inode)) else {
            return Vec::new();
        };
        let mut synced = Vec::new();
        // Scan backwards: every batch before a durable one is durable too.
        for number in file.batches.iter().rev() {
            let batch = &mut self.batches[*number];
            if batch.durable {
                break;
            }
            if batch.end <= len {
                batch.durable = true;
                synced.push(*number);
            }
        }
        synced.reverse();
        synced
    }

    /// Records a write to a file that may be a journal.
    pub(super) fn journal_written(&mut self, node: NodeId, inode: u64, bytes: &Bytes) {
        if let Some(entries) = self.journals.get_mut(&(node, inode)) {
            entries.extend(scan(bytes).unwrap_or_default());
        }
    }

    /// Records a sync of a file that may be a journal, and returns the batches that became durable.
    pub(super) fn journal_synced(&mut self, node: NodeId, inode: u64) -> Vec<usize> {
        let entries = self.journals.get_mut(&(node, inode)).map(std::mem::take);
        let mut synced = Vec::new();
        for entry in entries.unwrap_or_default() {
            for view in batches(entry.bytes).map_while(Result::ok) {
                let at = entry.position + view.position() as u64;
                let mut files = self.files.range((node, 0)..=(node, u64::MAX));
                synced.extend(files.find_map(|(_, file)| {
                    let index = file
                        .batches
                        .binary_search_by_key(&at, |it| self.batches[*it].at);
                    let number = file.batches[index.ok()?];
                    let batch = &self.batches[number];
                    let is_copy =
                        (batch.base, batch.crc) == (view.base_offset(), view.header().crc);
                    (is_copy && !batch.durable).then_some(number)
                }));
            }
        }
        synced
    }

    /// Records a truncation to `len` and returns the batches that it removed or split.
    pub(super) fn truncated(&mut self, node: NodeId, inode: u64, len: u64) -> Vec<usize> {
        let Some(file) = self.files.get_mut(&(node, inode)) else {
            return Vec::new();
        };
        let all = &self.batches;
        let kept = file
            .batches
            .partition_point(|number| all[*number].end <= len);
        file.batches.split_off(kept)
    }

    /// Records the removal of a file or directory and returns the batches in it.
    pub(super) fn removed(&mut self, node: NodeId, path: &str) -> Vec<usize> {
        let is_below = |file: &LogFile| {
            file.path == path
                || file
                    .path
                    .strip_prefix(path)
                    .is_some_and(|rest| rest.starts_with('/'))
        };
        let files = self.files.iter_mut().filter(|((on, _), _)| *on == node);
        files
            .filter(|(_, file)| is_below(file))
            .flat_map(|(_, file)| std::mem::take(&mut file.batches))
            .collect()
    }

    /// Records a power loss and returns the outcome of each unsynced batch.
    pub(super) fn survived(
        &mut self,
        node: NodeId,
        writes: &[WriteOutcome],
    ) -> Vec<(usize, Persisted)> {
        let left: BTreeMap<(u64, u64), Persisted> = writes
            .iter()
            .map(|one| ((one.inode, one.at), one.left))
            .collect();
        let mut outcomes = Vec::new();
        let files = self.files.iter_mut().filter(|((on, _), _)| *on == node);
        for ((_, inode), file) in files {
            let mut outcome = None;
            let all = &mut self.batches;
            file.batches.retain(|number| {
                let batch = &mut all[*number];
                // The batches of one write are adjacent and share its outcome.
                outcome = left.get(&(*inode, batch.at)).copied().or(outcome);
                if batch.durable {
                    return true;
                }
                let left = outcome.unwrap_or(Persisted::Nothing);
                outcomes.push((*number, left));
                batch.durable = left == Persisted::All;
                left != Persisted::Nothing
            });
        }
        outcomes
    }
}

fn records(view: &ottla_wire::records::BatchView, partition: &str) -> Vec<(i64, RecordId)> {
    let Some(partition) = topic_partition(partition) else {
        return Vec::new();
    };
    let Ok(body) = view.records(64 << 20) else {
        return Vec::new();
    };
    let records = RecordIter::new(view.header(), &body).map_while(Result::ok);
    records
        .filter_map(
            |record| match payload::decode(record.value.unwrap_or_default(), &partition) {
                Contents::Whole(id) => Some((record.offset, id)),
                Contents::Changed { .. } => None,
            },
        )
        .collect()
}

fn topic_partition(name: &str) -> Option<TopicPartition> {
    let (topic, number) = name.rsplit_once('-')?;
    Some(TopicPartition {
        topic: topic.into(),
        partition: number.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::batch, *};

    const NODE: NodeId = NodeId(1);
    const LOG: &str = "/data/t-0/00000000000000000000.log";

    fn with_batches(offsets: &[i64]) -> (Files, Vec<u64>) {
        let mut files = Files::default();
        files.opened(NODE, 5, LOG);
        let mut at = 0;
        let mut ends = Vec::new();
        for offset in offsets {
            let bytes = batch(*offset, 3, &[*offset as u64]);
            assert_eq!(files.written(NODE, 5, at, &bytes).len(), 1);
            at += bytes.len() as u64;
            ends.push(at);
        }
        (files, ends)
    }

    #[test]
    fn only_segment_paths_have_a_partition() {
        assert_eq!(partition_of(LOG), Some("t-0"));
        assert_eq!(partition_of("/data/a-b-12/0.log"), Some("a-b-12"));
        assert_eq!(partition_of("/data/t-0/0.index"), None);
        assert_eq!(partition_of("/data/t-0.abc-delete/0.log"), None);
        assert_eq!(partition_of("/data/0.log"), None);
    }

    #[test]
    fn write_is_decoded_into_offsets_and_records() {
        let (files, ends) = with_batches(&[7]);
        let batch = files.batch(0);
        assert_eq!((batch.base, batch.last, batch.epoch), (7, 7, 3));
        assert_eq!((batch.at, batch.end), (0, ends[0]));
        let record = RecordId {
            producer: 1,
            sequence: 7,
        };
        assert_eq!(batch.records, [(7, record)]);
    }

    #[test]
    fn sync_returns_the_newly_durable_batches() {
        let (mut files, ends) = with_batches(&[0, 1, 2]);
        assert_eq!(files.synced(NODE, 5, ends[1]), [0, 1]);
        assert_eq!(files.synced(NODE, 5, ends[2]), [2]);
        assert!(files.synced(NODE, 5, ends[2]).is_empty());
    }

    #[test]
    fn journal_sync_returns_the_batches_of_its_entries_once() {
        let (mut files, ends) = with_batches(&[0, 1, 2]);
        files.opened(NODE, 9, "/data/ottla-journal");
        let entry = |position, bytes| Entry {
            token: ottla_core::journal::Token::new(1),
            segment: 0,
            position,
            bytes,
        };
        let of_another_log = entry(ends[1], batch(2, 3, &[7]));
        let entries = files.journals.get_mut(&(NODE, 9)).unwrap();
        entries.extend([entry(ends[0], batch(1, 3, &[1])), of_another_log]);
        assert_eq!(files.journal_synced(NODE, 9), [1]);
        assert!(files.journal_synced(NODE, 9).is_empty());
    }

    #[test]
    fn truncation_removes_incomplete_batches_and_deletion_removes_all() {
        let (mut files, ends) = with_batches(&[0, 1, 2]);
        assert_eq!(files.truncated(NODE, 5, ends[2] - 1), [2]);
        assert_eq!(files.removed(NODE, "/data/t-0"), [0, 1]);
        assert!(files.removed(NODE, LOG).is_empty());
    }

    #[test]
    fn power_loss_gives_each_unsynced_batch_the_outcome_of_its_write() {
        let (mut files, ends) = with_batches(&[0, 1, 2]);
        files.synced(NODE, 5, ends[0]);
        let write = |at, left| WriteOutcome { inode: 5, at, left };
        let left = files.survived(
            NODE,
            &[
                write(ends[0], Persisted::All),
                write(ends[1], Persisted::Some),
            ],
        );
        assert_eq!(left, [(1, Persisted::All), (2, Persisted::Some)]);
        assert!(
            files
                .survived(NODE, &[])
                .iter()
                .all(|(batch, _)| *batch == 2)
        );
    }
}
