//! Recognises a volume that is on another device than at the node's last start (ADR 0030).
//!
//! A device is described by lines of `attribute=value`. An attribute has several values if the
//! device is built from several others.
//!
//! | an attribute | example | shows another device |
//! | --- | --- | --- |
//! | is in only one description | a newer kernel reports more | no |
//! | keeps one of its values | one disk of a mirror was replaced | no |
//! | keeps none | a snapshot was restored to a new disk or logical volume | yes |

/// The description of the last start, in the metadata log directory.
pub const DEVICE_FILE: &str = "ottla-device";

/// An attribute that shows another device, with one value from each description.
#[derive(Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The attribute's name.
    pub attribute: &'a str,
    /// Its value at the last start.
    pub before: &'a str,
    /// Its value now.
    pub now: &'a str,
}

fn entries(description: &str) -> impl Iterator<Item = (&str, &str)> {
    description.lines().filter_map(|line| line.split_once('='))
}

/// Applies the module's table.
#[must_use]
pub fn change<'a>(stored: &'a str, present: &'a str) -> Option<Change<'a>> {
    entries(stored).find_map(|(attribute, before)| {
        let values = || entries(present).filter(|it| it.0 == attribute);
        let (_, now) = values().next()?;
        let keeps_one = values().any(|value| entries(stored).any(|it| it == value));
        (!keeps_one).then_some(Change {
            attribute,
            before,
            now,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_attribute_that_keeps_no_value_shows_another_device() {
        let stored = "dm/uuid=lv\nslaves/wwid=a\nslaves/wwid=b\n";
        for (present, expected) in [
            (stored, None),
            ("", None),
            ("dm/uuid=lv\nslaves/serial=x\n", None),
            ("dm/uuid=lv\nslaves/wwid=c\nslaves/wwid=b\n", None),
            (
                "dm/uuid=lv\nslaves/wwid=c\nslaves/wwid=d\n",
                Some(("a", "c")),
            ),
            ("dm/uuid=lv=2\nslaves/wwid=a\n", Some(("lv", "lv=2"))),
        ] {
            let found = change(stored, present).map(|it| (it.before, it.now));
            assert_eq!(found, expected, "{present}");
            assert_eq!(change(present, stored).is_some(), expected.is_some());
        }
    }
}
