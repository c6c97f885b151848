//! Coverage marks of an application.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

/// A situation that a test must reach to be meaningful, such as two concurrent writers or a lost
/// response. Declare it as a `static`: each OS process runs one seed.
#[derive(Debug)]
pub struct CoverageMark {
    description: &'static str,
    within: u64,
    count: AtomicU64,
}

impl CoverageMark {
    /// Creates a mark that at least one in `within` seeds must reach.
    #[must_use]
    pub const fn new(description: &'static str, within: u64) -> Self {
        Self {
            description,
            within,
            count: AtomicU64::new(0),
        }
    }

    /// Counts one occurrence of the situation.
    pub fn reach(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn reached(&self) -> MarkCount {
        MarkCount {
            count: self.count.load(Ordering::Relaxed),
            within: self.within,
            description: self.description.to_owned(),
        }
    }
}

/// How often one or more seeds reached a mark. A seed's process passes it to the parent as a line
/// of text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MarkCount {
    pub(crate) count: u64,
    pub(crate) within: u64,
    pub(crate) description: String,
}

impl fmt::Display for MarkCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            count,
            within,
            description,
        } = self;
        write!(
            f,
            "reached {count} times, expected within {within} seeds: {description}"
        )
    }
}

impl MarkCount {
    /// Returns `None` for any other line of output.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (count, rest) = line
            .strip_prefix("reached ")?
            .split_once(" times, expected within ")?;
        let (within, description) = rest.split_once(" seeds: ")?;
        Some(Self {
            count: count.parse().ok()?,
            within: within.parse().ok()?,
            description: description.to_owned(),
        })
    }

    /// Whether the mark is unreached although `seeds` seeds should have sufficed.
    pub(crate) fn is_missed_by(&self, seeds: u64) -> bool {
        self.count == 0 && seeds >= self.within
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_count_round_trips_and_is_missed_only_after_enough_seeds() {
        let mark = CoverageMark::new("two write at once: both wait", 20);
        let none = mark.reached();
        assert_eq!(MarkCount::parse(&none.to_string()), Some(none.clone()));
        assert!(none.is_missed_by(20) && !none.is_missed_by(19));
        mark.reach();
        assert!(!mark.reached().is_missed_by(20));
        assert_eq!(MarkCount::parse("passed"), None);
    }
}
