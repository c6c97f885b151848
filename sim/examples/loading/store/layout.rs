//! What the names and contents of the stored files mean to readers.

use super::StoreState;
use crate::setting::TOPIC;

pub(crate) const SETTINGS: &str = "_ottla/load";

/// Whether table readers treat a file as data of the topic.
pub(crate) fn is_data_file(name: &str) -> bool {
    let mut parts = name.split('/');
    parts.next() == Some(TOPIC) && !parts.any(|part| part.starts_with('_'))
}

pub(crate) fn contents<'a>(stored: &'a StoreState, name: &str) -> Option<&'a [u8]> {
    let file = stored.files.get(&format!("{TOPIC}/{name}"))?;
    Some(&file.contents)
}

/// Whether a version 1 loader would accept the directory.
pub(crate) fn is_format_1(stored: &StoreState) -> bool {
    contents(stored, SETTINGS).is_some_and(|text| text.starts_with(b"ottla-load 1\n"))
}
