//! One member of a classic group.

use alloc::{collections::BTreeSet, format, vec::Vec};

use bytes::Bytes;
use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use super::{Ticket, request::Protocol, shard::millis, timer::Timers};
use crate::{
    limits::GROUP_MEMBER_ID_PREFIX_MAX,
    time::{Instant, Now, Timestamp},
};

/// A group member and its waiting requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) id: Str,
    pub(super) group_instance_id: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
    #[serde(with = "crate::group::redact::assignment")]
    pub(super) assignment: Bytes,
    /// A JoinGroup that completes when the join phase ends.
    pub(super) awaiting_join: Option<Ticket>,
    /// A SyncGroup that completes when the leader's assignment is durable.
    pub(super) awaiting_sync: Option<Ticket>,
    /// The member has not received a generation yet, so it cannot send heartbeats.
    pub(super) is_new: bool,
    /// The coordinator has stalled or moved since the member joined, so the client may have reset
    /// its member id.
    pub(super) may_lack_id: bool,
    /// The accept time of the connection on which the member first joined. `None` if loaded from
    /// the log.
    pub(super) connected: Option<Instant>,
}

/// Generates a member id from a prefix, the current time and a random part.
pub(super) fn new_id(prefix: &str, uuid: Uuid, now: Timestamp) -> Str {
    let mut end = prefix.len().min(GROUP_MEMBER_ID_PREFIX_MAX);
    while !prefix.is_char_boundary(end) {
        end -= 1;
    }
    // The layout is a version 7 UUID (RFC 9562).
    let random = uuid.as_u128() & ((1 << 76) - 1);
    let n = u128::from(now.0.cast_unsigned()) << 80 | 7 << 76 | random;
    let part = |shift: u32, bits: u32| (n >> shift) & ((1 << bits) - 1);
    Str::from(format!(
        "{}-{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
        &prefix[..end],
        part(96, 32),
        part(80, 16),
        part(64, 16),
        part(48, 16),
        part(0, 48),
    ))
}

/// Whether `id` was generated after `than`. False for ids from Apache Kafka, which have no
/// timestamp.
pub(super) fn is_newer(id: &str, than: &str) -> bool {
    fn timestamp(id: &str) -> Option<&str> {
        let uuid = id.get(id.len().checked_sub(36)?..)?;
        // The id comes from a client, so it may be any string.
        uuid.get(..13).filter(|_| uuid.as_bytes()[14] == b'7')
    }
    let both = timestamp(id).zip(timestamp(than));
    both.is_some_and(|(id, than)| id > than)
}

impl Member {
    /// Restarts the session timeout.
    pub(super) fn renew_session(&self, now: Now, group: &Str, timers: &mut Timers) {
        timers.set_session(now, group, &self.id, millis(self.session_timeout_ms));
    }

    pub(super) fn is_static(&self) -> bool {
        self.group_instance_id.is_some()
    }

    /// A member with a waiting request needs no heartbeat. New members are excluded, or a client
    /// that disconnected during its first join would never expire.
    pub(super) fn has_satisfied_heartbeat(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    /// Whether a JoinGroup has the same protocols and metadata as before.
    pub(super) fn matches(&self, protocols: &[Protocol]) -> bool {
        self.protocols == protocols
    }

    /// The member's metadata for a protocol. Empty if the member does not support it.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|p| p.name == *protocol)
            .map(|p| p.metadata.clone())
            .unwrap_or_default()
    }

    /// The member's preferred protocol among the candidates.
    pub(super) fn vote(&self, is_candidate: impl Fn(&str) -> bool) -> Option<&Str> {
        self.protocols
            .iter()
            .map(|p| &p.name)
            .find(|name| is_candidate(name))
    }
}

/// Copies protocols out of the request buffer, keeping the first of each name.
pub(super) fn detached(protocols: &[Protocol]) -> Vec<Protocol> {
    let mut seen: BTreeSet<&Str> = BTreeSet::new();
    protocols
        .iter()
        .filter(|protocol| seen.insert(&protocol.name))
        .map(|protocol| Protocol {
            name: protocol.name.detach(),
            metadata: Bytes::copy_from_slice(&protocol.metadata),
        })
        .collect()
}
