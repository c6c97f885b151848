//! Automatic topic creation.
//!
//! Topics are created in a background task. Without an active controller creation takes long, and
//! would block every later response on the connection. The client gets its response after a short
//! wait, whether or not the topics exist, and retries.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    controller::{Request, Response},
    group::OFFSETS_TOPIC,
    quota::QuotaKind,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{CreateTopicsRequest, create_topics_request::CreatableTopic},
};
use tokio::sync::watch;

use crate::{broker::Broker, context::RequestContext, security::Quotas};

/// How long a request waits for its topics. Most are created within this time.
const CREATION_WAIT: Duration = Duration::from_secs(1);

/// Starts creating the topics that are not in flight already, and waits a bounded time for all.
/// Without a client's context, this node creates them with its own principal.
pub(crate) async fn create<I: Io>(
    broker: &Arc<Broker<I>>,
    client: Option<&RequestContext>,
    mut topics: Vec<CreatableTopic>,
) {
    if let Some(context) = client {
        apply_mutation_quota(broker, context, &mut topics);
    }
    let (done, completion) = watch::channel(());
    let (new, waits) = broker.auto_topic_creation.begin(topics, &completion);
    if !new.is_empty() {
        let (task_broker, client) = (Arc::clone(broker), client.cloned());
        let task = async move {
            submit(&task_broker, client.as_ref(), new).await;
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

/// Removes the topics that exceed `controller_mutation_rate`. A remote controller does that itself.
fn apply_mutation_quota<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    topics: &mut Vec<CreatableTopic>,
) {
    let limits = Quotas::limits(&broker.metadata.cache, context).unwrap_or_default();
    let is_local = broker.metadata.controller.remote_quorum(context).is_none();
    if let Some(limit) = limits.get(QuotaKind::Mutation).filter(|_| is_local) {
        let (mut usage, now) = (broker.quotas.usage(), broker.io.now().monotonic);
        topics.retain(|topic| {
            let is_admitted = usage.record_mutations(now, limit, 0.0).is_zero();
            if is_admitted {
                usage.record_mutations(now, limit, topic.num_partitions.max(1).into());
            }
            is_admitted
        });
    }
}

/// Sends CreateTopics to the controller. Failures are only logged.
async fn submit<I: Io>(
    broker: &Broker<I>,
    client: Option<&RequestContext>,
    topics: Vec<CreatableTopic>,
) {
    let names: Vec<Str> = topics.iter().map(|topic| topic.name.clone()).collect();
    let request = CreateTopicsRequest {
        topics,
        ..Default::default()
    };
    let (controller, request) = (&broker.metadata.controller, Request::CreateTopics(request));
    let outcome = match client {
        Some(context) => controller.submit_for(context, request).await,
        None => controller.submit(request).await,
    };
    match outcome {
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
    if broker.auto_topic_creation.admit_warning(now) {
        tracing::warn!(
            error,
            "consumer groups are unavailable until {OFFSETS_TOPIC} can be created, which needs \
             offsets.topic.replication.factor unfenced brokers"
        );
    }
}
