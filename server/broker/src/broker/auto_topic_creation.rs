//! Tracks automatic topic creations, so that concurrent requests create a topic only once.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use ottla_core::{limits::TOPICS_IN_CREATION_MAX, time::Instant};
use ottla_io::lock;
use ottla_wire::{Str, messages::create_topics_request::CreatableTopic};
use tokio::sync::watch;

/// Clients retry FindCoordinator many times a second; the log repeats the reason this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Closes when its sender is dropped, after the creation has succeeded or failed.
type Completion = watch::Receiver<()>;

/// The topic creations in flight, by topic name.
#[derive(Debug, Default)]
pub(crate) struct AutoTopicCreation {
    in_flight: Mutex<BTreeMap<Str, Completion>>,
    /// When the broker may next warn that the offsets topic cannot be created.
    next_warning: Mutex<Instant>,
}

impl AutoTopicCreation {
    /// Registers `completion` for each topic that has no creation in flight. Returns those topics,
    /// and the completions to wait for.
    pub(crate) fn begin(
        &self,
        topics: Vec<CreatableTopic>,
        completion: &Completion,
    ) -> (Vec<CreatableTopic>, Vec<Completion>) {
        let mut all = lock(&self.in_flight);
        all.retain(|_, completion| completion.has_changed().is_ok());
        let (mut new, mut waits) = (Vec::new(), Vec::new());
        for topic in topics {
            if let Some(completion) = all.get(&topic.name) {
                waits.push(completion.clone());
            } else if all.len() < TOPICS_IN_CREATION_MAX {
                all.insert(topic.name.clone(), completion.clone());
                new.push(topic);
            }
        }
        if !new.is_empty() {
            waits.push(completion.clone());
        }
        (new, waits)
    }

    /// Whether to warn now that the offsets topic cannot be created.
    pub(crate) fn admit_warning(&self, now: Instant) -> bool {
        let mut next = lock(&self.next_warning);
        let is_due = now >= *next;
        if is_due {
            *next = now.after(WARNING_INTERVAL);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_in_flight_is_awaited_and_not_repeated() {
        let auto_topic_creation = AutoTopicCreation::default();
        let topics = |names: &[&'static str]| {
            let topic = |name: &&'static str| CreatableTopic {
                name: Str::from_static(name),
                ..Default::default()
            };
            names.iter().map(topic).collect::<Vec<_>>()
        };
        let (first, completion) = watch::channel(());
        let (new, waits) = auto_topic_creation.begin(topics(&["a", "b"]), &completion);
        assert_eq!((new.len(), waits.len()), (2, 1));
        let (_second, completion) = watch::channel(());
        let (new, waits) = auto_topic_creation.begin(topics(&["b", "c"]), &completion);
        assert_eq!((new, waits.len()), (topics(&["c"]), 2));
        // The first creation failed.
        drop(first);
        let (new, _) = auto_topic_creation.begin(topics(&["b", "c"]), &completion);
        assert_eq!(new, topics(&["b"]));
    }
}
