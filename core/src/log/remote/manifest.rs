//! The list of a partition's remote segments, with the leader epochs of their records.

use alloc::{string::String, vec::Vec};
use core::ops::Range;

use bytes::Bytes;

use super::{
    Corrupt,
    format::{self, Numbers},
    names,
};
use crate::log::{
    Log,
    epochs::{EpochEntry, LeaderEpochs},
    snapshot,
};

/// The low bits of the revision of a manifest whose session is in the ledger. Release cb0bf6a7
/// writes random revisions, and reads these manifests unchanged.
const RECORDED_SESSION: i64 = 0x6f74_746c;

/// Identifies one attempt to upload a segment. No attempt reuses another's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    pub(super) session: u32,
    pub(super) sequence: u32,
}

/// An object with the batches of a range of offsets, then their index, then a producer snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    pub(super) id: SegmentId,
    pub(super) start: i64,
    /// After an unclean election, the object may have further batches, which do not count.
    pub(super) end: i64,
    /// The largest record timestamp, or -1.
    pub(super) max_timestamp: i64,
    /// The time from which `retention.ms` counts.
    pub(super) retained_since: i64,
    pub(super) record_bytes: u32,
    pub(super) chunks: u32,
    pub(super) index_bytes: u32,
    /// 0 if the object has no snapshot of the producer state at `end`.
    pub(super) snapshot_bytes: u32,
}

impl RemoteSegment {
    /// The offsets that this segment holds.
    #[must_use]
    pub fn offsets(&self) -> Range<i64> {
        self.start..self.end
    }

    /// An upper bound on the timestamps of its records.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.max_timestamp
    }

    /// The size of its batches.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.record_bytes.into()
    }

    /// Its name in the partition's directory.
    #[must_use]
    pub fn name(&self) -> String {
        names::segment(self.start, self.id)
    }

    pub(super) fn index_range(&self) -> Range<u64> {
        self.size()..self.size() + u64::from(self.index_bytes)
    }

    /// The position of the producer snapshot in the object.
    #[must_use]
    pub fn snapshot_range(&self) -> Range<u64> {
        let start = self.index_range().end;
        start..start + u64::from(self.snapshot_bytes)
    }

    /// Verifies the bytes at [`RemoteSegment::snapshot_range`].
    ///
    /// # Errors
    /// If they are not a producer snapshot.
    pub fn check_snapshot(bytes: &Bytes) -> Result<(), Corrupt> {
        snapshot::parse(bytes)
            .map(drop)
            .map_err(|_| Corrupt::Checksum)
    }
}

/// The remote part of a partition's log. It is one object, which only conditional writes replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The leader epoch of its writer.
    pub(crate) leader_epoch: i32,
    /// Each writer starts a session, which ends all earlier ones. The first number is random, so
    /// that the objects of a lost manifest are not mistaken for leftovers of this one.
    pub(super) sessions: (u32, u32),
    /// Makes the bytes of each write unique, because a store may derive versions from them.
    pub(super) revision: i64,
    pub(super) log_start: i64,
    /// Sorted and disjoint. A gap means that records are lost.
    pub(super) segments: Vec<RemoteSegment>,
    pub(super) epochs: LeaderEpochs,
    /// The period in which its leader has committed it. Only the ledger stores that.
    pub(crate) period: i64,
}

impl Manifest {
    pub(crate) fn new(log_start: i64, session: u32) -> Self {
        Self {
            leader_epoch: -1,
            sessions: (session, session),
            revision: 0,
            log_start,
            segments: Vec::new(),
            epochs: LeaderEpochs::default(),
            period: 0,
        }
    }

    pub(super) fn revise(&mut self, random: u64, is_recorded: bool) {
        self.revision =
            (random << 32).cast_signed() | if is_recorded { RECORDED_SESSION } else { 0 };
    }

    pub(super) fn has_recorded_session(&self) -> bool {
        self.revision & i64::from(u32::MAX) == RECORDED_SESSION
    }

    /// The lost offsets: between the segments, and from their end up to `local_start`.
    #[doc(hidden)]
    pub fn gaps(&self, local_start: i64) -> impl Iterator<Item = Range<i64>> {
        let ends = [self.log_start]
            .into_iter()
            .chain(self.segments.iter().map(|it| it.end));
        let starts = self.segments.iter().map(|it| it.start).chain([local_start]);
        ends.zip(starts)
            .map(|(from, to)| from..to)
            .filter(|it| !it.is_empty())
    }

    /// Adds a segment that starts in a gap, up to `valid_end` or the next segment.
    pub(super) fn insert(
        &mut self,
        mut segment: RemoteSegment,
        own: &[EpochEntry],
        valid_end: i64,
    ) {
        let at = self.position_of(segment.start);
        let end = self
            .segments
            .get(at)
            .map_or(valid_end, |it| it.start.min(valid_end));
        if segment.end > end {
            (segment.end, segment.snapshot_bytes) = (end, 0);
        }
        self.segments.insert(at, segment);
        let known = self.epochs.entries().iter();
        let earlier = known.clone().filter(|it| it.start_offset < segment.start);
        let own = own.iter().filter(|it| it.start_offset < segment.end);
        let later = known.filter(|it| it.start_offset >= segment.end);
        self.epochs = LeaderEpochs::new(earlier.chain(own).chain(later).copied());
        self.epochs.truncate_from_start(self.log_start);
        let latest = self.epochs.latest().map_or(-1, |it| it.epoch);
        self.leader_epoch = self.leader_epoch.max(latest);
    }

    /// The leader epoch of its writer.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.leader_epoch
    }

    /// All records below this offset are deleted, in both tiers.
    #[must_use]
    pub fn log_start(&self) -> i64 {
        self.log_start
    }

    /// The first offset that has neither been uploaded nor deleted.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.segments.last().map_or(self.log_start, |it| it.end)
    }

    /// The segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> &[RemoteSegment] {
        &self.segments
    }

    /// The leader epochs of the segments' records.
    #[must_use]
    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// The size of all segments' batches.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.segments.iter().map(RemoteSegment::size).sum()
    }

    /// The index of the first segment that ends after `offset`.
    #[must_use]
    pub fn position_of(&self, offset: i64) -> usize {
        self.segments.partition_point(|it| it.end <= offset)
    }

    /// Whether a segment has this offset, and it is not deleted.
    pub(super) fn has_record(&self, offset: i64) -> bool {
        let segment = self.segments.get(self.position_of(offset));
        segment.is_some_and(|it| it.start.max(self.log_start) <= offset)
    }

    /// The segment at whose end a follower with an empty log at `offset` starts, because it has the
    /// producer state there. `None` if the state before `offset` is unknown.
    #[must_use]
    pub fn restart_point(&self, offset: i64) -> Option<&RemoteSegment> {
        let later = self.segments[self.position_of(offset - 1)..].iter();
        let mut later = later.filter(|_| offset > self.log_start);
        later.find(|it| it.snapshot_bytes > 0)
    }

    /// The last offset at which an empty follower can start with all producers. Later records must
    /// stay local: without them, it would accept a retried batch again once it leads.
    pub(crate) fn last_restart_offset(&self) -> i64 {
        let last = self.segments.iter().rfind(|it| it.snapshot_bytes > 0);
        last.map_or(self.log_start, |it| it.end)
    }

    /// A hash of the segment that has the last record below `end`. It leaves out the segment's id,
    /// which two copies of a cluster can share, and which changes with a second upload.
    pub(super) fn fingerprint(&self, end: i64) -> Option<u32> {
        let segment = self.segments.get(self.position_of(end.saturating_sub(1)))?;
        let numbers = [
            segment.start,
            segment.max_timestamp,
            segment.record_bytes.into(),
        ];
        (segment.start < end).then(|| crc32fast::hash(numbers.map(i64::to_be_bytes).as_flattened()))
    }

    /// Whether this manifest names the object.
    pub(super) fn contains(&self, start: i64, id: SegmentId) -> bool {
        let found = self.segments.binary_search_by_key(&start, |it| it.start);
        found.is_ok_and(|at| self.segments[at].id == id)
    }

    /// Adds a segment that starts at or after the end. `local` has the epochs of its records.
    pub(super) fn push(&mut self, segment: RemoteSegment, local: &[EpochEntry]) {
        if self.segments.is_empty() {
            self.log_start = self.log_start.max(segment.start);
        }
        self.segments.push(segment);
        for entry in local {
            self.epochs.assign(*entry);
        }
    }

    /// Deletes the records below `offset`, and returns the segments that are no longer needed.
    pub(in crate::log) fn advance_log_start(&mut self, offset: i64) -> Vec<RemoteSegment> {
        self.log_start = self.log_start.max(offset);
        self.epochs.truncate_from_start(self.log_start);
        self.segments
            .drain(..self.position_of(self.log_start))
            .collect()
    }

    /// The offset from which the remote records may differ from those of the leader with `log`.
    /// It is below the end only after an unclean election.
    pub(super) fn divergence(&self, log: &Log) -> i64 {
        let (local, remote) = (log.epochs(), &self.epochs);
        let start_after = |epochs: &LeaderEpochs, epoch: i32| {
            let later = epochs.entries().iter().find(|it| it.epoch > epoch);
            later.map_or(i64::MAX, |it| it.start_offset)
        };
        // The manifest cannot have the records of an epoch after that of its writer.
        let limit = start_after(local, self.leader_epoch).min(log.log_end());
        // An unknown epoch is no evidence of other records.
        let known = local.entries().first().map_or(0, |it| it.start_offset);
        let shared = log.log_start().max(self.log_start).max(known)..limit.min(self.end());
        let changes = local.entries().iter().chain(remote.entries());
        let changes = changes.map(|it| it.start_offset).chain([shared.start]);
        let differs = |at: &i64| local.epoch_for_offset(*at) != remote.epoch_for_offset(*at);
        let mismatch = changes
            .filter(|at| shared.contains(at))
            .filter(differs)
            .min();
        let end = mismatch.unwrap_or(limit);
        // Logs that agree at one offset agree below it. Without such an offset, the remote records
        // of an epoch after the first local one must be from another history.
        match local.entries().first() {
            Some(first) if shared.is_empty() || end == shared.start => {
                end.min(start_after(remote, first.epoch))
            }
            _ => end,
        }
    }

    /// Whether a leader has truncated the log in this segment, or continued after it without the
    /// records that followed. Such a segment has no snapshot, and is the last of its session.
    pub(super) fn is_cut_after(&self, at: usize) -> bool {
        let (segment, next) = (&self.segments[at], self.segments.get(at + 1));
        let is_last = next.is_none_or(|it| it.id.session != segment.id.session);
        is_last && segment.snapshot_bytes == 0
    }

    /// The bytes of a segment that count towards `retention.bytes`. It is unknown how many of a
    /// truncated object are still in the log, so none count.
    pub(super) fn retained_size(&self, at: usize) -> u64 {
        match self.is_cut_after(at) {
            true => 0,
            false => self.segments[at].size(),
        }
    }

    /// Removes the records from `offset` on. The sweep deletes their objects.
    pub(super) fn truncate(&mut self, offset: i64) {
        self.log_start = self.log_start.min(offset);
        let is_kept = |it: &RemoteSegment| it.start.max(self.log_start) < offset;
        self.segments
            .truncate(self.segments.partition_point(is_kept));
        if let Some(last) = self.segments.last_mut().filter(|it| it.end > offset) {
            (last.end, last.snapshot_bytes) = (offset, 0);
        }
        self.epochs.truncate_from_end(offset);
    }

    /// The bytes of the object. Offsets and times are stored as differences.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let header = [
            self.leader_epoch.into(),
            self.sessions.0.into(),
            self.sessions.1.into(),
            self.revision,
            self.log_start,
            self.epochs.entries().len() as i64,
        ];
        let epochs = self.epochs.entries().iter();
        let epochs = epochs.flat_map(|it| [it.epoch.into(), it.start_offset]);
        let mut previous = (0, 0);
        let segments = self.segments.iter().flat_map(|it| {
            let (end, time) = core::mem::replace(&mut previous, (it.end, it.max_timestamp));
            [
                (it.id.session - self.sessions.0).into(),
                it.id.sequence.into(),
                it.start - end,
                it.end - it.start,
                it.max_timestamp.wrapping_sub(time),
                it.retained_since.wrapping_sub(it.max_timestamp),
                it.record_bytes.into(),
                it.chunks.into(),
                it.index_bytes.into(),
                it.snapshot_bytes.into(),
            ]
        });
        let numbers = header.into_iter().chain(epochs);
        format::encode(numbers.chain([self.segments.len() as i64]).chain(segments))
    }

    /// The inverse of [`Manifest::encode`].
    ///
    /// # Errors
    /// If the object is damaged, or of a later format version.
    pub fn decode(bytes: &Bytes) -> Result<Self, Corrupt> {
        let mut numbers = Numbers::new(bytes)?;
        let (leader_epoch, first_session) = (numbers.next()?, numbers.next::<u32>()?);
        let (session, revision, log_start) = (numbers.next()?, numbers.next()?, numbers.next()?);
        let epochs = numbers.list(|it| {
            let (epoch, start_offset) = (it.next()?, it.next()?);
            Ok(EpochEntry {
                epoch,
                start_offset,
            })
        })?;
        let (mut end, mut max_timestamp) = (0_i64, 0_i64);
        let segments = numbers.list(|it| {
            let id = SegmentId {
                session: first_session.saturating_add(it.next()?),
                sequence: it.next()?,
            };
            let start = end.saturating_add_unsigned(it.next()?);
            end = start.saturating_add_unsigned(it.next()?);
            max_timestamp = max_timestamp.wrapping_add(it.next()?);
            Ok(RemoteSegment {
                id,
                start,
                end,
                max_timestamp,
                retained_since: max_timestamp.wrapping_add(it.next()?),
                record_bytes: it.next()?,
                chunks: it.next()?,
                index_bytes: it.next()?,
                snapshot_bytes: it.next()?,
            })
        })?;
        numbers.finish()?;
        Ok(Self {
            leader_epoch,
            sessions: (first_session, session),
            revision,
            log_start,
            segments,
            epochs: LeaderEpochs::new(epochs),
            period: 0,
        })
    }
}

#[cfg(test)]
impl Manifest {
    /// A manifest in which `count - 1` copies follow the first segment.
    pub(in crate::log) fn repeated(mut self, count: usize) -> Self {
        let first = self.segments[0];
        let copy = |at: i64| RemoteSegment {
            start: at * first.end,
            end: (at + 1) * first.end,
            ..first
        };
        self.segments = (0..count as i64).map(copy).collect();
        self
    }
}
