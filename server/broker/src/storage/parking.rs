//! Reports a change of an idle partition to the fetch sessions that skip it: those of its followers
//! on a leader ([`ottla_core::partition::parking`]), and this broker's own on a follower.
//!
//! A report is made under the partition's lock. So a follower's request never repeats a fetch that
//! had ended before the request was built, which the leader would take as proof of its leadership.

use std::{
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ottla_core::{
    partition::{Input, Partition, ReplicaFetch, TopicPartition, parking::SessionEntry},
    time::Instant,
};
use ottla_io::{Io, lock};
use tokio::sync::Notify;

use super::{PartitionHandle, Storage, Uuid, outbox::DirtyPartitions};

/// What a follower's fetch session shares with its parked partitions.
#[derive(Debug)]
pub(crate) struct FollowerSession {
    /// The follower's node id and broker epoch.
    pub(crate) follower: (i32, i64),
    last_fetch: AtomicU64,
    is_closed: AtomicBool,
    /// The partitions that the session must serve again, with their topic ids.
    resumed: Mutex<Vec<(TopicPartition, Uuid)>>,
    pub(crate) wakeup: Notify,
}

impl FollowerSession {
    pub(crate) fn new(follower: (i32, i64), now: Instant) -> Self {
        Self {
            follower,
            last_fetch: AtomicU64::new(now.0),
            is_closed: AtomicBool::new(false),
            resumed: Mutex::default(),
            wakeup: Notify::new(),
        }
    }

    pub(crate) fn on_fetch(&self, now: Instant) {
        self.last_fetch.fetch_max(now.0, Ordering::Relaxed);
    }

    pub(crate) fn last_fetch(&self) -> Instant {
        Instant(self.last_fetch.load(Ordering::Relaxed))
    }

    pub(crate) fn take_resumed(&self) -> Vec<(TopicPartition, Uuid)> {
        mem::take(&mut *lock(&self.resumed))
    }
}

/// A parked entry of a follower's session.
pub(super) struct Parked {
    entry: SessionEntry,
    topic_id: Uuid,
    session: Arc<FollowerSession>,
}

/// The sessions that skip one partition.
#[derive(Default)]
pub(super) struct Watchers {
    parked: Vec<Parked>,
    /// The fetch that this follower's session repeats, and where its end is reported.
    repeated: Option<(ReplicaFetch, Arc<DirtyPartitions>)>,
}

impl Watchers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty() && self.repeated.is_none()
    }

    /// Reports what a step has changed. Returns the next input that the partition needs for that.
    pub(super) fn on_step(
        &mut self,
        name: &TopicPartition,
        partition: Option<&Partition>,
    ) -> Option<Input> {
        let pending = partition.and_then(Partition::pending_fetch);
        if let Some((_, ended)) = self.repeated.take_if(|it| Some(it.0) != pending) {
            ended.mark_dirty(name);
        }
        self.resume_one(name, |parked| {
            !partition.is_some_and(|it| it.stays_parked(&parked.entry))
        })
    }

    fn resume_one(
        &mut self,
        name: &TopicPartition,
        select: impl Fn(&Parked) -> bool,
    ) -> Option<Input> {
        let parked = self.parked.remove(self.parked.iter().position(select)?);
        lock(&parked.session.resumed).push((name.clone(), parked.topic_id));
        parked.session.wakeup.notify_one();
        Some(Input::FollowerResumed {
            replica: parked.entry.replica.id,
            last_fetch: parked.session.last_fetch(),
        })
    }
}

impl<I: Io> PartitionHandle<I> {
    /// Parks an entry of `session`. Returns false if the session must keep serving it.
    pub(crate) fn park(&self, entry: SessionEntry, session: &Arc<FollowerSession>) -> bool {
        let mut state = self.hosted.state();
        if session.is_closed.load(Ordering::SeqCst)
            || !state.partition().is_some_and(|it| it.may_park(&entry))
        {
            return false;
        }
        let replica = entry.replica.id;
        state.step(&self.hosted.io, Input::FollowerParked { replica });
        state.watchers.parked.reserve_exact(1);
        state.watchers.parked.push(Parked {
            entry,
            topic_id: self.topic_id(),
            session: Arc::clone(session),
        });
        state.free_buffers();
        true
    }

    /// Resumes the entry of `session`, or without one those of all sessions.
    pub(crate) fn resume(&self, session: Option<&Arc<FollowerSession>>) {
        let is_selected = |it: &Parked| session.is_none_or(|own| Arc::ptr_eq(own, &it.session));
        let mut state = self.hosted.state();
        while let Some(input) = state.watchers.resume_one(self.name(), is_selected) {
            state.step(&self.hosted.io, input);
            // The follower has a lag deadline again.
            self.hosted.wakeup.notify_one();
        }
    }

    /// Frees the buffers of a follower that has nothing to fetch.
    pub(crate) fn free_buffers(&self) {
        self.hosted.state().free_buffers();
    }

    /// The pending fetch, if it is for `leader`. The partition is added to `ended` when it is no
    /// longer pending.
    pub(crate) fn watch_fetch(
        &self,
        leader: i32,
        ended: &Arc<DirtyPartitions>,
    ) -> Option<ReplicaFetch> {
        let mut state = self.hosted.state();
        let fetch = state.partition()?.pending_fetch();
        let fetch = fetch.filter(|it| it.leader == leader)?;
        state.watchers.repeated = Some((fetch, Arc::clone(ended)));
        Some(fetch)
    }
}

impl<I: Io> Storage<I> {
    /// Resumes all entries of a session that has fallen silent. It parks no more.
    pub(crate) fn close_session(&self, session: &Arc<FollowerSession>) {
        session.is_closed.store(true, Ordering::SeqCst);
        for partition in self.iter() {
            partition.resume(Some(session));
        }
    }
}
