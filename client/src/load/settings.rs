//! What all loads of one topic into one folder must agree on.
//!
//! The first one writes it down in `_ottla/load`; who comes later with other settings, or with a topic that was made
//! anew under the same name, is refused.
//!
//! The first line is the format version of the topic's directory.

use bytes::Bytes;
use ottla_wire::{Str, Uuid};

use super::{Format, Layout, LoadError, LoadOptions, Store, StoreError};
use crate::{OffsetSpec, metadata::Topic};

/// Where the settings stand, below the topic's folder.
const NAME: &str = "_ottla/load";

/// Where it stands how many partitions there were at first.
const FIRST: &str = "_ottla/partitions";

/// The first line of the settings. A loader rejects a version that it does not know.
const VERSION: &str = "ottla-load 2\n";

/// The first line in a directory that needs a [migration](super::migration).
const VERSION_1: &str = "ottla-load 1\n";

/// A setting is not what it was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{topic} was loaded here with {before:?}, now it is {now:?}: load it into another folder, or as before"
)]
pub struct SettingsMismatch {
    /// The topic.
    pub topic: Str,
    /// What it was.
    pub before: String,
    /// What it is now.
    pub now: String,
}

impl SettingsMismatch {
    /// Whether it is the topic's id.
    pub(super) fn is_topic_id_mismatch(&self) -> bool {
        self.before.starts_with("topic ")
    }
}

/// Agrees with earlier loads, or is the first.
pub(super) async fn agree<S: Store, F: Format>(
    store: &S,
    topic: &Topic,
    format: &F,
    options: &LoadOptions,
) -> Result<(), LoadError> {
    let name = format!("{}/{NAME}", topic.name);
    let mut before = store.read(&name).await?;
    if before.is_none() {
        let now = text(topic.id, format, options);
        // If somebody else is the first, it is theirs that is read.
        store.put_new(&name, now.into()).await?;
        before = store.read(&name).await?;
    }
    match before {
        Some(before) => differs(&before, topic, format, options),
        // Nothing is loaded before it is known how.
        None => Err(StoreError::transient(format!("read {name}"), "it was written just now").into()),
    }
}

/// If the topic's directory has format version 1, returns its settings with the current version.
pub(super) async fn pending_upgrade<S: Store>(
    store: &S,
    topic: &str,
) -> Result<Option<Bytes>, StoreError> {
    let stored = store.read(&format!("{topic}/{NAME}")).await?;
    Ok(stored.and_then(|stored| upgraded(&stored)))
}

/// Stores what [`pending_upgrade`] returned. Every loader writes the same bytes, so a repeated or
/// delayed write changes nothing.
pub(super) async fn upgrade<S: Store>(
    store: &S,
    topic: &str,
    settings: Bytes,
) -> Result<(), StoreError> {
    store.replace(&format!("{topic}/{NAME}"), settings).await
}

fn upgraded(stored: &[u8]) -> Option<Bytes> {
    let rest = stored.strip_prefix(VERSION_1.as_bytes())?;
    Some([VERSION.as_bytes(), rest].concat().into())
}

/// How many partitions the topic had when it was loaded first. Those that it got later have no records from before.
pub(super) async fn first_partitions<S: Store>(store: &S, topic: &Topic) -> Result<i32, LoadError> {
    let now = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    if let Some(first) = known_partitions(store, topic).await? {
        return Ok(first);
    }
    let name = format!("{}/{FIRST}", topic.name);
    store.put_new(&name, now.to_string().into()).await?;
    // If somebody else was the first, it is theirs.
    Ok(known_partitions(store, topic).await?.unwrap_or(now))
}

/// The same, if the topic was ever loaded. Changes nothing.
pub(super) async fn known_partitions<S: Store>(
    store: &S,
    topic: &Topic,
) -> Result<Option<i32>, LoadError> {
    let first = store.read(&format!("{}/{FIRST}", topic.name)).await?;
    Ok(first.and_then(|first| std::str::from_utf8(&first).ok()?.trim().parse().ok()))
}

/// Where a partition begins that nobody has loaded yet: all of one that came later is new.
pub(super) fn origin(wanted: OffsetSpec, first: i32, partition: i32) -> OffsetSpec {
    match wanted {
        OffsetSpec::Latest if partition >= first => OffsetSpec::Earliest,
        origin => origin,
    }
}

/// Whether earlier loads had these settings. Changes nothing.
pub(super) async fn compare<S: Store, F: Format>(
    store: &S,
    topic: &Topic,
    format: &F,
    options: &LoadOptions,
) -> Result<(), LoadError> {
    match store.read(&format!("{}/{NAME}", topic.name)).await? {
        Some(before) => differs(&before, topic, format, options),
        None => Ok(()),
    }
}

fn differs<F: Format>(
    before: &[u8],
    topic: &Topic,
    format: &F,
    options: &LoadOptions,
) -> Result<(), LoadError> {
    let upgraded = upgraded(before);
    let (before, now) = (
        String::from_utf8_lossy(upgraded.as_deref().unwrap_or(before)),
        text(topic.id, format, options),
    );
    let mut lines = before.lines().zip(now.lines());
    match lines.find(|(before, now)| before != now) {
        None => Ok(()),
        Some((before, now)) => Err(SettingsMismatch {
            topic: topic.name.clone(),
            before: before.to_owned(),
            now: now.to_owned(),
        }
        .into()),
    }
}

fn text<F: Format>(id: Uuid, format: &F, options: &LoadOptions) -> String {
    let layout = match options.layout {
        Layout::Flat => "flat".to_owned(),
        Layout::Day { offset_minutes } => format!("day, UTC{offset_minutes:+} min"),
        Layout::Hour { offset_minutes } => format!("hour, UTC{offset_minutes:+} min"),
    };
    format!(
        "{VERSION}topic {id}\nformat {}\nfolders {layout}\n",
        format.name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_of_a_partition_that_came_later_is_new() {
        let latest = OffsetSpec::Latest;
        assert_eq!(origin(latest, 2, 1), latest);
        assert_eq!(origin(latest, 2, 2), OffsetSpec::Earliest);
        let since = OffsetSpec::AtTimestamp(5);
        assert_eq!(origin(since, 2, 2), since);
    }
}
