//! Recognises a volume that is on another device than at the node's last start (ADR 0030).
//!
//! A device is described by lines of `attribute=value`. An attribute has several values if the
//! device is built from several others.
//!
//! | the attributes that both descriptions have | example | the device is |
//! | --- | --- | --- |
//! | each keep a value | one disk of a mirror was replaced; a newer kernel reports more | the same |
//! | include one that keeps no value | a snapshot on a new disk or logical volume | another |
//! | are none | another kind of disk; a damaged file | another |
//!
//! A node stores the description before its first commit point. If only the commit point is there,
//! the description was removed, and the device counts as another.

/// The description of the last start, in the metadata log directory.
pub const DEVICE_FILE: &str = "ottla-device";

/// Describes a device whose names cannot be read.
pub const UNKNOWN: &str = "device=unknown\n";

/// Whether a starting node must count as restored.
#[must_use]
pub fn has_changed(stored: Option<&str>, present: &str, has_commit_point: bool) -> bool {
    stored.map_or(has_commit_point, |stored| !is_same(stored, present))
}

fn entries(description: &str) -> impl Iterator<Item = (&str, &str)> {
    description.lines().filter_map(|line| line.split_once('='))
}

/// Applies the module's table.
#[must_use]
pub fn is_same(stored: &str, present: &str) -> bool {
    let is_shared = |name: &&str| entries(present).any(|it| it.0 == *name);
    let mut shared = entries(stored).map(|it| it.0).filter(is_shared).peekable();
    let kept = || entries(present).filter(|value| entries(stored).any(|it| it == *value));
    shared.peek().is_some() && shared.all(|name| kept().any(|it| it.0 == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_description_is_a_change_unless_the_directory_is_new_or_of_an_earlier_release() {
        assert!(has_changed(None, "serial=a\n", true));
        assert!(!has_changed(None, "serial=a\n", false));
        assert!(!has_changed(Some(UNKNOWN), UNKNOWN, true));
    }

    #[test]
    fn device_is_the_same_only_if_each_shared_attribute_keeps_a_value() {
        let stored = "dm/uuid=lv\nslaves/wwid=a\nslaves/wwid=b\n";
        for (present, expected) in [
            (stored, true),
            ("dm/uuid=lv\nslaves/serial=x\n", true),
            ("dm/uuid=lv\nslaves/wwid=c\nslaves/wwid=b\n", true),
            ("dm/uuid=lv\nslaves/wwid=c\nslaves/wwid=d\n", false),
            ("dm/uuid=lv=2\nslaves/wwid=a\n", false),
            ("serial=lv\n", false),
            ("dm/", false),
            ("", false),
            (UNKNOWN, false),
        ] {
            assert_eq!(is_same(stored, present), expected, "{present}");
            assert_eq!(is_same(present, stored), expected, "{present}");
        }
    }
}
