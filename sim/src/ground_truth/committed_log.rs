//! The header of every batch that a partition has committed, including the batches that retention
//! or compaction has removed since. What a broker derives from its log is compared with this.

use std::{collections::BTreeMap, ops::Range};

use ottla_core::log::ProducerEntry;
use ottla_wire::records::BatchHeader;

use crate::{disk::DiskDevice, event::batches};

/// A producer may retry this many batches.
const BATCHES_RETAINED: usize = 5;

#[derive(Default)]
pub(crate) struct CommittedLog {
    headers: Vec<BatchHeader>,
    /// The highest log start offset of any replica.
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) is_compacted: bool,
    /// Whether a batch was removed before the model saw it.
    pub(super) has_gap: bool,
    /// Where the last batch ended in its segment.
    position: usize,
    /// The leader epoch of the unclean election whose winner's log this is, or 0.
    pub(super) history: i32,
    /// That winner may have copied the batches below this offset after they were compacted because
    /// of later ones, which it lacks.
    rewound_to: i64,
    /// Whether no batch was committed since that election.
    pub(super) is_inherited: bool,
    /// The offsets at which a leader has continued after remote records. It forgets the
    /// transactional producers there.
    junctions: Vec<i64>,
    /// The log before each unclean election. The store may still have its batches.
    earlier: Vec<Self>,
}

/// One producer after a replay.
#[derive(Default)]
struct Replayed {
    epoch: i16,
    /// The offset of its last batch or marker.
    last_seen: i64,
    /// The base offset, last offset and last sequence of each batch of the epoch.
    batches: Vec<(i64, i64, i32)>,
    open_since: Option<i64>,
}

impl CommittedLog {
    pub(super) fn extend(&mut self, disk: &DiskDevice, dir: &str, high_watermark: i64) {
        disk.visit_segments(dir, self.end, |segment| {
            let next = segment
                .get(self.position..)
                .and_then(|it| batches(it).next());
            if next.is_none_or(|it| it.0.base_offset != self.end) {
                self.position = 0;
            }
            for (header, batch) in batches(&segment[self.position..])
                .take_while(|it| it.0.last_offset() < high_watermark)
            {
                self.position += batch.len();
                if header.base_offset >= self.end {
                    self.push(header);
                }
            }
        });
    }

    /// Drops the batches that an unclean leader lacks. `epoch_of` describes its records in `local`.
    pub(super) fn rewind(
        &mut self,
        history: i32,
        local: Range<i64>,
        epoch_of: impl Fn(i64) -> Option<i32>,
    ) {
        self.earlier.push(Self {
            headers: self.headers.clone(),
            junctions: self.junctions.clone(),
            has_gap: self.has_gap,
            ..Self::default()
        });
        // Logs that agree at one offset agree below it.
        let shared = self.headers.iter().rposition(|it| {
            local.contains(&it.last_offset())
                && epoch_of(it.last_offset()) == Some(it.partition_leader_epoch)
        });
        self.headers.truncate(shared.map_or(0, |at| at + 1));
        let end = self.headers.last().map_or(0, BatchHeader::next_offset);
        if end < self.end {
            self.rewound_to = end;
        }
        self.end = end;
        self.junctions.retain(|it| *it <= end);
        self.has_gap |= self.end < local.start;
        (self.history, self.is_inherited) = (history, true);
    }

    /// Continues the earlier log that the store has up to `end`, with a last batch of `epoch`.
    pub(super) fn continue_remote(&mut self, end: i64, epoch: i32, is_junction: bool) {
        let found = self.earlier.iter().rev().find(|log| {
            let last = log.batch_at(end - 1);
            last.is_some_and(|it| (it.next_offset(), it.partition_leader_epoch) == (end, epoch))
        });
        let Some(log) = found else { return };
        let junctions = log.junctions.iter().copied().filter(|it| *it < end);
        self.junctions = junctions.chain(is_junction.then_some(end)).collect();
        (self.headers, self.end, self.has_gap) = (log.within(0..end).to_vec(), end, log.has_gap);
    }

    fn push(&mut self, header: BatchHeader) {
        self.has_gap |= header.base_offset > self.end;
        self.is_inherited = false;
        self.end = header.next_offset();
        self.headers.push(header);
    }

    /// The batches that lie entirely within `offsets`.
    pub(crate) fn within(&self, offsets: Range<i64>) -> &[BatchHeader] {
        let rest = &self.headers[self
            .headers
            .partition_point(|it| it.base_offset < offsets.start)..];
        &rest[..rest.partition_point(|it| it.last_offset() < offsets.end)]
    }

    pub(crate) fn batch_at(&self, offset: i64) -> Option<&BatchHeader> {
        let next = self
            .headers
            .get(self.headers.partition_point(|it| it.last_offset() < offset));
        next.filter(|it| it.base_offset <= offset)
    }

    fn replay(&self, end: i64) -> BTreeMap<i64, Replayed> {
        let mut producers = BTreeMap::<i64, Replayed>::new();
        let junction = self.junctions.iter().rfind(|it| **it <= end);
        for header in self.within(0..end).iter().filter(|it| it.has_producer_id()) {
            if header.attributes.is_transactional() && Some(&header.base_offset) < junction {
                continue;
            }
            let producer = producers.entry(header.producer_id).or_default();
            if producer.epoch != header.producer_epoch {
                producer.batches.clear();
            }
            (producer.epoch, producer.last_seen) = (header.producer_epoch, header.base_offset);
            if header.attributes.is_control() {
                producer.open_since = None;
                continue;
            }
            producer.batches.push((
                header.base_offset,
                header.last_offset(),
                header.last_sequence(),
            ));
            if header.attributes.is_transactional() {
                producer.open_since.get_or_insert(header.base_offset);
            }
        }
        producers
    }

    /// The last stable offset when the high watermark was `end`.
    pub(crate) fn last_stable(&self, end: i64) -> i64 {
        self.replay(end)
            .values()
            .filter_map(|it| it.open_since)
            .fold(end, i64::min)
    }

    /// Compares a broker's producer state at `end` with a replay. A replica that started late
    /// cannot know the batches that were deleted or compacted by then.
    pub(super) fn check_producers(
        &self,
        end: i64,
        actual: &BTreeMap<i64, ProducerEntry>,
        may_expire: bool,
    ) -> Result<(), String> {
        let replayed = self.replay(end);
        if let Some(id) = actual.keys().find(|id| !replayed.contains_key(id)) {
            return Err(format!("has producer {id}, which has written nothing"));
        }
        for (id, expected) in &replayed {
            let is_present = expected.last_seen >= self.start;
            // The cleaner keeps only the newest state of a producer.
            let is_cleanable =
                self.is_compacted && (end < self.end || expected.last_seen < self.rewound_to);
            let is_required =
                is_present && !is_cleanable && (!may_expire || expected.open_since.is_some());
            match actual.get(id) {
                None if is_required => {
                    return Err(format!(
                        "lacks producer {id} of offset {}",
                        expected.last_seen
                    ));
                }
                None => {}
                Some(entry) => match is_cleanable {
                    true => self.check_earlier_state(end, *id, entry, expected),
                    false => self.check_producer(entry, expected, may_expire),
                }
                .map_err(|it| format!("{it} for producer {id}"))?,
            }
        }
        Ok(())
    }

    /// Compaction can hide a producer's last batches, but it adds none and raises no epoch.
    fn check_earlier_state(
        &self,
        end: i64,
        id: i64,
        entry: &ProducerEntry,
        expected: &Replayed,
    ) -> Result<(), String> {
        if entry.producer_epoch > expected.epoch {
            return Err(format!(
                "has epoch {} instead of at most {}",
                entry.producer_epoch, expected.epoch
            ));
        }
        for known in entry.batches() {
            let is_committed = self.batch_at(known.last_offset).is_some_and(|it| {
                (it.producer_id, it.producer_epoch) == (id, entry.producer_epoch)
                    && (it.base_offset, it.last_offset())
                        == (known.first_offset(), known.last_offset)
                    && it.last_sequence() == known.last_sequence
            });
            if !is_committed || known.last_offset >= end {
                return Err(format!(
                    "has a batch at offset {} that was not committed",
                    known.first_offset()
                ));
            }
        }
        Ok(())
    }

    fn check_producer(
        &self,
        entry: &ProducerEntry,
        expected: &Replayed,
        may_expire: bool,
    ) -> Result<(), String> {
        if entry.producer_epoch != expected.epoch {
            return Err(format!(
                "has epoch {} instead of {}",
                entry.producer_epoch, expected.epoch
            ));
        }
        let (open, since) = (entry.current_txn_first_offset, expected.open_since);
        if open != since && !(open > since && since.is_some_and(|it| it < self.start)) {
            return Err(format!(
                "has a transaction open since {open:?} instead of {since:?}"
            ));
        }
        let known = Vec::from_iter(
            entry
                .batches()
                .iter()
                .map(|it| (it.first_offset(), it.last_offset, it.last_sequence)),
        );
        if let Some(batch) = known.iter().find(|it| !expected.batches.contains(it)) {
            return Err(format!(
                "has a batch at offset {} that was not committed",
                batch.0
            ));
        }
        let retained = if self.is_compacted || may_expire {
            1
        } else {
            BATCHES_RETAINED
        };
        let mut required = expected
            .batches
            .iter()
            .rev()
            .take(retained)
            .filter(|it| it.0 >= self.start);
        required
            .find(|it| !known.contains(it))
            .map_or(Ok(()), |it| {
                Err(format!("lacks the batch at offset {}", it.0))
            })
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::log::BatchMetadata;
    use ottla_wire::records::BatchBuilder;

    use super::*;

    #[test]
    fn unclean_election_keeps_the_batches_that_the_winner_shares() {
        for (local, diverges_at, expected) in [
            (0..2, 9, (2, false)),
            (1..4, 3, (3, false)),
            (0..4, 0, (0, false)),
            (2..4, 2, (0, true)),
        ] {
            let mut log = CommittedLog::default();
            for offset in 0..4 {
                let mut batch = BatchBuilder::new().base_offset(offset);
                batch.push(0, None, None).unwrap();
                let header = batches(&batch.build()).next().unwrap().0;
                log.push(BatchHeader {
                    partition_leader_epoch: 1,
                    ..header
                });
            }
            log.rewind(2, local, |at| Some((at < diverges_at).into()));
            assert_eq!((log.end, log.has_gap), expected);
        }
    }

    #[test]
    fn producer_state_must_equal_a_replay_of_the_retained_batches() {
        let mut log = CommittedLog::default();
        for sequence in 0..2 {
            let mut batch = BatchBuilder::new()
                .base_offset(sequence.into())
                .producer(7, 1, sequence)
                .transactional(true);
            batch.push(0, None, None).unwrap();
            log.push(batches(&batch.build()).next().unwrap().0);
        }
        let state = |epoch, open, last_sequence: i32| {
            let last = BatchMetadata {
                last_sequence,
                last_offset: last_sequence.into(),
                offset_delta: 0,
                timestamp: 0,
            };
            BTreeMap::from([(
                7,
                ProducerEntry::from_snapshot(epoch, -1, 0, open, Some(last)),
            )])
        };
        assert_eq!(log.last_stable(2), 0);
        assert_eq!(log.check_producers(1, &state(1, Some(0), 0), false), Ok(()));
        for (end, wrong) in [
            (0, state(1, Some(0), 0)),
            (1, BTreeMap::new()),
            (1, state(0, Some(0), 0)),
            (1, state(1, None, 0)),
            (1, state(1, Some(0), 1)),
            (2, state(1, Some(0), 0)),
            (2, state(1, Some(0), 1)),
        ] {
            assert!(
                log.check_producers(end, &wrong, false).is_err(),
                "{end} {wrong:?}"
            );
        }
        log.start = 1;
        assert_eq!(log.check_producers(2, &state(1, Some(1), 1), false), Ok(()));

        // An unclean leader's compacted copy may lack the last batch, or the producer.
        (log.is_compacted, log.rewound_to) = (true, 2);
        for (actual, is_valid) in [
            (BTreeMap::new(), true),
            (state(1, None, 0), true),
            (state(2, None, 0), false),
            (state(1, None, 2), false),
        ] {
            let result = log.check_producers(2, &actual, false);
            assert_eq!(result.is_ok(), is_valid, "{actual:?}");
        }
    }
}
