//! The temporary files of the open range.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use ottla_core::{
    load::{DEAD_LETTER_DIR, Layout, Loaded, dead_letter_extension, temporary_name},
    time::Timestamp,
};
use ottla_io::Io;

use super::{
    EncodeError, Format, LinesRows, LoadError, OnInvalid, Rows, Store, StoreFile,
    store::{StoreError, run_concurrently, with_timeout},
};
use crate::{Header, TopicPartition, consumer::ConsumerRecord};

/// A file's buffer is written to the store once it reaches this size.
const WRITE_BYTES: u64 = 1 << 20;

/// The memory budget for all files of a range.
const MEMORY_BUDGET: u64 = 64 << 20;

/// The maximum number of a range's files that are open in the store. Each uses a descriptor or a
/// connection, and up to 8 MiB for an object store. The range closes at this limit. Smaller files
/// stay in memory until the range closes and do not count.
const OPENED_MAX: usize = 100;

/// The parameters that all files of a range share.
#[derive(Clone, Debug)]
pub(super) struct RangeSpec {
    pub(super) partition: TopicPartition,
    pub(super) start: i64,
    pub(super) attempt: u64,
    pub(super) layout: Layout,
    pub(super) on_invalid: OnInvalid,
    /// The maximum number of files.
    pub(super) max_files: usize,
}

pub(super) struct Files<S: Store, F: Format> {
    spec: RangeSpec,
    store: S,
    format: F,
    /// The format's generation when the range started.
    generation: u64,
    /// The data files, by time slot and field directory.
    open: BTreeMap<(i64, String), File<S, F::Rows>>,
    dead: Option<File<S, LinesRows>>,
    /// An empty encoder that rejected a record, kept so that a run of invalid records needs one.
    spare: Option<F::Rows>,
    file_count: usize,
    pub(super) records: u64,
    /// The offset after the last record, and that record's leader epoch.
    pub(super) end: Option<(i64, i32)>,
}

struct File<S: Store, R> {
    number: usize,
    path: String,
    /// The temporary name.
    name: String,
    store: S,
    /// `None` until the first write. Most files of a partitioned range are small, and a store may
    /// need a connection for each open file.
    writer: Option<S::File>,
    rows: R,
    records: u64,
    /// Bytes written to the store.
    stored_bytes: u64,
}

/// The total size in bytes.
fn size(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}

/// Returns the file's writer, creating the file if necessary.
async fn opened<S: Store>(
    writer: Option<S::File>,
    store: &S,
    name: &str,
) -> Result<S::File, StoreError> {
    match writer {
        Some(writer) => Ok(writer),
        // Boxed because this future is large and nested in many others.
        None => store.create(name).boxed().await,
    }
}

fn encode_failed(path: &str, why: EncodeError) -> StoreError {
    StoreError::permanent(format!("encode {path}"), why)
}

impl<S: Store, R: Rows> File<S, R> {
    async fn write_buffered(&mut self) -> Result<(), StoreError> {
        let pieces = self.rows.take();
        if pieces.is_empty() {
            return Ok(());
        }
        self.stored_bytes += size(&pieces);
        let writer = opened(self.writer.take(), &self.store, &self.name).await?;
        self.writer.insert(writer).write(pieces).boxed().await
    }

    async fn close(self) -> Result<(usize, Loaded), StoreError> {
        let Self { path, records, .. } = self;
        let pieces = self
            .rows
            .finish()
            .map_err(|why| encode_failed(&path, why))?;
        let written = self.stored_bytes + size(&pieces);
        let mut writer = opened(self.writer, &self.store, &self.name).await?;
        if !pieces.is_empty() {
            writer.write(pieces).await?;
        }
        let bytes = writer.close().await?;
        if bytes != written {
            return Err(StoreError::transient(
                format!("close {path}"),
                format!("the file has {bytes} bytes, but {written} were written"),
            ));
        }
        let file = Loaded {
            path,
            records,
            bytes,
        };
        Ok((self.number, file))
    }
}

/// Copies a record. A buffered record would otherwise keep its whole fetch response in memory.
fn detached(record: &ConsumerRecord) -> ConsumerRecord {
    let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
    let header = |header: &Header| Header {
        key: header.key.detach(),
        value: copy(&header.value),
    };
    ConsumerRecord {
        topic: record.topic.clone(),
        key: copy(&record.key),
        value: copy(&record.value),
        headers: record.headers.iter().map(header).collect(),
        ..*record
    }
}

impl<S: Store, F: Format> Files<S, F> {
    pub(super) fn new(spec: RangeSpec, store: S, format: F) -> Self {
        Self {
            spec,
            store,
            generation: format.generation(),
            format,
            open: BTreeMap::new(),
            dead: None,
            spare: None,
            file_count: 0,
            records: 0,
            end: None,
        }
    }

    /// The number of files, including the dead-letter file.
    pub(super) fn count(&self) -> usize {
        self.file_count
    }

    /// Whether a column type changed since the range started, so that it must be read again.
    pub(super) fn is_obsolete(&self) -> bool {
        self.generation != self.format.generation()
    }

    /// Makes the column types permanent, unless the range has only dead letters.
    pub(super) async fn freeze_columns(&self) -> Result<(), StoreError> {
        match self.open.is_empty() {
            true => Ok(()),
            false => self.format.freeze_columns().await,
        }
    }

    /// The number of data files that are open in the store.
    fn opened(&self) -> usize {
        let files = self.open.values();
        files.filter(|file| file.writer.is_some()).count()
    }

    /// Whether [`OPENED_MAX`] is reached.
    pub(super) fn is_full(&self) -> bool {
        self.opened() >= OPENED_MAX
    }

    /// The approximate total size of the files.
    pub(super) fn bytes(&self) -> u64 {
        let dead = self.dead.iter().map(|file| file.rows.len());
        self.open
            .values()
            .map(|file| file.rows.len())
            .chain(dead)
            .sum()
    }

    /// The range's first offset.
    pub(super) fn start(&self) -> i64 {
        self.spec.start
    }

    fn begin<R>(&mut self, path: String, rows: R) -> File<S, R> {
        let (number, spec) = (self.file_count, &self.spec);
        let name = temporary_name(spec.partition.partition, spec.start, spec.attempt, number);
        let name = format!("{}/{name}", spec.partition.topic);
        self.file_count += 1;
        File {
            number,
            path,
            name,
            store: self.store.clone(),
            writer: None,
            rows,
            records: 0,
            stored_bytes: 0,
        }
    }

    fn path(&self, folder: &str, extension: &str) -> String {
        let (partition, start) = (self.spec.partition.partition, self.spec.start);
        format!("{folder}{partition:05}-{start:020}.{extension}")
    }

    /// Writes records to their files and returns how many it wrote. The range must end before the
    /// others: the next one needs a new file, or is invalid.
    ///
    /// With [`OnInvalid::Stop`], an invalid record fails only the range that starts with it. So the
    /// loader commits every record before it first.
    pub(super) async fn write(&mut self, records: &[ConsumerRecord]) -> Result<usize, LoadError> {
        let mut written = 0;
        for record in records {
            match (self.push(record), self.spec.on_invalid) {
                (Ok(true), _) => {}
                (Ok(false), _) => break,
                (Err(why), OnInvalid::SetAside) => self.dead_letter(record, &why),
                (Err(_), OnInvalid::Stop) if self.records > 0 => break,
                (Err(why), OnInvalid::Stop) => {
                    return Err(LoadError::Unfit {
                        partition: record.topic_partition(),
                        offset: record.offset,
                        why,
                    });
                }
            }
            self.records += 1;
            written += 1;
        }
        if let Some(last) = records[..written].last() {
            self.end = Some((last.offset + 1, last.leader_epoch));
        }
        let mut opened = self.opened();
        for file in self.open.values_mut() {
            let is_large = file.rows.len() - file.stored_bytes >= WRITE_BYTES;
            if is_large && (file.writer.is_some() || opened < OPENED_MAX) {
                opened -= usize::from(file.writer.is_some());
                file.write_buffered().await?;
                opened += usize::from(file.writer.is_some());
            }
        }
        self.enforce_memory_budget().await?;
        Ok(written)
    }

    /// Flushes the largest buffers until the range is within [`MEMORY_BUDGET`]. A single file is
    /// bounded by its format instead.
    async fn enforce_memory_budget(&mut self) -> Result<(), StoreError> {
        if self.open.len() < 2 {
            return Ok(());
        }
        let held = |file: &File<S, F::Rows>| file.rows.held();
        let mut all: u64 = self.open.values().map(held).sum();
        while all > MEMORY_BUDGET && !self.is_full() {
            let Some(file) = self.open.values_mut().max_by_key(|file| file.rows.held()) else {
                break;
            };
            all -= file.rows.held();
            file.rows
                .flush()
                .map_err(|why| encode_failed(&file.path, why))?;
            file.write_buffered().await?;
        }
        Ok(())
    }

    /// Adds a record to its data file. Returns false if the range must end before the record.
    ///
    /// A file is created with its first valid record, so no data file is empty.
    fn push(&mut self, record: &ConsumerRecord) -> Result<bool, EncodeError> {
        let time = Timestamp(record.timestamp);
        let slot = (self.spec.layout.slot(time), self.format.folder(record)?);
        let has_several = self.open.len() > 1;
        if let Some(file) = self.open.get_mut(&slot) {
            if !file.rows.can_append() {
                return Ok(false);
            }
            let own = has_several.then(|| detached(record));
            file.rows.push(own.as_ref().unwrap_or(record))?;
            file.records += 1;
            return Ok(true);
        }
        if self.records > 0 && self.file_count >= self.spec.max_files {
            return Ok(false);
        }
        let spare = self.spare.take().filter(Rows::can_append);
        let mut rows = spare.unwrap_or_else(|| self.format.begin());
        if let Err(why) = rows.push(&detached(record)) {
            self.spare = Some(rows);
            return Err(why);
        }
        let folder = self.spec.layout.folder(time) + &slot.1;
        let path = self.path(&folder, self.format.extension());
        let mut file = self.begin(path, rows);
        file.records = 1;
        self.open.insert(slot, file);
        Ok(true)
    }

    fn dead_letter(&mut self, record: &ConsumerRecord, why: &EncodeError) {
        let mut file = self.dead.take().unwrap_or_else(|| {
            let extension = dead_letter_extension(self.format.extension());
            self.begin(self.path(DEAD_LETTER_DIR, extension), LinesRows::default())
        });
        file.rows.push_line(record, Some(&why.0));
        file.records += 1;
        self.dead = Some(file);
    }

    /// Closes the files durably, each within `timeout`. Returns them in the order of their
    /// temporary names.
    pub(super) async fn close<I: Io>(
        self,
        io: &I,
        timeout: Duration,
    ) -> Result<Vec<Loaded>, StoreError> {
        let mut closing = Vec::new();
        for file in self.open.into_values() {
            closing.push(with_timeout(io, timeout, file.close()).boxed());
        }
        if let Some(file) = self.dead {
            closing.push(with_timeout(io, timeout, file.close()).boxed());
        }
        let mut closed = run_concurrently(closing).await?;
        closed.sort_by_key(|(number, _)| *number);
        Ok(closed.into_iter().map(|(_, file)| file).collect())
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::real;
    use ottla_wire::records::TimestampType;

    use super::*;
    use crate::load::{Lines, store::MAX_CONCURRENT_OPS, testing::MemoryStore};

    const HOUR: i64 = 3_600_000;

    /// One record per hour, in timestamp order.
    fn records(hours: i64, bytes: usize) -> Vec<ConsumerRecord> {
        let value = Bytes::from(vec![b'x'; bytes]);
        let record = |offset: i64| ConsumerRecord {
            topic: "t".into(),
            partition: 0,
            offset,
            timestamp: offset * HOUR,
            timestamp_type: TimestampType::CreateTime,
            leader_epoch: 0,
            key: None,
            value: Some(value.clone()),
            headers: Vec::new(),
        };
        (0..hours).map(record).collect()
    }

    fn files(store: &MemoryStore) -> Files<MemoryStore, Lines> {
        let spec = RangeSpec {
            partition: TopicPartition::new("t", 0),
            start: 0,
            attempt: 1,
            layout: Layout::Hour { offset_minutes: 0 },
            on_invalid: OnInvalid::Stop,
            max_files: 744,
        };
        Files::new(spec, store.clone(), Lines)
    }

    #[test]
    fn month_of_hourly_files_fits_one_range_with_few_open_at_once() {
        let store = MemoryStore::default();
        let mut files = files(&store);
        let records = records(744, 10);
        let written = files.write(&records).now_or_never();
        assert_eq!(written.unwrap().unwrap(), 744);
        assert_eq!(store.inner().files.len(), 0);
        let closed = real::run(|io| async move { files.close(&io, Duration::from_secs(60)).await });
        let closed = closed.unwrap().unwrap();
        assert_eq!(closed.len(), 744);
        assert!(closed[7].path.starts_with("date=1970-01-01/hour=07/"));
        let inner = store.inner();
        assert_eq!((inner.open, inner.most_open), (0, MAX_CONCURRENT_OPS));
    }

    #[test]
    fn range_is_full_at_100_open_files() {
        let store = MemoryStore::default();
        let mut files = files(&store);
        let records = records(109, 1 << 20);
        let (few, more) = records.split_at(50);
        for (records, open) in [(few, 50), (more, OPENED_MAX)] {
            assert!(!files.is_full());
            let written = files.write(records).now_or_never();
            assert_eq!(written.unwrap().unwrap(), records.len());
            assert_eq!(store.inner().open, open);
        }
        assert!(files.is_full());
    }

    #[test]
    fn buffers_of_many_files_stay_within_memory_budget() {
        let store = MemoryStore::default();
        let mut files = files(&store);
        let records = records(700, 100_000);
        let written = files.write(&records).now_or_never();
        assert_eq!(written.unwrap().unwrap(), 700);
        let held = files.open.values().map(|file| file.rows.held());
        assert!(held.sum::<u64>() <= MEMORY_BUDGET);
        assert!(files.bytes() > MEMORY_BUDGET);
        // Only as many files as necessary are flushed early.
        assert!(store.inner().files.len() < 100);
    }
}
