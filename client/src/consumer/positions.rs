//! Initializes positions from committed offsets, or else by `auto.offset.reset`.
//!
//! Each lookup makes one attempt, and resolved partitions become fetchable immediately. The rest
//! are retried after a metadata refresh, together with any other partitions that lack a position.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::time::Instant;
use ottla_io::Io;

use super::{
    Inner, config::AutoOffsetReset, fetcher::refresh, record::ConsumerError, state::PartitionState,
};
use crate::{
    client::Client,
    commit,
    offsets::{PartitionError, PerPartition},
    sync::lock,
    types::{OffsetAndTimestamp, OffsetSpec, TopicPartition},
};

/// Partitions without a position, each with its state version and requested reset.
type Unresolved = BTreeMap<TopicPartition, (u64, Option<OffsetSpec>)>;

impl OffsetSpec {
    pub(super) fn for_reset(reset: AutoOffsetReset) -> Option<Self> {
        match reset {
            AutoOffsetReset::Earliest => Some(Self::Earliest),
            AutoOffsetReset::Latest => Some(Self::Latest),
            AutoOffsetReset::None => None,
        }
    }
}

/// Starts a lookup for partitions that have no position and no lookup in flight.
pub(super) fn start<I: Io>(client: &Client<I>, inner: &Arc<Inner>) {
    let now = client.io.now().monotonic;
    let mut unresolved = Unresolved::new();
    let mut failures = 0;
    for (partition, p) in &mut lock(&inner.state).partitions {
        if p.position.is_none() && !p.needs_seek && p.lookup.running != Some(p.version) {
            p.lookup.running = Some(p.version);
            p.lookup.since.get_or_insert(now);
            failures = failures.max(p.lookup.failures);
            unresolved.insert(partition.clone(), (p.version, p.reset));
        }
    }
    if !unresolved.is_empty() {
        let task = lookup(client.clone(), Arc::clone(inner), unresolved, failures);
        client
            .io
            .spawn_detached("consumer-positions", Box::pin(task));
    }
}

async fn lookup<I: Io>(
    client: Client<I>,
    inner: Arc<Inner>,
    unresolved: Unresolved,
    failures: u32,
) {
    tokio::select! {
        biased;
        () = find(&client, &inner, &unresolved) => {}
        () = inner.closed.wait() => return,
    }
    let mut is_done = true;
    for partition in unresolved.keys() {
        update_if_current(&inner, &unresolved, partition, |p| {
            is_done &= p.needs_seek;
            p.lookup.failures = p.lookup.failures.saturating_add(1);
            None
        });
    }
    if !is_done {
        client.io.sleep(client.retry_delay(failures)).await;
        // A failed refresh is ignored: the next lookup reports the error.
        let _ = refresh(&client, &inner, client.metadata().version).await;
    }
    for partition in unresolved.keys() {
        update_if_current(&inner, &unresolved, partition, |p| {
            p.lookup.running = None;
            None
        });
    }
    inner.poll_wake.notify_one();
}

async fn find<I: Io>(client: &Client<I>, inner: &Inner, unresolved: &Unresolved) {
    let mut specs: BTreeMap<TopicPartition, OffsetSpec> = BTreeMap::new();
    let fresh: Vec<TopicPartition> = unresolved
        .iter()
        .filter(|(_, (_, reset))| reset.is_none())
        .map(|(p, _)| p.clone())
        .collect();
    for (partition, (_, reset)) in unresolved {
        specs.extend(reset.map(|spec| (partition.clone(), spec)));
    }
    let mut committed = BTreeMap::new();
    if let Some(group) = inner.config.group_id.as_ref().filter(|_| !fresh.is_empty()) {
        match commit::fetch_committed(client, group, Some(&fresh), true).await {
            Ok(found) => committed = found,
            Err(error) => {
                // Never reset an offset without knowing whether one is committed.
                let group = group.clone();
                let error = ConsumerError::Group { group, error };
                lock(&inner.state).errors.push(error);
                return;
            }
        }
    }
    let reset = OffsetSpec::for_reset(inner.config.auto_offset_reset);
    for partition in fresh {
        match (committed.get(&partition), reset) {
            (Some(committed), _) => update_if_current(inner, unresolved, &partition, |p| {
                p.start_at(committed.offset, committed.leader_epoch.unwrap_or(-1));
                None
            }),
            (None, Some(spec)) => {
                specs.insert(partition, spec);
            }
            (None, None) => update_if_current(inner, unresolved, &partition, |p| {
                p.needs_seek = true;
                Some(ConsumerError::NoOffset(partition.clone()))
            }),
        }
    }
    inner.poll_wake.notify_one();
    if !specs.is_empty() {
        reset_offsets(client, inner, unresolved, &specs).await;
    }
}

/// Sends ListOffsets, and sets each position as soon as its leader responds.
async fn reset_offsets<I: Io>(
    client: &Client<I>,
    inner: &Inner,
    unresolved: &Unresolved,
    specs: &BTreeMap<TopicPartition, OffsetSpec>,
) {
    let isolation = inner.config.isolation_level;
    let timeout = client.config().api_timeout;
    let deadline = client.io.now().monotonic.after(timeout);
    // A timestamp lookup may match no record, and then the position is the log end. Fetch the end
    // offset first, so that records produced during the lookup are not skipped.
    let by_time = specs
        .iter()
        .filter(|(_, spec)| matches!(spec, OffsetSpec::MaxTimestamp | OffsetSpec::AtTimestamp(_)));
    let by_time: BTreeMap<_, _> = by_time
        .map(|(partition, _)| (partition.clone(), OffsetSpec::Latest))
        .collect();
    let mut ends = PerPartition::new();
    if !by_time.is_empty() {
        client
            .list_offsets_once(&by_time, isolation, deadline, |round| ends.extend(round))
            .await;
    }
    let on_results = |results: PerPartition<OffsetAndTimestamp>| {
        let now = client.io.now().monotonic;
        for (partition, result) in results {
            let result = match (result, ends.get(&partition)) {
                (Ok(found), Some(end)) if found.offset < 0 => end.clone(),
                (result, _) => result,
            };
            update_if_current(inner, unresolved, &partition, |p| match result {
                Ok(found) => {
                    p.found(found.offset.max(0));
                    None
                }
                Err(error) => on_lookup_error(p, &partition, error, now, timeout),
            });
        }
        inner.poll_wake.notify_one();
    };
    client
        .list_offsets_once(specs, isolation, deadline, on_results)
        .await;
}

/// Returns the error to report. A retriable error is reported only after it has lasted `timeout`.
fn on_lookup_error(
    p: &mut PartitionState,
    partition: &TopicPartition,
    error: PartitionError,
    now: Instant,
    timeout: Duration,
) -> Option<ConsumerError> {
    let since = *p.lookup.since.get_or_insert(now);
    if error.is_retriable() && now.since(since) < timeout {
        return None;
    }
    p.lookup.since = Some(now);
    let partition = partition.clone();
    Some(ConsumerError::Partition { partition, error })
}

/// Applies `f` to a partition unless a seek or a rebalance has superseded the lookup. An error
/// returned by `f` is queued for the next poll.
fn update_if_current(
    inner: &Inner,
    unresolved: &Unresolved,
    partition: &TopicPartition,
    f: impl FnOnce(&mut PartitionState) -> Option<ConsumerError>,
) {
    let mut state = lock(&inner.state);
    let version = unresolved.get(partition).map(|(version, _)| *version);
    let current = state.partitions.get_mut(partition);
    let current = current.filter(|p| Some(p.version) == version && p.lookup.running == version);
    if let Some(error) = current.and_then(f) {
        state.fail(partition, error);
    }
}
