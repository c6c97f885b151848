//! Reads and checks the files that accompany a partition's segments.

use ottla_core::{
    limits::{OFFSET_INDEX_ENTRY_BYTES, TIME_INDEX_ENTRY_BYTES},
    log::{
        FileName, checkpoint,
        index::{offset, time, txn},
        snapshot,
    },
};

/// What an index is compared with.
#[derive(Debug, Default)]
pub(super) struct SegmentLayout {
    /// Each batch's position, and the offset after the previous batch. A batch has at least 26
    /// bytes, so this is smaller than the segment.
    pub(super) batches: Vec<(u32, i64)>,
    /// The offset after the last batch.
    pub(super) end: i64,
    /// Each new largest timestamp, with the first offset of its batch.
    pub(super) peaks: Vec<(i64, i64)>,
    /// Whether a roll or a clean stop has completed the indexes.
    pub(super) is_complete: bool,
    /// Whether the transaction index matches the batches.
    pub(super) has_valid_aborted: bool,
}

/// An index without the zeros that Kafka preallocates for an active segment.
fn used(index: &[u8], entry_bytes: usize) -> &[u8] {
    let end = index
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |at| at + 1);
    &index[..end.next_multiple_of(entry_bytes).min(index.len())]
}

/// Entries store offsets relative to the base. They are decoded with base 0, because a damaged
/// entry plus the base could overflow.
fn offset_entries(index: &[u8], base: i64) -> impl Iterator<Item = (i64, u32)> {
    let entries = offset::entries(used(index, OFFSET_INDEX_ENTRY_BYTES), 0);
    entries.map(move |entry| (base.saturating_add(entry.offset), entry.position))
}

fn time_entries(index: &[u8], base: i64) -> impl Iterator<Item = (i64, i64)> {
    let entries = time::entries(used(index, TIME_INDEX_ENTRY_BYTES), 0);
    entries.map(move |entry| (entry.timestamp, base.saturating_add(entry.offset)))
}

/// The entries of a file, one line each.
pub(super) fn lines(
    file: FileName,
    bytes: &[u8],
) -> Result<Box<dyn Iterator<Item = String> + '_>, String> {
    fn each<T: std::fmt::Debug + 'static>(
        parsed: Result<Vec<T>, impl ToString>,
    ) -> Result<Box<dyn Iterator<Item = String>>, String> {
        let entries = parsed.map_err(|error| error.to_string())?;
        Ok(Box::new(entries.into_iter().map(|it| format!("{it:?}"))))
    }
    let whole_entries = |entry_bytes: usize| match bytes.len() % entry_bytes {
        0 => Ok(()),
        _ => Err(format!("its size is not a multiple of {entry_bytes} bytes")),
    };
    match file {
        FileName::OffsetIndex(base) => {
            whole_entries(OFFSET_INDEX_ENTRY_BYTES)?;
            let line = |(offset, position)| format!("offset {offset}  position {position}");
            Ok(Box::new(offset_entries(bytes, base).map(line)))
        }
        FileName::TimeIndex(base) => {
            whole_entries(TIME_INDEX_ENTRY_BYTES)?;
            let line = |(time, offset)| format!("timestamp {time}  offset {offset}");
            Ok(Box::new(time_entries(bytes, base).map(line)))
        }
        FileName::TxnIndex(_) => each(txn::decode_all(bytes)),
        FileName::ProducerSnapshot(_) => each(snapshot::parse(bytes)),
        // Kafka creates this file empty.
        FileName::LeaderEpochCheckpoint if bytes.is_empty() => Ok(Box::new(std::iter::empty())),
        FileName::LeaderEpochCheckpoint => each(checkpoint::parse_epochs(bytes)),
        FileName::PartitionMetadata => {
            let id = checkpoint::parse_partition_metadata(bytes).map_err(|it| it.to_string())?;
            Ok(Box::new(std::iter::once(format!("topic id {id}"))))
        }
        FileName::Log(_) | FileName::Summaries | FileName::MissingRecords => {
            Err("this file has no entries to list".into())
        }
    }
}

/// Checks that an index agrees with its segment.
pub(super) fn check(file: FileName, bytes: &[u8], segment: &SegmentLayout) -> Result<(), String> {
    let mut previous = None;
    match file {
        FileName::OffsetIndex(base) => offset_entries(bytes, base).try_for_each(|(offset, at)| {
            let batch = segment
                .batches
                .binary_search_by_key(&at, |(position, _)| *position);
            // A lookup scans forward from the position, so no earlier batch may have the offset.
            let fits = batch.is_ok_and(|it| (segment.batches[it].1..segment.end).contains(&offset));
            match fits && previous.replace(offset) < Some(offset) {
                true => Ok(()),
                false => Err(format!(
                    "offset {offset} at position {at} does not match the segment"
                )),
            }
        }),
        FileName::TimeIndex(base) => time_entries(bytes, base).try_for_each(|(time, offset)| {
            let fits = (base..segment.end.max(base.saturating_add(1))).contains(&offset);
            let peak = segment.peaks.binary_search_by_key(&time, |it| it.0);
            // A lookup skips the batches before the offset, so none of them may be newer.
            let is_peak =
                peak.is_ok_and(|at| segment.peaks.get(at + 1).is_none_or(|next| offset < next.1));
            match fits && is_peak && previous.replace(time) <= Some(time) {
                true => Ok(()),
                false => Err(format!(
                    "timestamp {time} at offset {offset} does not match the segment"
                )),
            }
        }),
        FileName::TxnIndex(_) if !segment.has_valid_aborted => {
            Err("it does not match the segment's aborted transactions".into())
        }
        _ => Ok(()),
    }?;
    match (file, segment.peaks.last()) {
        (FileName::TimeIndex(_), Some(&(largest, _)))
            if segment.is_complete && previous.unwrap_or(0) < largest =>
        {
            Err(format!("it lacks the largest timestamp, {largest}"))
        }
        _ => Ok(()),
    }
}
