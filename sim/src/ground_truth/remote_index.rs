//! Compares the index of an uploaded segment with its batches. This is an independent reading of
//! the format, which shares no code with the broker's.

use bytes::Bytes;
use ottla_core::log::{index::txn::AbortedTxn, remote::RemoteSegment};
use ottla_wire::Decoder;

use crate::event::{Aborts, batches};

/// Describes the first error. `aborts` are those of the whole committed log, if they are known.
pub(super) fn check(
    segment: &RemoteSegment,
    object: &[u8],
    aborts: Option<&Aborts>,
) -> Result<(), String> {
    let (size, end) = (
        segment.size() as usize,
        segment.snapshot_range().start as usize,
    );
    let [chunks, aborted] = object
        .get(size..end)
        .and_then(decode)
        .ok_or("is malformed")?;
    check_chunks(&chunks, &object[..size])?;
    if let Some(newest) = chunks.iter().map(|it| it[2]).max()
        && newest > segment.max_timestamp()
    {
        return Err(format!(
            "has timestamp {newest}, but the manifest has {}",
            segment.max_timestamp()
        ));
    }
    let entry =
        |[producer_id, first_offset, last_offset, last_stable_offset]: [i64; 4]| AbortedTxn {
            producer_id,
            first_offset,
            last_offset,
            last_stable_offset,
        };
    let aborted = Vec::from_iter(aborted.into_iter().map(entry));
    aborts.map_or(Ok(()), |it| it.check_index(&aborted, segment.offsets()))
}

/// A version precedes the two lists. Each has a count, and four varints for each entry.
fn decode(index: &[u8]) -> Option<[Vec<[i64; 4]>; 2]> {
    let mut decoder = Decoder::new(Bytes::copy_from_slice(index));
    let mut next = || decoder.varlong().ok();
    next()?;
    let mut list = || {
        (0..next()?)
            .map(|_| Some([next()?, next()?, next()?, next()?]))
            .collect::<Option<_>>()
    };
    Some([list()?, list()?])
}

/// A chunk has its end position, its end offset, its largest timestamp and a checksum.
fn check_chunks(chunks: &[[i64; 4]], records: &[u8]) -> Result<(), String> {
    let (mut remaining, mut position) = (batches(records), 0);
    for &[end_position, end_offset, max_timestamp, _] in chunks {
        let (mut offset, mut newest) = (-1, -1);
        while position < end_position
            && let Some((header, batch)) = remaining.next()
        {
            position += batch.len() as i64;
            (offset, newest) = (header.next_offset(), newest.max(header.max_timestamp));
        }
        if (position, offset, newest) != (end_position, end_offset, max_timestamp) {
            return Err(format!(
                "has a chunk up to position {end_position}, offset {end_offset} and timestamp {max_timestamp}; the batches have {position}, {offset} and {newest}"
            ));
        }
    }
    match remaining.next() {
        Some((header, _)) => Err(format!("has no chunk for offset {}", header.base_offset)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;

    use super::*;

    #[test]
    fn chunks_must_end_with_batches_and_have_their_largest_timestamp() {
        let batch = |(offset, timestamp)| {
            let mut batch = BatchBuilder::new().base_offset(offset);
            batch.push(timestamp, None, None).unwrap();
            batch.build().to_vec()
        };
        let records = [(0, 30), (1, 10), (2, 20)].map(batch).concat();
        let size = records.len() as i64 / 3;
        let last = [3 * size, 3, 20, 0];
        assert_eq!(
            check_chunks(&[[2 * size, 2, 30, 0], last], &records),
            Ok(())
        );
        assert!(check_chunks(&[[2 * size, 2, 30, 0]], &records).is_err());
        for first in [
            [2 * size, 2, 10, 0],
            [2 * size, 1, 30, 0],
            [2 * size - 1, 2, 30, 0],
        ] {
            assert!(check_chunks(&[first, last], &records).is_err(), "{first:?}");
        }
    }
}
