//! Pattern subscriptions, which follow matching topics as they are created and deleted.

use std::collections::BTreeSet;

use ottla_io::Io;
use ottla_wire::Str;

use super::{Consumer, record::ConsumerError};
use crate::metadata::Metadata;

/// A topic name predicate, and the metadata version that it was last applied to.
pub(super) struct Pattern {
    predicate: Box<dyn Fn(&str) -> bool + Send + Sync>,
    seen: Option<u64>,
}

impl Pattern {
    /// The matching topics, or `None` if this metadata version was already checked. Internal topics
    /// never match.
    fn matching(&mut self, metadata: &Metadata) -> Option<BTreeSet<Str>> {
        if metadata.version == 0 || self.seen.replace(metadata.version) == Some(metadata.version) {
            return None;
        }
        let topics = metadata.topics.values();
        let matching = topics.filter(|t| !t.is_internal && (self.predicate)(&t.name));
        Some(matching.map(|t| t.name.clone()).collect())
    }
}

impl<I: Io> Consumer<I> {
    /// Subscribes to all topics whose names satisfy `predicate`, replacing the previous
    /// subscription. New topics are found within `metadata.max.age.ms`, and deleted topics are
    /// dropped. The consumer is not a group member while no topic matches.
    pub fn subscribe_matching(
        &mut self,
        predicate: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Result<(), ConsumerError> {
        if self.inner.config.group_id.is_none() {
            return Err(ConsumerError::NoGroup);
        }
        self.client.watch_all_topics(true);
        self.pattern = Some(Pattern {
            predicate: Box::new(predicate),
            seen: None,
        });
        self.inner.poll_wake.notify_one();
        Ok(())
    }

    /// Updates the subscription if the metadata has changed.
    pub(super) fn follow_pattern(&mut self) -> Result<(), ConsumerError> {
        let metadata = self.client.metadata();
        let Some(topics) = self.pattern.as_mut().and_then(|p| p.matching(&metadata)) else {
            return Ok(());
        };
        self.subscribe_to(topics)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ottla_wire::Uuid;

    use super::*;
    use crate::metadata::Topic;

    fn metadata(version: u64, names: &[&str]) -> Metadata {
        let topic = |name: &&str| {
            let topic = Topic {
                name: Str::from(*name),
                id: Uuid::ZERO,
                is_internal: name.starts_with("__"),
                partitions: Vec::new(),
            };
            (Str::from(*name), topic)
        };
        Metadata {
            version,
            topics: names.iter().map(topic).collect::<BTreeMap<_, _>>(),
            ..Metadata::default()
        }
    }

    #[test]
    fn pattern_is_applied_once_per_metadata_version_and_skips_internal_topics() {
        let mut pattern = Pattern {
            predicate: Box::new(|name| name.ends_with('a')),
            seen: None,
        };
        assert_eq!(pattern.matching(&metadata(0, &[])), None);
        let first = metadata(1, &["a", "b", "__a"]);
        assert_eq!(pattern.matching(&first), Some(["a".into()].into()));
        assert_eq!(pattern.matching(&first), None);
        let second = metadata(2, &["b", "ba"]);
        assert_eq!(pattern.matching(&second), Some(["ba".into()].into()));
    }
}
