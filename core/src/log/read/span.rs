//! Finds the whole batches of a read from their headers alone, so that the driver can send the
//! batches from the file without reading them.
//!
//! This handles only the common case. For anything else, such as damage or an empty batch, the
//! driver reads the bytes and [`trim`](super::trim) decides.

use bytes::Bytes;
use ottla_wire::records::MAGIC;

use super::{ReadPlan, header_at};
use crate::{batch, limits::BATCH_HEADER_BYTES};

/// Consecutive whole batches in a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// Their size in bytes.
    pub len: usize,
    /// The offset after the last batch.
    pub next_offset: i64,
    /// The number of records, without control records.
    pub records: u64,
}

/// The batches that `plan` selects, if the first one starts at `position`.
///
/// `read_header` returns the bytes of a batch header at a position. Each call costs as much as
/// copying `read_cost_bytes`, so the search gives up if the batches are smaller than that.
pub fn find_span(
    plan: &ReadPlan,
    position: u64,
    read_cost_bytes: usize,
    mut read_header: impl FnMut(u64, usize) -> Option<Bytes>,
) -> Option<Span> {
    let mut span = Span {
        len: 0,
        next_offset: plan.from,
        records: 0,
    };
    let mut min = plan.segment;
    // One small batch may come first.
    for reads in 0_usize.. {
        let here = position + span.len as u64;
        if here >= plan.end || span.next_offset >= plan.upto {
            break;
        }
        if reads.saturating_sub(1).saturating_mul(read_cost_bytes) > span.len {
            return None;
        }
        let bytes = read_header(here, BATCH_HEADER_BYTES)?;
        let (header, size) = header_at(&bytes).ok()?;
        let last = header.last_offset();
        let is_regular = batch::magic_of(&bytes) == MAGIC
            && header.records_count != 0
            && header.base_offset >= min
            && size as u64 <= plan.end - here
            && (plan.from..plan.bound).contains(&last);
        if !is_regular {
            return None;
        }
        if last >= plan.upto || span.len + size > plan.max_bytes {
            break;
        }
        min = last + 1;
        (span.len, span.next_offset) = (span.len + size, min);
        if !header.attributes.is_control() {
            span.records += u64::try_from(header.records_count).unwrap_or(0);
        }
    }
    (span.len > 0).then_some(span)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;
    use crate::log::read::{Start, Trimmed, trim};

    /// A segment whose batches have these record counts and payload sizes, and its end offset.
    fn segment(batches: &[(i32, usize)]) -> (Vec<u8>, i64) {
        let (mut bytes, mut offset) = (Vec::new(), 0_i64);
        for &(count, payload) in batches {
            let mut batch = alloc::vec![0; BATCH_HEADER_BYTES + payload];
            let length = (batch.len() - 12) as i32;
            batch[..8].copy_from_slice(&offset.to_be_bytes());
            batch[8..12].copy_from_slice(&length.to_be_bytes());
            batch[16] = MAGIC as u8;
            batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
            batch[57..61].copy_from_slice(&count.to_be_bytes());
            bytes.extend(batch);
            offset += i64::from(count);
        }
        (bytes, offset)
    }

    fn plan(bytes: &[u8], end: i64) -> ReadPlan {
        ReadPlan {
            segment: 0,
            start: Start::At(0),
            end: bytes.len() as u64,
            from: 0,
            upto: end,
            bound: end,
            max_bytes: usize::MAX,
            min_one: true,
            next_segment: None,
            holes: false,
        }
    }

    fn find(bytes: &Bytes, plan: &ReadPlan, cost: usize) -> Option<Span> {
        find_span(plan, 0, cost, |at, len| {
            Some(bytes.slice(at as usize..bytes.len().min(at as usize + len)))
        })
    }

    #[test]
    fn span_ends_at_the_high_watermark_and_at_the_size_limit() {
        let (bytes, end) = segment(&[(2, 939); 4]);
        let (whole, bytes) = (plan(&bytes, end), Bytes::from(bytes));
        let span = |len, next_offset: i64| {
            Some(Span {
                len,
                next_offset,
                records: next_offset as u64,
            })
        };
        assert_eq!(find(&bytes, &whole, 1000), span(4000, 8));
        let committed = ReadPlan { upto: 5, ..whole };
        assert_eq!(find(&bytes, &committed, 1000), span(2000, 4));
        let max_bytes = 3999;
        let limited = ReadPlan { max_bytes, ..whole };
        assert_eq!(find(&bytes, &limited, 1000), span(3000, 6));
        assert_eq!(find(&bytes, &whole, 2000), None, "the batches are small");
    }

    proptest! {
        #[test]
        fn span_is_what_trim_returns_even_from_a_damaged_segment(
            batches in prop::collection::vec((1..4_i32, 0..80_usize), 1..8),
            (from, upto, max_bytes) in (0..4_i64, 1..24_i64, 0..900_usize),
            damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        ) {
            let (mut bytes, end) = segment(&batches);
            if let Some((at, byte)) = damage {
                *at.get_mut(&mut bytes) = byte;
            }
            let plan = ReadPlan { from, upto: upto.min(end), max_bytes, ..plan(&bytes, end) };
            let bytes = Bytes::from(bytes);
            if let Some(Span { len, next_offset, .. }) = find(&bytes, &plan, 1) {
                let (end, expected) = (len as u64, bytes.slice(..len));
                let expected = Trimmed::Batches { bytes: expected, next_offset, end };
                prop_assert_eq!(trim(&bytes, 0, &plan), Ok(expected));
            }
        }
    }
}
