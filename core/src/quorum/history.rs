//! The voter set in effect at each log end offset (KIP-853).
//!
//! A voter set takes effect as soon as its record is in a node's log, committed or not. If the
//! record is truncated, the previous set applies again. Consecutive sets differ by one voter, and a
//! change waits until the previous one is committed, so any two of their majorities overlap.

use alloc::vec::Vec;

/// The voter sets in a log, each with the offset of its record.
#[derive(Clone, Debug)]
pub struct VoterHistory<V> {
    first: V,
    later: Vec<(i64, V)>,
}

impl<V> VoterHistory<V> {
    /// `first` applies while the log has no voter record: the static voters, or the voters in the
    /// snapshot that precedes the log.
    #[must_use]
    pub fn new(first: V) -> Self {
        Self {
            first,
            later: Vec::new(),
        }
    }

    /// Drops the voter sets at `offset` and after, because the log was truncated or is about to be
    /// overwritten there.
    pub fn truncate(&mut self, offset: i64) {
        self.later.retain(|(at, _)| *at < offset);
    }

    /// Records that the log has a voter record at `offset`. Drops any set at or after that offset.
    pub fn add(&mut self, offset: i64, voters: V) {
        self.truncate(offset);
        self.later.push((offset, voters));
    }

    /// Drops the voter sets below `offset`, which a snapshot has replaced. If the snapshot has no
    /// voters, the initial set applies.
    pub fn apply_snapshot(&mut self, offset: i64, voters: Option<V>) {
        self.later.retain(|(at, _)| *at >= offset);
        if let Some(voters) = voters {
            self.first = voters;
        }
    }

    /// The voter set in effect for a log that ends at `log_end`.
    #[must_use]
    pub fn at(&self, log_end: i64) -> &V {
        let entry = self.later.iter().rev().find(|(at, _)| *at < log_end);
        entry.map_or(&self.first, |(_, voters)| voters)
    }

    /// The offset of the last voter record below `log_end`, or `None` if the log has none.
    #[must_use]
    pub fn last_record_offset(&self, log_end: i64) -> Option<i64> {
        let mut entry = self.later.iter().rev().filter(|(at, _)| *at < log_end);
        entry.next().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_set_applies_while_its_record_is_in_the_log() {
        let mut history = VoterHistory::new("1");
        history.add(10, "12");
        history.add(20, "123");
        assert_eq!(
            (*history.at(10), *history.at(11), *history.at(21)),
            ("1", "12", "123")
        );
        assert_eq!(
            (
                history.last_record_offset(20),
                history.last_record_offset(5)
            ),
            (Some(10), None)
        );
        // The log was truncated to 15 and has grown again.
        history.truncate(15);
        assert_eq!(*history.at(40), "12");
        history.apply_snapshot(30, Some("12"));
        assert_eq!(
            (*history.at(40), history.last_record_offset(40)),
            ("12", None)
        );
    }

    #[test]
    fn snapshot_without_voters_reverts_an_uncommitted_voter_set() {
        let mut history = VoterHistory::new("configured");
        history.add(10, "uncommitted");
        history.apply_snapshot(20, None);
        assert_eq!(*history.at(40), "configured");
    }
}
