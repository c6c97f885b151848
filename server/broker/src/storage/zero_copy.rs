//! Reads that leave the records in the page cache, for a connection to send from there.

use std::{io, sync::atomic::Ordering};

use ottla_core::{
    log::{FileName, FileSuffix, index::txn::AbortedTxn, read::find_span},
    marks,
};
use ottla_io::{Disk, File, Io, OpenMode};
use ottla_wire::codec::SHARE_FROM;

use super::{PartitionHandle, ReadPlan, effect_executor::LogLocation};
use crate::file_records::{FILE_RECORDS_BYTES_MAX, FileRecords};

/// The size of one read and write of [`LogLocation::truncate_by_copy`].
const COPY_BYTES: usize = 1 << 20;

impl<I: Io> LogLocation<I> {
    /// Replaces a segment with a copy of its first `len` bytes. A truncation in place would zero
    /// the rest of the last page, also for a socket that has yet to deliver it.
    pub(super) async fn truncate_by_copy(&self, file: FileName, len: u64) -> io::Result<()> {
        let (disk, path) = (
            self.io.disk(),
            self.dir.join(file.with_suffix(FileSuffix::Cleaned)),
        );
        let copy = async {
            let from = self.open(file, OpenMode::Read).await?;
            let to = disk.open(&path, OpenMode::CreateNew).await?;
            for at in (0..len).step_by(COPY_BYTES) {
                let count = COPY_BYTES.min((len - at) as usize);
                let bytes = from.read_at(at, count).await?;
                if bytes.len() < count {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                to.write_at(at, vec![bytes]).await?;
            }
            to.sync_data().await?;
            disk.rename(&path, &self.path(file)).await
        };
        let copied = copy.await;
        self.files.forget(self.number, file);
        if copied.is_err() {
            // Otherwise the next recovery removes it.
            let _ = disk.remove_file(&path).await;
            return copied;
        }
        disk.sync_dir(&self.dir).await
    }
}

impl<I: Io> PartitionHandle<I> {
    /// Like [`PartitionHandle::read_with_aborted`], for a plan that ends at or below the high
    /// watermark. `None` if the caller must use that method, which also reports any error.
    pub(crate) async fn locate(&self, plan: &ReadPlan) -> Option<(FileRecords, Vec<AbortedTxn>)> {
        let read = plan.plan?;
        // Only a sequential fetcher is known to start at a batch's first byte.
        let position = self.hosted.state().read_position(read.from, read.segment)?;
        let len_at = |position: u64| {
            let left = usize::try_from(read.end.saturating_sub(position));
            left.unwrap_or(usize::MAX).min(read.max_bytes)
        };
        if !(SHARE_FROM..=FILE_RECORDS_BYTES_MAX).contains(&len_at(position)) {
            return None;
        }
        let file = self.hosted.open(FileName::Log(read.segment));
        let file = file.await.ok()?;
        let mut range = file.cached_range(position, len_at(position))?;
        let cache = range.file();
        let read_header = |at, len| cache.read_now(at, len, false).ok();
        let span = find_span(&read, position, cache.read_cost_bytes(), read_header)?;
        if span.len < SHARE_FROM {
            return None;
        }
        range.truncate(span.len);
        let aborted = self.aborted_before(plan, span.next_offset).await.ok()?;
        let end = position + span.len as u64;
        let location = self.hosted.location();
        location
            .sent_end
            .fetch_max(span.next_offset, Ordering::SeqCst);
        let truncations = {
            let mut state = self.hosted.state();
            if state.replica.reopen_count() != plan.reopen_count {
                return None;
            }
            state.take_read_position(read.from, read.segment);
            state.cache_read_position(span.next_offset, read.segment, end);
            state.replica.truncation_count()
        };
        if file.cached_range(end, len_at(end)).is_none() {
            file.expect_read(end, len_at(end));
        }
        marks::SENT_FROM_FILE.reach();
        self.add_fetched(span.records, span.len);
        let partition = self.clone();
        let is_intact = move || partition.hosted.state().replica.truncation_count() == truncations;
        Some((FileRecords::new(range, is_intact), aborted))
    }
}
