//! Automatic topic creation.
//!
//! Topics are created in a background task. Without an active controller creation takes long, and
//! would block every later response on the connection. The client gets its response after a short
//! wait, whether or not the topics exist, and retries.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ottla_core::{
    controller::{Request, Response},
    group::OFFSETS_TOPIC,
    limits::TOPICS_IN_CREATION_MAX,
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{CreateTopicsRequest, create_topics_request::CreatableTopic},
};
use tokio::sync::watch;

use crate::broker::Broker;

/// How long a request waits for its topics. Most are created within this time.
const CREATION_WAIT: Duration = Duration::from_secs(1);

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
    fn begin(
        &self,
        topics: Vec<CreatableTopic>,
        completion: &Completion,
    ) -> (Vec<CreatableTopic>, Vec<Completion>) {
        let mut all = self
            .in_flight
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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
}

/// Starts creating the topics that are not in flight already, and waits a bounded time for all.
pub(crate) async fn create<I: Io>(broker: &Arc<Broker<I>>, topics: Vec<CreatableTopic>) {
    let (done, completion) = watch::channel(());
    let (new, waits) = broker.auto_topic_creation.begin(topics, &completion);
    if !new.is_empty() {
        let task_broker = Arc::clone(broker);
        let task = async move {
            submit(&task_broker, new).await;
            drop(done);
        };
        broker.io.spawn_detached("create-topics", Box::pin(task));
    }
    let all = async move {
        for mut completion in waits {
            // No value is ever sent; this waits for the sender to be dropped.
            let _ = completion.changed().await;
        }
    };
    let _ = broker.io.timeout(CREATION_WAIT, all).await;
}

/// Sends CreateTopics to the controller. Failures are only logged.
async fn submit<I: Io>(broker: &Broker<I>, topics: Vec<CreatableTopic>) {
    let names: Vec<Str> = topics.iter().map(|topic| topic.name.clone()).collect();
    let request = CreateTopicsRequest {
        topics,
        ..Default::default()
    };
    match broker.metadata.submit(Request::CreateTopics(request)).await {
        Ok(Response::CreateTopics(response)) => {
            for topic in response.topics {
                let code = ErrorCode::from(topic.error_code);
                // A concurrent creation counts as success.
                if !matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists) {
                    warn(
                        broker,
                        &topic.name,
                        &topic.error_message.unwrap_or_default(),
                    );
                }
            }
        }
        Ok(_) => {}
        Err(error) => names
            .iter()
            .for_each(|name| warn(broker, name, &error.to_string())),
    }
}

fn warn<I: Io>(broker: &Broker<I>, topic: &str, error: &str) {
    if topic != OFFSETS_TOPIC {
        tracing::info!(topic, error, "automatic topic creation failed");
        return;
    }
    let now = broker.io.now().monotonic;
    let next = broker.auto_topic_creation.next_warning.lock();
    let mut next = next.unwrap_or_else(PoisonError::into_inner);
    if now >= *next {
        *next = now.after(WARNING_INTERVAL);
        tracing::warn!(
            error,
            "consumer groups are unavailable until {OFFSETS_TOPIC} can be created, which needs \
             offsets.topic.replication.factor unfenced brokers"
        );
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
