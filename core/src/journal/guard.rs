//! The guard keeps programs that do not replay the journal out of a log directory that has one. It
//! consists of a subdirectory, and of a line in `meta.properties`.

use alloc::vec::Vec;

use crate::log::checkpoint::JOURNAL_GUARD_LINE;

/// How much of the guard exists. A log directory is clean only without any.
///
/// | state | event | next state |
/// | --- | --- | --- |
/// | any | startup finds both parts, one or none | Whole, Partial or Absent |
/// | Absent | recovery ends, and startup has found a journal | Partial: the driver creates the subdirectory |
/// | Absent | the creation of a journal begins | Partial |
/// | Partial | both parts are durable | Whole |
/// | any | the journal and both parts are deleted | Absent |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Parts {
    #[default]
    Absent,
    Partial,
    Whole,
}

/// The guard of one log directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guard {
    parts: Parts,
    is_unexplained: bool,
    /// Whether startup found the journal and no part of the guard, as release cb0bf6a7 leaves it.
    was_absent: bool,
}

impl Guard {
    /// `properties` is the contents of `meta.properties`.
    #[must_use]
    pub fn new(properties: &[u8]) -> Self {
        let parts = if is_in(properties) {
            Parts::Partial
        } else {
            Parts::Absent
        };
        Self {
            parts,
            ..Self::default()
        }
    }

    /// Takes the listing of the log directory, once at startup.
    pub fn on_listed(&mut self, has_subdirectory: bool, has_journal: bool) {
        self.parts = match (self.may_exist(), has_subdirectory) {
            (true, true) => Parts::Whole,
            (false, false) => Parts::Absent,
            _ => Parts::Partial,
        };
        self.is_unexplained = has_subdirectory != has_journal;
        self.was_absent = has_journal && !self.may_exist();
    }

    /// A recovered partition refers to the journal.
    pub fn on_token_found(&mut self) {
        self.is_unexplained = false;
    }

    /// Returns whether the driver must create the subdirectory. That explains the journal to the
    /// next start, and prevents a clean shutdown while a replica holds it.
    #[must_use]
    pub fn on_recovered(&mut self) -> bool {
        if self.was_absent {
            self.begin_create();
        }
        self.was_absent
    }

    /// Call this before the first write, which may take effect although it fails.
    pub fn begin_create(&mut self) {
        self.parts = self.parts.max(Parts::Partial);
    }

    /// Both parts are durable.
    pub fn on_created(&mut self) {
        self.parts = Parts::Whole;
    }

    /// The journal and both parts are gone.
    pub fn on_deleted(&mut self) {
        *self = Self::default();
    }

    /// Whether any part may exist.
    #[must_use]
    pub fn may_exist(self) -> bool {
        self.parts > Parts::Absent
    }

    /// Whether both parts exist, so that no other program has changed a log.
    #[must_use]
    pub fn is_whole(self) -> bool {
        self.parts == Parts::Whole
    }

    /// Whether startup found only one of the journal and the subdirectory, and no token.
    #[must_use]
    pub fn is_unexplained(self) -> bool {
        self.is_unexplained
    }
}

/// Whether these contents of `meta.properties` have the guard's line.
#[must_use]
pub fn is_in(properties: &[u8]) -> bool {
    without_line(properties) != before_zeros(properties)
}

/// A power loss while the line is truncated can leave zeros in its place.
fn before_zeros(properties: &[u8]) -> &[u8] {
    let last = properties.iter().rposition(|byte| *byte != 0);
    &properties[..last.map_or(0, |at| at + 1)]
}

/// These contents of `meta.properties` without the line.
#[must_use]
pub fn without_line(properties: &[u8]) -> Vec<u8> {
    let lines = before_zeros(properties).split_inclusive(|byte| *byte == b'\n');
    let lines = lines.filter(|line| line.trim_ascii() != JOURNAL_GUARD_LINE.as_bytes());
    lines.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use crate::log::checkpoint::parse_meta_properties;

    use super::*;

    proptest::proptest! {
        #[test]
        fn directory_with_a_journal_is_not_clean_and_only_both_parts_are_trusted(
            has_line: bool,
            has_subdirectory: bool,
            has_journal: bool,
        ) {
            let mut guard = Guard::new(if has_line { JOURNAL_GUARD_LINE.as_bytes() } else { b"" });
            guard.on_listed(has_subdirectory, has_journal);
            assert_eq!(guard.on_recovered(), has_journal && !has_line && !has_subdirectory);
            assert_eq!(guard.may_exist(), has_journal || has_line || has_subdirectory);
            guard.begin_create();
            assert!(guard.may_exist());
            assert_eq!(guard.is_whole(), has_line && has_subdirectory);
            guard.on_created();
            assert!(guard.is_whole());
            guard.on_deleted();
            assert!(!guard.may_exist());
        }
    }

    #[test]
    fn zeros_in_place_of_the_line_are_ignored_and_removed() {
        let plain = b"version=1\nnode.id=1\ncluster.id=c\n";
        let torn = [&plain[..], &[0; 57]].concat();
        assert_eq!(parse_meta_properties(&torn).unwrap().cluster_id, "c");
        assert_eq!((is_in(&torn), without_line(&torn)), (false, plain.into()));
    }
}
