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
    broker.metadata.cache.apply_topic_defaults(&mut topics);
    if let Some(context) = client {
        apply_mutation_quota(broker, context, &mut topics);
    }
    let (done, completion) = watch::channel(());
    let (new, waits) = broker.auto_topic_creation.begin(topics, &completion);
    if !new.is_empty() {
        let (task_broker, client) = (Arc::clone(broker), client.cloned());
        let task = async move {
            for (name, error) in submit(&task_broker, client.as_ref(), new).await {
                warn(&task_broker, &name, &error);
            }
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

/// Creates topics for a client, and returns the errors that arrive within a bounded time.
pub(crate) async fn create_and_report<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    mut topics: Vec<CreatableTopic>,
) -> Vec<(Str, String)> {
    broker.metadata.cache.apply_topic_defaults(&mut topics);
    apply_mutation_quota(broker, context, &mut topics);
    let errors = broker
        .io
        .timeout(CREATION_WAIT, submit(broker, Some(context), topics));
    errors.await.unwrap_or_default()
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

/// Sends CreateTopics to the controller. Returns the topics that failed, with the reason.
async fn submit<I: Io>(
    broker: &Broker<I>,
    client: Option<&RequestContext>,
    topics: Vec<CreatableTopic>,
) -> Vec<(Str, String)> {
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
            // A concurrent creation counts as success.
            let is_success = |code| {
                matches!(
                    ErrorCode::from(code),
                    ErrorCode::None | ErrorCode::TopicAlreadyExists
                )
            };
            let failed = response
                .topics
                .into_iter()
                .filter(|it| !is_success(it.error_code));
            failed
                .map(|it| (it.name, it.error_message.unwrap_or_default().into()))
                .collect()
        }
        Ok(_) => Vec::new(),
        Err(error) => names
            .into_iter()
            .map(|name| (name, error.to_string()))
            .collect(),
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
