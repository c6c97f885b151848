//! Topics that are made because a client asked for them.
//!
//! They are made in the background: without a controller that takes long, and every later answer of the connection would
//! wait as well. A client is answered after a short while, whether its topics are there or not, and asks again.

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

/// How long a client waits for its topics: most are there by then.
const PATIENCE: Duration = Duration::from_secs(1);

/// Clients retry FindCoordinator many times a second; the log repeats the reason this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Ends when its sender is dropped: the topics are made, or cannot be.
type Making = watch::Receiver<()>;

/// The topics that are being made, by name.
#[derive(Debug, Default)]
pub(crate) struct Creations {
    making: Mutex<BTreeMap<Str, Making>>,
    /// When the broker may next warn that the offsets topic cannot be created.
    next_warning: Mutex<Instant>,
}

impl Creations {
    /// Notes those of `topics` that nobody makes yet as what ends with `making`, and gives them, and what is to be waited for.
    fn begin(
        &self,
        topics: Vec<CreatableTopic>,
        making: &Making,
    ) -> (Vec<CreatableTopic>, Vec<Making>) {
        let mut all = self.making.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, making| making.has_changed().is_ok());
        let (mut new, mut waits) = (Vec::new(), Vec::new());
        for topic in topics {
            if let Some(making) = all.get(&topic.name) {
                waits.push(making.clone());
            } else if all.len() < TOPICS_IN_CREATION_MAX {
                all.insert(topic.name.clone(), making.clone());
                new.push(topic);
            }
        }
        if !new.is_empty() {
            waits.push(making.clone());
        }
        (new, waits)
    }
}

/// Has topics made, unless they are being made already, and waits for them for a while.
pub(super) async fn create<I: Io>(broker: &Arc<Broker<I>>, topics: Vec<CreatableTopic>) {
    let (done, making) = watch::channel(());
    let (new, waits) = broker.creations.begin(topics, &making);
    if !new.is_empty() {
        let task_broker = Arc::clone(broker);
        let task = async move {
            submit(&task_broker, new).await;
            drop(done);
        };
        broker.io.spawn_detached("create-topics", Box::pin(task));
    }
    let all = async move {
        for mut making in waits {
            // Nothing is ever sent.
            let _ = making.changed().await;
        }
    };
    let _ = broker.io.timeout(PATIENCE, all).await;
}

/// Asks the controller for topics. What it refuses is simply missing afterwards.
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
                // That somebody else made it meanwhile is as good.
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
        tracing::info!(topic, error, "a topic is not created automatically");
        return;
    }
    let now = broker.io.now().monotonic;
    let next = broker.creations.next_warning.lock();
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
    fn a_topic_that_is_being_made_is_waited_for_and_not_made_twice() {
        let creations = Creations::default();
        let topics = |names: &[&'static str]| {
            let topic = |name: &&'static str| CreatableTopic {
                name: Str::from_static(name),
                ..Default::default()
            };
            names.iter().map(topic).collect::<Vec<_>>()
        };
        let (first, making) = watch::channel(());
        let (new, waits) = creations.begin(topics(&["a", "b"]), &making);
        assert_eq!((new.len(), waits.len()), (2, 1));
        let (_second, making) = watch::channel(());
        let (new, waits) = creations.begin(topics(&["b", "c"]), &making);
        assert_eq!((new, waits.len()), (topics(&["c"]), 2));
        // The first could not be made.
        drop(first);
        let (new, _) = creations.begin(topics(&["b", "c"]), &making);
        assert_eq!(new, topics(&["b"]));
    }
}
