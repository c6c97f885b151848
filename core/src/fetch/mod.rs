//! Incremental fetch sessions (KIP-227), broker side. The client side is [`FetchSessionHandler`].
//! [`DelayedFetch`] decides when a waiting fetch completes.
//!
//! A fetcher lists all of its partitions once. Later requests list only the changed ones. Responses
//! include only partitions with records, an error, or a changed high watermark or log start offset.
//! Each request must carry the session's next epoch, so the broker detects a lost or repeated
//! request and the fetcher starts a new session.
//!
//! The cache is bounded (`max.incremental.fetch.session.cache.slots`). A fetcher gets no session if
//! the cache is full, or if it lists more partitions than one session may hold. Eviction follows
//! Kafka's rules (KIP-227, KAFKA-9401):
//! - any session may evict an idle session;
//! - a follower's session may evict any consumer's session;
//! - a larger session may evict a smaller one that is older than the minimum eviction time.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use crate::{
    limits::{FETCH_SESSION_PARTITIONS_MAX, FETCH_SESSIONS_PARTITIONS_MAX},
    marks,
    time::Instant,
};

mod completion;
mod handler;
mod invariants;
mod parking;
#[cfg(test)]
mod tests;

pub use completion::{
    Completion, CompletionReason, DelayedFetch, FetchLimits, FetchStart, PartitionStatus, Wakeup,
};
pub use handler::{FetchSessionHandler, SessionRequest};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::fetch::*;

/// The session id of a sessionless fetch.
pub const INVALID_SESSION_ID: i32 = 0;
/// The session epoch that requests a new session.
pub const INITIAL_EPOCH: i32 = 0;
/// The session epoch that closes the given session and creates no new one.
pub const FINAL_EPOCH: i32 = -1;

/// The fields of a Fetch request for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRequest {
    /// The first offset to return.
    pub fetch_offset: i64,
    /// Soft limit on the record bytes returned for this partition.
    pub max_bytes: i32,
    /// The leader epoch known to the fetcher, or -1.
    pub current_leader_epoch: i32,
    /// The leader epoch of the fetcher's last record, or -1.
    pub last_fetched_epoch: i32,
    /// The follower's log start offset, or -1.
    pub log_start_offset: i64,
    /// The follower's high watermark, or `i64::MAX` if the request has none.
    pub high_watermark: i64,
}

/// The parts of a partition's response that decide whether an incremental response includes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionResponseSummary {
    /// The size of the returned records.
    pub record_bytes: usize,
    /// The high watermark in the response.
    pub high_watermark: i64,
    /// The log start offset in the response.
    pub log_start: i64,
    /// Forces inclusion: set for an error, a diverging epoch or a preferred read replica.
    pub notable: bool,
    /// Whether the response has an error code.
    pub error: bool,
}

/// Why a request cannot continue its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// `FETCH_SESSION_ID_NOT_FOUND`.
    #[error("no fetch session {id}")]
    NotFound {
        /// The session id in the request.
        id: i32,
    },
    /// `INVALID_FETCH_SESSION_EPOCH`.
    #[error("fetch session epoch {got}, expected {expected}")]
    InvalidEpoch {
        /// The session's next epoch.
        expected: i32,
        /// The epoch in the request.
        got: i32,
    },
    /// `FETCH_SESSION_TOPIC_ID_ERROR`.
    #[error("inconsistent use of topic ids (fetch session: {session}, request: {request})")]
    TopicIds {
        /// Whether the session was created with topic ids.
        session: bool,
        /// Whether the request uses topic ids.
        request: bool,
    },
}

/// The session fields of a Fetch request. `K` identifies a partition.
#[derive(Clone, Debug)]
pub struct Request<K> {
    /// The session to continue or close, or [`INVALID_SESSION_ID`].
    pub session_id: i32,
    /// [`INITIAL_EPOCH`], [`FINAL_EPOCH`] or the session's next epoch.
    pub epoch: i32,
    /// Whether topics are identified by id (Fetch v13 and later).
    pub uses_topic_ids: bool,
    /// Whether a follower sent the request.
    pub privileged: bool,
    /// Partitions to add or update.
    pub partitions: Vec<(K, PartitionRequest)>,
    /// Partitions to remove from the session.
    pub forgotten: Vec<K>,
}

/// An accepted request, merged with its session (Kafka's `FetchContext`).
#[derive(Clone, Debug)]
pub struct Context<K> {
    /// All partitions to read, in serving order. Parked ones are left out.
    pub partitions: Vec<(K, PartitionRequest)>,
    kind: Kind,
    parked: usize,
    replaced: Vec<K>,
}

impl<K> Context<K> {
    fn new(partitions: Vec<(K, PartitionRequest)>, kind: Kind) -> Self {
        Self {
            partitions,
            kind,
            parked: 0,
            replaced: Vec::new(),
        }
    }

    /// Whether the request continues a session. If so, the response omits unchanged partitions.
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        matches!(self.kind, Kind::Incremental { .. })
    }

    /// Whether [`Sessions::finish`] may create a session. Only then does it use its random number.
    #[doc(hidden)]
    #[must_use]
    pub fn may_create_session(&self) -> bool {
        matches!(self.kind, Kind::Full { .. })
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Sessionless,
    Full {
        uses_topic_ids: bool,
        privileged: bool,
    },
    Incremental {
        id: i32,
        next_epoch: i32,
    },
}

/// The session id and the partitions to put in the Fetch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionResponse {
    /// The session that the fetcher may continue, or [`INVALID_SESSION_ID`].
    pub session_id: i32,
    /// Whether the response includes each partition of the context, in the same order.
    pub sent: Vec<bool>,
}

/// A broker's fetch session cache.
#[derive(Debug)]
pub struct Sessions<K> {
    slots_max: usize,
    idle_min: Duration,
    sessions: BTreeMap<i32, Session<K>>,
    last_used: BTreeSet<(Instant, i32)>,
    evictable_by_all: BTreeSet<EvictionKey>,
    evictable_by_privileged: BTreeSet<EvictionKey>,
    evictions: u64,
}

/// `(privileged, partition count, id)`. The lowest is evicted first: consumers before followers,
/// then small sessions before large ones.
type EvictionKey = (bool, usize, i32);

#[derive(Debug)]
struct Session<K> {
    epoch: i32,
    uses_topic_ids: bool,
    privileged: bool,
    created_at: Instant,
    last_used_at: Instant,
    /// The key under which the eviction sets hold this session.
    eviction_key: EvictionKey,
    partitions: BTreeMap<K, CachedPartition>,
    /// The serving order. A partition that returned records moves to the end.
    order: BTreeMap<u64, K>,
    next_position: u64,
}

#[derive(Clone, Copy, Debug)]
struct CachedPartition {
    /// Its key in the serving order, unless it is parked.
    position: Option<u64>,
    params: PartitionRequest,
    high_watermark: i64,
    log_start: i64,
}

impl<K: Clone + Ord> Sessions<K> {
    /// Creates a cache with `slots_max` slots. Any new session may evict one that has been idle for
    /// longer than `idle_min`.
    #[must_use]
    pub fn new(slots_max: usize, idle_min: Duration) -> Self {
        Self {
            slots_max,
            idle_min,
            sessions: BTreeMap::new(),
            last_used: BTreeSet::new(),
            evictable_by_all: BTreeSet::new(),
            evictable_by_privileged: BTreeSet::new(),
            evictions: 0,
        }
    }

    /// The number of cached sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether no session is cached.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The total number of partitions in all sessions.
    #[must_use]
    pub fn partitions(&self) -> usize {
        self.sessions.values().map(|s| s.partitions.len()).sum()
    }

    /// The number of evictions since the cache was created.
    #[must_use]
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Validates a request against its session, updates the session, and returns the partitions to
    /// read.
    pub fn begin(&mut self, now: Instant, request: Request<K>) -> Result<Context<K>, SessionError> {
        let id = request.session_id;
        let context = self.apply_request(now, request);
        if cfg!(debug_assertions) {
            self.assert_invariants(id);
        }
        context
    }

    fn apply_request(
        &mut self,
        now: Instant,
        request: Request<K>,
    ) -> Result<Context<K>, SessionError> {
        if matches!(request.epoch, INITIAL_EPOCH | FINAL_EPOCH) {
            self.remove(request.session_id);
            let kind = if request.epoch == FINAL_EPOCH {
                Kind::Sessionless
            } else {
                Kind::Full {
                    uses_topic_ids: request.uses_topic_ids,
                    privileged: request.privileged,
                }
            };
            return Ok(Context::new(request.partitions, kind));
        }
        let id = request.session_id;
        let session = self.sessions.get_mut(&id).ok_or_else(|| {
            marks::FETCH_SESSION_UNKNOWN.reach();
            SessionError::NotFound { id }
        })?;
        if session.epoch != request.epoch {
            return Err(SessionError::InvalidEpoch {
                expected: session.epoch,
                got: request.epoch,
            });
        }
        if session.uses_topic_ids != request.uses_topic_ids {
            return Err(SessionError::TopicIds {
                session: session.uses_topic_ids,
                request: request.uses_topic_ids,
            });
        }
        let named = request.partitions.iter().map(|it| &it.0);
        let replaced = named.chain(&request.forgotten);
        let replaced = Vec::from_iter(replaced.filter(|it| session.is_parked(it)).cloned());
        for (key, params) in &request.partitions {
            session.upsert(key, *params);
        }
        for key in &request.forgotten {
            session.forget(key);
        }
        if session.partitions.is_empty() {
            self.remove(id);
            return Ok(Context::new(request.partitions, Kind::Sessionless));
        }
        let is_too_large = session.partitions.len() > partitions_max(session.privileged);
        let grew = !request.partitions.is_empty();
        if is_too_large || grew && self.partitions() > FETCH_SESSIONS_PARTITIONS_MAX {
            return Ok(self.close_oversized(id));
        }
        let session = self
            .sessions
            .get_mut(&id)
            .ok_or(SessionError::NotFound { id })?;
        marks::FETCH_SESSION_RESUMED.reach();
        session.epoch = next_epoch(session.epoch);
        let next_epoch = session.epoch;
        let partitions = session.requests();
        let parked = session.partitions.len() - partitions.len();
        self.touch(id, now);
        Ok(Context {
            partitions,
            kind: Kind::Incremental { id, next_epoch },
            parked,
            replaced,
        })
    }

    /// Decides which partitions the response includes, and caches their offsets. `summaries` has
    /// one entry per partition of `context`, in the same order. `random` supplies the id of a new
    /// session.
    pub fn finish(
        &mut self,
        now: Instant,
        context: &Context<K>,
        summaries: &[PartitionResponseSummary],
        random: u32,
    ) -> Result<SessionResponse, SessionError> {
        let response = self.apply_response(now, context, summaries, random);
        if cfg!(debug_assertions) {
            let id = response
                .as_ref()
                .map_or(INVALID_SESSION_ID, |response| response.session_id);
            self.assert_invariants(id);
        }
        response
    }

    fn apply_response(
        &mut self,
        now: Instant,
        context: &Context<K>,
        summaries: &[PartitionResponseSummary],
        random: u32,
    ) -> Result<SessionResponse, SessionError> {
        let all = || alloc::vec![true; summaries.len()];
        match context.kind {
            Kind::Sessionless => Ok(SessionResponse {
                session_id: INVALID_SESSION_ID,
                sent: all(),
            }),
            Kind::Full {
                uses_topic_ids,
                privileged,
            } => {
                let session_id = if context.partitions.is_empty() {
                    INVALID_SESSION_ID
                } else {
                    self.create(now, context, summaries, random, uses_topic_ids, privileged)
                };
                Ok(SessionResponse {
                    session_id,
                    sent: all(),
                })
            }
            Kind::Incremental { id, next_epoch } => {
                let Some(session) = self.sessions.get_mut(&id) else {
                    // The session was evicted during the fetch. The next request will get an error.
                    return Ok(SessionResponse {
                        session_id: id,
                        sent: all(),
                    });
                };
                if session.epoch != next_epoch {
                    return Err(SessionError::InvalidEpoch {
                        expected: session.epoch,
                        got: next_epoch,
                    });
                }
                let sent = context
                    .partitions
                    .iter()
                    .zip(summaries)
                    .map(|((key, _), summary)| session.update_and_should_send(key, summary))
                    .collect();
                Ok(SessionResponse {
                    session_id: id,
                    sent,
                })
            }
        }
    }

    fn create(
        &mut self,
        now: Instant,
        context: &Context<K>,
        summaries: &[PartitionResponseSummary],
        random: u32,
        uses_topic_ids: bool,
        privileged: bool,
    ) -> i32 {
        let size = context.partitions.len();
        if size > partitions_max(privileged) {
            return INVALID_SESSION_ID;
        }
        while self.sessions.len() >= self.slots_max
            || self.partitions() + size > FETCH_SESSIONS_PARTITIONS_MAX
        {
            if !self.evict(now, (privileged, size, 0)) {
                return INVALID_SESSION_ID;
            }
        }
        let mut id = (random & 0x7fff_ffff).max(1).cast_signed();
        while self.sessions.contains_key(&id) {
            id = id.checked_add(1).unwrap_or(1);
        }
        let mut session = Session {
            epoch: next_epoch(INITIAL_EPOCH),
            uses_topic_ids,
            privileged,
            created_at: now,
            last_used_at: now,
            eviction_key: (privileged, size, id),
            partitions: BTreeMap::new(),
            order: BTreeMap::new(),
            next_position: 0,
        };
        for ((key, params), summary) in context.partitions.iter().zip(summaries) {
            session.upsert(key, *params);
            session.cache_offsets(key, summary);
        }
        self.sessions.insert(id, session);
        self.touch(id, now);
        id
    }

    /// Closes a session that has grown too large. The fetcher gets one full response without a
    /// session id.
    fn close_oversized(&mut self, id: i32) -> Context<K> {
        let partitions = self.sessions.get_mut(&id).map(|session| {
            for key in session.parked_keys() {
                session.resume(&key);
            }
            session.requests()
        });
        self.remove(id);
        Context::new(partitions.unwrap_or_default(), Kind::Sessionless)
    }

    fn remove(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.last_used.remove(&(session.last_used_at, id));
            self.evictable_by_all.remove(&session.eviction_key);
            self.evictable_by_privileged.remove(&session.eviction_key);
        }
    }

    fn touch(&mut self, id: i32, now: Instant) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        self.last_used.remove(&(session.last_used_at, id));
        session.last_used_at = now;
        self.last_used.insert((now, id));
        self.evictable_by_all.remove(&session.eviction_key);
        self.evictable_by_privileged.remove(&session.eviction_key);
        session.eviction_key = (session.privileged, session.partitions.len(), id);
        let past_min_age = now.since(session.created_at) > self.idle_min;
        if !session.privileged || past_min_age {
            self.evictable_by_privileged.insert(session.eviction_key);
        }
        if past_min_age {
            self.evictable_by_all.insert(session.eviction_key);
        }
    }

    /// Evicts one session in favour of a new one with the key `candidate`. Returns false if the
    /// eviction rules allow none.
    fn evict(&mut self, now: Instant, candidate: EvictionKey) -> bool {
        let idle = self
            .last_used
            .first()
            .filter(|(at, _)| now.since(*at) > self.idle_min);
        let evictable = if candidate.0 {
            &self.evictable_by_privileged
        } else {
            &self.evictable_by_all
        };
        let victim = idle.map(|&(_, id)| id).or_else(|| {
            evictable
                .first()
                .filter(|eviction_key| candidate >= **eviction_key)
                .map(|eviction_key| eviction_key.2)
        });
        match victim {
            Some(_) => marks::FETCH_SESSION_EVICTED.reach(),
            None => marks::FETCH_SESSION_REFUSED.reach(),
        }
        if let Some(id) = victim {
            self.remove(id);
            self.evictions += 1;
        }
        victim.is_some()
    }
}

impl<K: Clone + Ord> Session<K> {
    /// The partitions that are not parked, in serving order.
    fn requests(&self) -> Vec<(K, PartitionRequest)> {
        self.order
            .values()
            .filter_map(|key| Some((key.clone(), self.partitions.get(key)?.params)))
            .collect()
    }

    fn upsert(&mut self, key: &K, params: PartitionRequest) {
        self.resume(key);
        if let Some(cached) = self.partitions.get_mut(key) {
            cached.params = params;
            return;
        }
        let position = self.next_position;
        self.next_position += 1;
        self.order.insert(position, key.clone());
        let cached = CachedPartition {
            position: Some(position),
            params,
            high_watermark: -1,
            log_start: -1,
        };
        self.partitions.insert(key.clone(), cached);
    }

    fn forget(&mut self, key: &K) {
        if let Some(position) = self.partitions.remove(key).and_then(|it| it.position) {
            self.order.remove(&position);
        }
    }

    fn cache_offsets(&mut self, key: &K, summary: &PartitionResponseSummary) {
        if let Some(cached) = self.partitions.get_mut(key) {
            // After an error, -1 forces the partition into the next response, even if its offsets
            // are unchanged.
            cached.high_watermark = if summary.error {
                -1
            } else {
                summary.high_watermark
            };
            cached.log_start = summary.log_start;
        }
    }

    /// Caches the partition's offsets and returns whether the response must include it.
    ///
    /// A follower is sent the log start offset until its own has caught up. It may have lost the
    /// first update by truncating at that moment, and it cannot join the ISR without it.
    fn update_and_should_send(&mut self, key: &K, summary: &PartitionResponseSummary) -> bool {
        let Some(cached) = self.partitions.get(key) else {
            return true;
        };
        let must_send = summary.record_bytes > 0
            || summary.notable
            || summary.error
            || cached.high_watermark != summary.high_watermark
            || cached.log_start != summary.log_start
            || self.privileged && cached.params.log_start_offset < summary.log_start;
        self.cache_offsets(key, summary);
        if summary.record_bytes > 0 {
            self.move_to_end(key);
        }
        must_send
    }

    fn move_to_end(&mut self, key: &K) {
        let Some(cached) = self.partitions.get_mut(key) else {
            return;
        };
        let position = self.next_position;
        self.next_position += 1;
        if let Some(key) = cached.position.and_then(|it| self.order.remove(&it)) {
            self.order.insert(position, key);
            cached.position = Some(position);
        }
    }
}

/// A follower's session is bounded only by the cache: without one, each of its requests would list
/// every partition.
fn partitions_max(privileged: bool) -> usize {
    match privileged {
        true => FETCH_SESSIONS_PARTITIONS_MAX,
        false => FETCH_SESSION_PARTITIONS_MAX,
    }
}

/// Wraps from `i32::MAX` to 1, because 0 and -1 are reserved.
fn next_epoch(epoch: i32) -> i32 {
    match epoch {
        FINAL_EPOCH => FINAL_EPOCH,
        i32::MAX => 1,
        epoch => epoch + 1,
    }
}
