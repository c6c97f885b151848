//! Parks the idle partitions of a follower's fetch session, and resumes them
//! ([`ottla_core::partition::parking`]).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use ottla_core::{
    config::Value, fetch::PartitionResponseSummary, marks, partition::parking::silence_max,
};
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use super::{Fetch, TOPIC_IDS, follower::Replica, read::PartitionFetch};
use crate::{
    broker::{Broker, FetchSessionKey},
    storage::FollowerSession,
};

/// Records a request that continues a session, and adds the partitions that have changed since the
/// last one. Returns `None` for any other request.
pub(super) fn begin<I: Io>(
    fetch: &mut Fetch<'_, I>,
    replica: Replica,
) -> Option<Arc<FollowerSession>> {
    let (broker, id) = (fetch.broker, fetch.session.session_id()?);
    let follower = (replica.id, replica.broker_epoch);
    let now = broker.io.now().monotonic;
    let known = broker.fetch_sessions.followers().get(&id).cloned();
    let Some(session) = known.filter(|it| it.follower == follower) else {
        let session = Arc::new(FollowerSession::new(follower, now));
        let sessions = &broker.fetch_sessions;
        sessions.followers().insert(id, Arc::clone(&session));
        sessions.lock().resume_all(&mut fetch.session);
        let watch = close_when_silent(Arc::downgrade(broker), id, Arc::clone(&session));
        broker.io.spawn_detached("fetch-session", Box::pin(watch));
        return Some(session);
    };
    for key in fetch.session.replaced() {
        if let Ok(partition) = fetch.find(key, None) {
            partition.resume(Some(&session));
        }
    }
    session.on_fetch(now);
    resume(fetch, &session);
    Some(session)
}

/// Appends the partitions that have changed to those of the request.
pub(super) fn resume<I: Io>(fetch: &mut Fetch<'_, I>, session: &FollowerSession) {
    let resumed = session.take_resumed();
    if resumed.is_empty() {
        return;
    }
    let by_id = fetch.context.api_version >= TOPIC_IDS;
    let keys = resumed.into_iter().map(|(name, id)| FetchSessionKey {
        topic: match by_id {
            true => Str::new(),
            false => Str::from(&*name.topic),
        },
        topic_id: if by_id { id } else { Uuid::ZERO },
        partition: name.partition,
    });
    let mut sessions = fetch.broker.fetch_sessions.lock();
    sessions.resume(&mut fetch.session, keys);
}

/// Parks the partitions that the response omits, as far as they allow it. `omitted` has their
/// positions in the request, and their results.
pub(super) fn park<I: Io>(
    fetch: &Fetch<'_, I>,
    session: &Arc<FollowerSession>,
    fetches: &[PartitionFetch<I>],
    omitted: Vec<(usize, PartitionResponseSummary)>,
) {
    let parked = omitted.into_iter().filter_map(|(at, summary)| {
        let (partition, entry) = fetches[at].session_entry(&summary)?;
        let key = &fetch.session.partitions[at].0;
        partition.park(entry, session).then(|| key.clone())
    });
    // No partition is locked while the sessions are.
    let parked = Vec::from_iter(parked);
    if !parked.is_empty() {
        let mut sessions = fetch.broker.fetch_sessions.lock();
        sessions.park(&fetch.session, parked);
    }
}

/// The one timer of a session, which stands in for the lag deadlines of its parked partitions.
async fn close_when_silent<I: Io>(broker: Weak<Broker<I>>, id: i32, session: Arc<FollowerSession>) {
    let Some((io, lag_max)) = broker.upgrade().map(|it| (it.io.clone(), lag_max(&it))) else {
        return;
    };
    let deadline = || session.last_fetch().after(silence_max(lag_max));
    while io.now().monotonic < deadline() {
        io.sleep_until(deadline()).await;
    }
    let Some(broker) = broker.upgrade() else {
        return;
    };
    marks::FOLLOWER_SESSION_SILENT.reach();
    {
        let mut followers = broker.fetch_sessions.followers();
        if followers
            .get(&id)
            .is_some_and(|it| Arc::ptr_eq(it, &session))
        {
            followers.remove(&id);
        }
    }
    broker.storage.close_session(&session);
}

fn lag_max<I: Io>(broker: &Broker<I>) -> Duration {
    let configured = broker
        .metadata
        .cache
        .broker_value("replica.lag.time.max.ms");
    match configured {
        Some(Value::Integer(millis)) => Duration::from_millis(millis.max(0).unsigned_abs()),
        _ => Duration::ZERO,
    }
}
