//! The part of the cluster's metadata that assignments depend on.

use alloc::collections::{BTreeMap, BTreeSet};

use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use crate::pattern::Matcher;

/// A subscription's regular expression, in RE2 syntax.
#[derive(Clone, Debug)]
pub struct TopicRegex(Matcher);

impl TopicRegex {
    /// `None` if the expression is invalid, or too large when compiled.
    #[must_use]
    pub fn new(pattern: &str) -> Option<Self> {
        Matcher::new(pattern).ok().map(Self)
    }

    /// Whether the expression matches the whole name.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        matches!(self.0.clone().run(name), Ok((true, _)))
    }
}

/// The topics that match a [`TopicRegex`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matches {
    /// Their names.
    pub topics: BTreeSet<Str>,
    /// The version of the [`Topics`] that were searched.
    pub version: u64,
}

/// The id and partition count of every topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Topics {
    pub(super) version: u64,
    by_name: BTreeMap<Str, (Uuid, i32)>,
    names: BTreeMap<Uuid, Str>,
}

impl Topics {
    /// Adds a topic, or changes its id or partition count.
    pub fn insert(&mut self, name: &Str, id: Uuid, partitions: i32) {
        if let Some((previous, _)) = self.by_name.insert(name.clone(), (id, partitions)) {
            self.names.remove(&previous);
        }
        self.names.insert(id, name.clone());
        self.version += 1;
    }

    /// Removes a topic, if it exists.
    pub fn remove(&mut self, id: Uuid) {
        if let Some(name) = self.names.remove(&id) {
            self.by_name.remove(&name);
            self.version += 1;
        }
    }

    /// The id and partition count of a topic.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<(Uuid, i32)> {
        self.by_name.get(name).copied()
    }

    /// The name of a topic.
    #[must_use]
    pub fn name(&self, id: Uuid) -> Option<&Str> {
        self.names.get(&id)
    }

    /// Rises with each change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// All names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &Str> {
        self.by_name.keys()
    }

    /// FNV-1a over the existing topics among `names`, or 0 for none. Kafka's hash is another
    /// function, so a group gets one new epoch when its coordinator changes between the two.
    pub(super) fn hash<'a>(&self, names: impl IntoIterator<Item = &'a Str>) -> i64 {
        let existing = names.into_iter().filter_map(|name| self.get(name));
        let bytes = existing.flat_map(|(id, count)| id.0.into_iter().chain(count.to_be_bytes()));
        let hash = bytes.fold(None, |hash: Option<u64>, byte| {
            let mixed = hash.unwrap_or(0xcbf2_9ce4_8422_2325) ^ u64::from(byte);
            Some(mixed.wrapping_mul(0x100_0000_01b3))
        });
        hash.unwrap_or(0).cast_signed()
    }
}
