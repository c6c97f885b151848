//! The line in `meta.properties` that keeps earlier releases out of a directory with a journal.

use alloc::vec::Vec;

use crate::log::checkpoint::JOURNAL_GUARD_LINE;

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

    #[test]
    fn zeros_in_place_of_the_line_are_ignored_and_removed() {
        let plain = b"version=1\nnode.id=1\ncluster.id=c\n";
        let torn = [&plain[..], &[0; 57]].concat();
        assert_eq!(parse_meta_properties(&torn).unwrap().cluster_id, "c");
        assert_eq!((is_in(&torn), without_line(&torn)), (false, plain.into()));
    }
}
