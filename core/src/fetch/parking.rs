//! The parked entries of a follower's session, which its requests skip.
//! [`crate::partition::parking`] has the rules.

use alloc::vec::Vec;

use super::{Context, Kind, PartitionRequest, Session, Sessions};

impl<K> Context<K> {
    /// The id of the session that the request continues.
    #[must_use]
    pub fn session_id(&self) -> Option<i32> {
        match self.kind {
            Kind::Incremental { id, .. } => Some(id),
            _ => None,
        }
    }

    /// The number of partitions that were parked when the request began.
    #[must_use]
    pub fn parked(&self) -> usize {
        self.parked
    }

    /// The parked partitions that the request has changed or removed.
    #[must_use]
    pub fn replaced(&self) -> &[K] {
        &self.replaced
    }
}

impl<K: Clone + Ord> Sessions<K> {
    /// Omits these partitions from later requests of the session, until they are resumed or
    /// changed. Does nothing if a later request has begun.
    pub fn park(&mut self, context: &Context<K>, keys: impl IntoIterator<Item = K>) {
        if let Kind::Incremental { id, next_epoch } = context.kind
            && let Some(session) = self.sessions.get_mut(&id)
            && session.epoch == next_epoch
        {
            for key in keys {
                let cached = session.partitions.get_mut(&key);
                if let Some(position) = cached.and_then(|it| it.position.take()) {
                    session.order.remove(&position);
                }
            }
        }
    }

    /// Appends those of `keys` that are parked to the request's partitions.
    pub fn resume(&mut self, context: &mut Context<K>, keys: impl IntoIterator<Item = K>) {
        let id = context.session_id();
        if let Some(session) = id.and_then(|id| self.sessions.get_mut(&id)) {
            let resumed = |key| session.resume(&key).map(|request| (key, request));
            context
                .partitions
                .extend(keys.into_iter().filter_map(resumed));
        }
    }

    /// Appends all parked partitions to the request's.
    pub fn resume_all(&mut self, context: &mut Context<K>) {
        let session = context.session_id().and_then(|id| self.sessions.get(&id));
        let keys = session.map(Session::parked_keys);
        self.resume(context, keys.unwrap_or_default());
    }
}

impl<K: Clone + Ord> Session<K> {
    pub(super) fn is_parked(&self, key: &K) -> bool {
        let cached = self.partitions.get(key);
        cached.is_some_and(|it| it.position.is_none())
    }

    pub(super) fn parked_keys(&self) -> Vec<K> {
        let parked = self.partitions.iter().filter(|it| it.1.position.is_none());
        parked.map(|(key, _)| key.clone()).collect()
    }

    /// Moves a partition to the end of the serving order, if it is parked.
    pub(super) fn resume(&mut self, key: &K) -> Option<PartitionRequest> {
        let cached = self.partitions.get_mut(key);
        let cached = cached.filter(|it| it.position.is_none())?;
        cached.position = Some(self.next_position);
        self.order.insert(self.next_position, key.clone());
        self.next_position += 1;
        Some(cached.params)
    }
}
