//! The cluster's own record of a partition's remote log, against which it checks the manifest.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::SegmentId;

/// The offset of the truncation that disabling tiered storage asks for.
pub(super) const EVERYTHING: i64 = -1;

/// Further truncations are merged, which only makes fewer objects adoptable.
const TRUNCATIONS_MAX: usize = 32;

/// Precedes each range of `given_up` in a stored entry. No truncation has this session.
const GIVEN_UP: i64 = -1;

/// One partition in the [ledger](super::ledger). A leader records its session before it writes to
/// the store, and each new range before it deletes anything because of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Counts the changes of this record. 0 means that there is none.
    pub(super) version: i64,
    /// The claim's generation.
    pub(super) generation: i64,
    /// How often tiered storage had been disabled for the topic.
    pub(super) period: i64,
    pub(super) leader_epoch: i32,
    /// The first and the last session.
    pub(super) sessions: (u32, u32),
    pub(super) log_start: i64,
    pub(super) end: i64,
    /// The leader's local log start offset at the start of the session.
    pub(super) local_start: i64,
    /// Ascending sessions, each with the valid end of those since the previous one.
    pub(super) truncations: Vec<(u32, i64)>,
    /// The objects that the last take-over has found lost, if it has accepted that. Replicas may
    /// start without their producers (`replay.rs`).
    pub(super) given_up: Vec<RangeInclusive<SegmentId>>,
    /// Identifies the last segment, if there is one. It is optional in a stored entry.
    pub(super) fingerprint: Option<u32>,
}

impl Entry {
    /// The offset from which the records that `session` knew are no longer part of the log.
    pub(super) fn valid_end(&self, session: u32) -> i64 {
        let later = self.truncations.iter().find(|it| it.0 > session);
        later.map_or(i64::MAX, |it| it.1)
    }

    /// Records that the last session truncates the log.
    pub(super) fn truncate(&mut self, offset: i64) {
        self.truncations.push((self.sessions.1, offset));
        self.truncations
            .iter_mut()
            .for_each(|it| it.1 = it.1.min(offset));
        self.merge_truncations();
    }

    /// Records that the truncated records of `session` are part of the log again, up to `end`.
    pub(super) fn restore(&mut self, session: u32, end: i64) {
        let earlier = (session, self.valid_end(session.saturating_sub(1)));
        self.truncations
            .retain(|it| it.0 != session && it.0 != session + 1);
        self.truncations.extend([earlier, (session + 1, end)]);
        self.truncations.sort_unstable();
        self.merge_truncations();
    }

    fn merge_truncations(&mut self) {
        self.truncations.reverse();
        self.truncations.dedup_by_key(|it| it.1);
        self.truncations.reverse();
        while self.truncations.len() > TRUNCATIONS_MAX {
            let (session, end) = self.truncations.remove(2);
            self.truncations[1] = (session, end.min(self.truncations[1].1));
        }
    }

    pub(super) fn numbers(&self) -> Vec<i64> {
        let mut numbers = Vec::from([
            self.version,
            self.generation,
            self.period,
            self.leader_epoch.into(),
            self.sessions.0.into(),
            self.sessions.1.into(),
            self.log_start,
            self.end,
            self.local_start,
        ]);
        for objects in &self.given_up {
            let ids = [objects.start(), objects.end()].map(|it| [it.session, it.sequence]);
            numbers.push(GIVEN_UP);
            numbers.extend(ids.into_iter().flatten().map(i64::from));
        }
        numbers.extend(self.truncations.iter().flat_map(|it| [it.0.into(), it.1]));
        numbers.extend(self.fingerprint.map(i64::from));
        numbers
    }

    pub(super) fn parse(numbers: &[i64]) -> Option<Self> {
        let (&[version, generation, period, epoch], rest) = numbers.split_first_chunk()?;
        let (&[first, last, log_start, end, local_start], rest) = rest.split_first_chunk()?;
        let (mut given_up, mut rest) = (Vec::new(), rest);
        while let Some(([GIVEN_UP, ids @ ..], later)) = rest.split_first_chunk::<5>() {
            given_up.push(parse_id(&ids[..2])?..=parse_id(&ids[2..])?);
            rest = later;
        }
        let (truncations, fingerprint) = rest.as_chunks();
        let truncations = truncations.iter().take(TRUNCATIONS_MAX);
        let truncations = truncations.map(|&[session, at]| Some((session.try_into().ok()?, at)));
        Some(Self {
            version,
            generation,
            period,
            leader_epoch: epoch.try_into().ok()?,
            sessions: (first.try_into().ok()?, last.try_into().ok()?),
            log_start,
            end,
            local_start,
            truncations: truncations.collect::<Option<_>>()?,
            given_up,
            fingerprint: fingerprint.first().and_then(|&it| it.try_into().ok()),
        })
    }
}

fn parse_id(numbers: &[i64]) -> Option<SegmentId> {
    let [session, sequence] = numbers.try_into().ok()?;
    Some(SegmentId {
        session: session.try_into().ok()?,
        sequence: sequence.try_into().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_and_without_optional_parts_are_read_whole() {
        let given_up = [-1, 70, 4, 71, 1, -1, 70, 2, 70, 2];
        for ranges in 0..=2 {
            let before = &given_up[..5 * ranges];
            for (after, fingerprint) in [(&[][..], None), (&[1234], Some(1234))] {
                let numbers = [&[3, 0, 0, 1, 70, 72, 0, 40, 20], before, &[71, 30], after].concat();
                let entry = Entry::parse(&numbers).unwrap();
                assert_eq!((entry.valid_end(70), entry.fingerprint), (30, fingerprint));
                assert_eq!(entry.given_up.len(), ranges);
                assert_eq!(entry.numbers(), numbers);
            }
        }
    }
}
