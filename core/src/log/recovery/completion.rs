//! Compares a producer snapshot of unknown origin with the batches below it, and completes it.
//!
//! A replay cannot replace the snapshot, which alone knows the producers of deleted batches. The
//! scan skips the leading segments whose producers have all expired.
//!
//! | the batches show a producer that | the snapshot's entry |
//! | --- | --- |
//! | has expired, or precedes damage | stays as it is, or absent |
//! | the snapshot lacks, or has with an earlier batch or epoch | is taken from the batches |
//! | the same, with a transaction that began before compacted or missing offsets | the same, but without the transaction: its marker may be gone |
//! | the snapshot has | stays |
//!
//! The whole snapshot is discarded if an entry's last offset belongs to another batch. With such an
//! entry, the producer's next batch could be acknowledged as a duplicate.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::{Pass, Phase, PhaseOutcome, Recovery, replay};
use crate::{
    batch::BatchHeader,
    limits::PRODUCERS_PER_PARTITION_MAX,
    log::{
        Effect, FileName, ProducerEntry, Producers,
        fingerprints::Fingerprint,
        scan::{Scan, Scanned},
        snapshot,
    },
    time::Timestamp,
};

/// The progress of the scan.
#[derive(Debug)]
pub(super) struct Completion {
    offset: i64,
    contents: Bytes,
    entries: Vec<(i64, ProducerEntry)>,
    /// The producer id and last sequence number of each entry, by its last offset.
    last_batches: BTreeMap<i64, (i64, i32)>,
    at: usize,
    scan: Option<Scan>,
    replayed: Producers,
    /// The last run of offsets in which no batch is missing or empty.
    contiguous: core::ops::Range<i64>,
}

impl Completion {
    fn is_contradicted_by(&self, header: &BatchHeader) -> bool {
        let own = (header.producer_id, header.last_sequence());
        let later = self.last_batches.range(header.base_offset..);
        let mut named = later.take_while(|it| *it.0 <= header.last_offset());
        // An empty batch may only mark the start of a leader epoch.
        header.records_count > 0 && named.any(|it| it != (&header.last_offset(), &own))
    }
}

fn is_behind(entry: &ProducerEntry, replayed: &ProducerEntry) -> bool {
    let batches = entry.last_batch().zip(replayed.last_batch());
    batches.map_or(entry.producer_epoch < replayed.producer_epoch, |(a, b)| {
        a.last_offset < b.last_offset
    })
}

impl Recovery {
    /// The phase that follows the choice of the snapshot at `offset`.
    pub(super) fn after_snapshot(
        &self,
        offset: i64,
        contents: Bytes,
        entries: Vec<(i64, ProducerEntry)>,
    ) -> Phase {
        let has_batches = self
            .segments
            .first()
            .is_some_and(|it| it.segment.base < offset);
        let known = self.fingerprints.as_ref().filter(|_| has_batches);
        if known.is_none_or(|it| it.vouches_for(offset, &contents))
            || self.scanned_snapshot == Some(Fingerprint::new(offset, &contents))
        {
            return self.pass_from(offset, entries);
        }
        let expired_before = self.expired_before();
        let segments = self.segments.iter();
        let expired =
            segments.take_while(|it| !it.rebuild && it.segment.largest.timestamp < expired_before);
        let last_batches = entries.iter().filter_map(|(id, entry)| {
            let batch = entry.last_batch()?;
            Some((batch.last_offset, (*id, batch.last_sequence)))
        });
        Phase::Completion(Box::new(Completion {
            last_batches: last_batches.collect(),
            offset,
            contents,
            entries,
            at: expired.count(),
            scan: None,
            replayed: Producers::default(),
            contiguous: 0..0,
        }))
    }

    fn pass_from(&self, offset: i64, entries: Vec<(i64, ProducerEntry)>) -> Phase {
        let expiration = self.config.producer_id_expiration;
        let producers = Producers::from_snapshot(entries.iter().copied(), self.now, expiration);
        Phase::Pass(Box::new(Pass::new(offset, producers, entries)))
    }

    pub(super) fn complete(&mut self, read: Option<Bytes>, out: &mut Vec<Effect>) -> PhaseOutcome {
        let Phase::Completion(mut state) = core::mem::replace(&mut self.phase, Phase::Done) else {
            return PhaseOutcome::Again;
        };
        if let (Some(bytes), Some(scan)) = (read, &mut state.scan) {
            scan.supply(bytes);
        }
        let (offset, mut undo) = (state.offset, Vec::new());
        while let Some(base) = self.segments.get(state.at).map(|it| it.segment.base)
            && base.max(state.contiguous.end) < offset
        {
            let len = self.directory.len(FileName::Log(base)).unwrap_or(0);
            let scan = state
                .scan
                .get_or_insert_with(|| Scan::new(base, None, 0, len, base));
            match scan.next() {
                Scanned::Need(request) => {
                    self.phase = Phase::Completion(state);
                    return PhaseOutcome::Read(request);
                }
                Scanned::Batch { header, .. } if header.base_offset >= offset => break,
                Scanned::Batch { header, bytes, .. } => {
                    if self.disproves_snapshot(&header, offset, &state.entries)
                        || state.is_contradicted_by(&header)
                    {
                        return self.discard_snapshot(offset, out);
                    }
                    self.bytes_checked += bytes.len() as u64;
                    if header.records_count == 0 {
                        state.contiguous.start = header.last_offset() + 1;
                    } else if header.base_offset != state.contiguous.end {
                        state.contiguous.start = header.base_offset;
                    }
                    state.contiguous.end = header.last_offset() + 1;
                    // Only the batch's timestamp shows when its producer expires.
                    replay(
                        &mut state.replayed,
                        Timestamp(-1),
                        &header,
                        &bytes,
                        &mut undo,
                    );
                    state.replayed.on_high_watermark(offset);
                }
                Scanned::End if scan.at == len => (state.at, state.scan) = (state.at + 1, None),
                // Fetches report the damage. It may hide a later batch of any producer.
                Scanned::End | Scanned::Damaged { .. } => {
                    state.replayed = Producers::default();
                    (state.at, state.scan) = (state.at + 1, None);
                }
            }
        }
        self.phase = self.merge(*state, out);
        PhaseOutcome::Again
    }

    fn merge(&mut self, state: Completion, out: &mut Vec<Effect>) -> Phase {
        let Completion {
            offset,
            mut contents,
            contiguous,
            ..
        } = state;
        let replayed = state.replayed.iter().map(|(id, entry)| {
            let mut entry = *entry;
            let may_have_ended = |it: &mut i64| *it < contiguous.start || contiguous.end < offset;
            entry.current_txn_first_offset.take_if(may_have_ended);
            (id, entry)
        });
        let live = Producers::from_snapshot(replayed, self.now, self.config.producer_id_expiration);
        let (mut entries, mut producers) = (BTreeMap::from_iter(state.entries), 0_usize);
        for (id, entry) in live.iter() {
            let has_space = entries.len() < PRODUCERS_PER_PARTITION_MAX;
            if entries
                .get(&id)
                .map_or(has_space, |it| is_behind(it, entry))
            {
                entries.insert(id, *entry);
                producers += 1;
            }
        }
        if producers > 0 {
            contents = snapshot::format(entries.iter().map(|(id, it)| (*id, it)));
            self.directory
                .replace(FileName::ProducerSnapshot(offset), contents.clone(), out);
        }
        self.restored_producers += producers;
        self.scanned_snapshot = Some(Fingerprint::new(offset, &contents));
        self.pass_from(offset, entries.into_iter().collect())
    }

    /// Whether the requested read belongs to this scan. If it fails, the driver passes empty
    /// bytes: an unreadable old segment must not take the partition offline.
    #[doc(hidden)]
    #[must_use]
    pub fn is_scanning_for_producers(&self) -> bool {
        matches!(self.phase, Phase::Completion(_))
    }

    /// The fingerprint that spares the next start this scan, and the number of restored producers.
    #[doc(hidden)]
    #[must_use]
    pub fn scanned_snapshot(&self) -> Option<(Fingerprint, usize)> {
        Some((self.scanned_snapshot?, self.restored_producers))
    }
}
