//! Commits offsets and fetches committed offsets.

use std::{collections::BTreeMap, sync::Arc};

use ottla_io::Io;
use ottla_wire::ErrorCode;

use super::{
    Consumer, Inner,
    record::ConsumerError,
    state::{Commit, State},
};
use crate::{
    client::{Client, Retry},
    commit::{self, Committer},
    coordinator::GroupError,
    error::BrokerError,
    sync::lock,
    types::{OffsetAndMetadata, TopicPartition},
};

/// The partitions whose commit failed with a retriable error.
type RetriableErrors = BTreeMap<TopicPartition, BrokerError>;

/// Commit attempts for a topic unknown to the coordinator, which may be new or deleted.
const UNKNOWN_TOPIC_MAX_ATTEMPTS: u32 = 5;

impl<I: Io> Consumer<I> {
    /// Commits the offsets of the records returned by polls so far.
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        let offsets = lock(&self.inner.state).positions(None);
        self.commit_offsets(offsets).await
    }

    /// Commits the given offsets, retrying until `default.api.timeout.ms`.
    pub async fn commit_offsets(
        &self,
        offsets: BTreeMap<TopicPartition, OffsetAndMetadata>,
    ) -> Result<(), ConsumerError> {
        let commit = {
            let mut state = lock(&self.inner.state);
            state.commits.supersede(&offsets);
            begin(&self.inner, &state, offsets)?
        };
        let _in_order = self.inner.committing.lock().await;
        commit_all(&self.client, commit).await
    }

    /// Like [`Self::commit`], but does not wait or retry. A failure is logged, and the next commit
    /// covers the same records.
    pub fn commit_async(&self) {
        {
            let mut state = lock(&self.inner.state);
            let offsets = state.positions(None);
            if offsets.is_empty() {
                return;
            }
            // No commit is possible during a rebalance. The next call covers these offsets.
            let Ok(commit) = begin(&self.inner, &state, offsets) else {
                return;
            };
            if !state.commits.add(commit) {
                return;
            }
        }
        let task = run_async(self.client.clone(), Arc::clone(&self.inner));
        self.client
            .io
            .spawn_detached("consumer-commit", Box::pin(task));
    }

    /// Fetches committed offsets. Partitions without one are omitted.
    pub async fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, OffsetAndMetadata>, ConsumerError> {
        let group = self
            .inner
            .config
            .group_id
            .as_ref()
            .ok_or(ConsumerError::NoGroup)?;
        let fetched = commit::fetch_committed(&self.client, group, Some(partitions), true).await;
        fetched.map_err(|error| ConsumerError::Group {
            group: group.clone(),
            error,
        })
    }
}

/// Binds the offsets to the current generation, so that they are not committed under a later one.
fn begin(
    inner: &Inner,
    state: &State,
    offsets: BTreeMap<TopicPartition, OffsetAndMetadata>,
) -> Result<Commit, ConsumerError> {
    let group = inner.config.group_id.clone();
    let group = group.ok_or(ConsumerError::NoGroup)?;
    let member = &state.member;
    let committer = if member.is_stable() {
        Committer {
            group,
            generation: member.generation,
            member_id: member.member_id.clone(),
            instance_id: inner.config.group_instance_id.clone(),
        }
    } else if member.topics.is_empty() {
        Committer::non_member(group)
    } else {
        let rebalancing = BrokerError::new(ErrorCode::RebalanceInProgress);
        return Err(ConsumerError::CommitFenced(rebalancing));
    };
    Ok(Commit { committer, offsets })
}

/// Sends async commits until none is pending or the consumer is closed.
async fn run_async<I: Io>(client: Client<I>, inner: Arc<Inner>) {
    loop {
        let commit_next = async {
            let _in_order = inner.committing.lock().await;
            let mut commit = lock(&inner.state).commits.next()?;
            let coordinator = client.wait_for_coordinator(&commit.committer.group).await;
            Some(match coordinator.map_err(ConsumerError::Commit) {
                Ok(coordinator) => attempt(&client, coordinator, &mut commit).await,
                Err(error) => Err(error),
            })
        };
        let done = tokio::select! {
            biased;
            // `close` commits newer offsets.
            () = inner.closed.wait() => None,
            done = commit_next => done,
        };
        match done {
            None => return,
            Some(Ok(retriable)) => {
                for (partition, error) in retriable {
                    tracing::warn!(%partition, %error, "an offset could not be committed");
                }
            }
            Some(Err(error)) => tracing::warn!(%error, "offsets could not be committed"),
        }
    }
}

/// Retries until all offsets are committed, an error is fatal, or the deadline passes. Unknown
/// partitions fail sooner, because a member that is revoking them blocks the group's rebalance.
async fn commit_all<I: Io>(client: &Client<I>, mut commit: Commit) -> Result<(), ConsumerError> {
    let mut retry = Retry::new(client);
    let (mut tries, mut missing) = (0, None);
    while !commit.offsets.is_empty() {
        let coordinator = client
            .wait_for_coordinator(&commit.committer.group)
            .await
            .map_err(ConsumerError::Commit)?;
        let failed = match attempt(client, coordinator, &mut commit).await {
            Ok(mut retriable) => {
                retriable.retain(|_, error| error.code == ErrorCode::UnknownTopicOrPartition);
                tries += u32::from(!retriable.is_empty());
                if tries >= UNKNOWN_TOPIC_MAX_ATTEMPTS {
                    commit.offsets.retain(|p, _| !retriable.contains_key(p));
                    missing = retriable.into_values().next().or(missing);
                }
                if commit.offsets.is_empty() {
                    break;
                }
                ConsumerError::TimedOut
            }
            Err(ConsumerError::Commit(GroupError::Request(error))) if error.is_retriable() => {
                error.into()
            }
            Err(error) => return Err(error),
        };
        if !retry.backoff().await {
            return Err(failed);
        }
    }
    missing.map_or(Ok(()), |error| {
        Err(ConsumerError::Commit(GroupError::Broker(error)))
    })
}

/// Sends one request and removes the committed offsets from `commit`. The remaining offsets had
/// retriable errors.
async fn attempt<I: Io>(
    client: &Client<I>,
    coordinator: i32,
    commit: &mut Commit,
) -> Result<RetriableErrors, ConsumerError> {
    let Commit { committer, offsets } = commit;
    let results = commit::commit(client, coordinator, committer, offsets).await?;
    let mut retriable = RetriableErrors::new();
    for (partition, result) in results {
        match result {
            Ok(()) => {
                offsets.remove(&partition);
            }
            Err(error) if error.code.is_retriable() => {
                retriable.insert(partition, error);
            }
            Err(error)
                if matches!(
                    error.code,
                    ErrorCode::IllegalGeneration
                        | ErrorCode::StaleMemberEpoch
                        | ErrorCode::UnknownMemberId
                        | ErrorCode::RebalanceInProgress
                ) =>
            {
                return Err(ConsumerError::CommitFenced(error));
            }
            Err(error) => return Err(ConsumerError::Commit(GroupError::Broker(error))),
        }
    }
    Ok(retriable)
}
