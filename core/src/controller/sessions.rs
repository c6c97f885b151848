//! What the active controller knows of each broker from its registration and heartbeats.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::messages::BrokerRegistrationRequest;
use serde::{Deserialize, Serialize};

use super::{ClusterView, identity};
use crate::{
    limits::{BROKER_RECONNECT_GRACE, FENCING_RETRY_DELAY},
    time::{Instant, Now},
};

/// The controller's in-memory state for one broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Session {
    /// When the session expires.
    expires_at: Instant,
    /// The metadata offset in the broker's last heartbeat.
    metadata_offset: i64,
    /// The metadata log end offset that a fenced broker must reach before it is unfenced, so that
    /// it knows which leaderships it has lost.
    catch_up_offset: i64,
    /// Whether there has been no heartbeat since the connection closed, or since this controller
    /// became active.
    is_disconnected: bool,
    /// How many milliseconds the broker's clock is ahead of this controller's, if reported.
    clock_skew_ms: Option<i64>,
    /// During controlled shutdown, the offset of the last record that moved its leaderships. It may
    /// stop once the other brokers have reached this offset.
    shutdown_offset: Option<i64>,
}

/// The sessions of all brokers, by id.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    all: BTreeMap<i32, Session>,
    /// The log end offset at activation. A broker fenced earlier has seen its fencing once it
    /// reaches this offset.
    activation_offset: i64,
    /// The brokers that were fenced or have shut down since their last heartbeat. A recording has
    /// them in the snapshot's trailer.
    #[serde(skip)]
    given_up: BTreeSet<i32>,
}

impl Sessions {
    /// Starts a session for every unfenced broker, since a newly active controller has received no
    /// heartbeats. This includes the local node, which may have been a broker before, unless it is
    /// the only node.
    pub(super) fn open(cluster: ClusterView<'_>, now: Now, activation_offset: i64) -> Self {
        let due = now.monotonic.after(cluster.session_timeout());
        let others = cluster.image.alive_brokers().map(|broker| broker.id);
        let others =
            others.filter(|id| *id != cluster.settings.node_id || !cluster.settings.is_alone);
        let session = Session {
            expires_at: due,
            catch_up_offset: activation_offset,
            metadata_offset: -1,
            is_disconnected: true,
            clock_skew_ms: None,
            shutdown_offset: None,
        };
        Self {
            all: others.map(|id| (id, session)).collect(),
            activation_offset,
            given_up: BTreeSet::new(),
        }
    }

    /// The earliest session expiry of any unfenced broker.
    pub(super) fn due(&self, cluster: ClusterView<'_>) -> Option<Instant> {
        let live = self.all.iter().filter(|(id, _)| cluster.is_unfenced(**id));
        live.map(|(_, session)| session.expires_at).min()
    }

    /// Handles a closed broker connection. The broker may keep serving clients until its session
    /// expires, so it must not be replaced earlier.
    ///
    /// `is_gone` means that its address now refuses connections. If it has also sent no heartbeat
    /// since the disconnect, its process has exited, and the session is cut to a short grace
    /// period.
    pub(super) fn on_disconnected(&mut self, now: Now, broker_id: i32, is_gone: bool) {
        let Some(session) = self.all.get_mut(&broker_id) else {
            return;
        };
        if !is_gone {
            session.is_disconnected = true;
        } else if session.is_disconnected {
            session.expires_at = session
                .expires_at
                .min(now.monotonic.after(BROKER_RECONNECT_GRACE));
        }
    }

    /// When the broker's session with this controller expires or has expired.
    pub(super) fn end(&self, id: i32) -> Option<Instant> {
        self.all.get(&id).map(|session| session.expires_at)
    }

    /// Whether another process with the id of `request` may be running; see [`identity`].
    pub(super) fn is_duplicate(
        &self,
        cluster: ClusterView<'_>,
        now: Now,
        request: &BrokerRegistrationRequest,
    ) -> bool {
        let id = request.broker_id;
        let (Some(registered), Some(session)) = (cluster.image.broker(id), self.all.get(&id))
        else {
            return false;
        };
        let has_ended =
            session.expires_at <= now.monotonic || registered.fenced && self.given_up.contains(&id);
        let is_replaced = (!self.is_connected(id) || !registered.is_active())
            && identity::is_successor(cluster.settings.node_id, registered, request);
        let silence = cluster
            .session_timeout()
            .saturating_sub(session.expires_at.since(now.monotonic));
        let ahead = super::clocks::ahead(&request.unknown_tagged_fields, now.wall);
        !has_ended && (!is_replaced || identity::is_delayed(ahead, session.clock_skew_ms, silence))
    }

    /// The reported clock skews of the unfenced brokers, except `except` and the local node.
    pub(super) fn other_clock_skews(
        &self,
        cluster: ClusterView<'_>,
        except: i32,
    ) -> impl Iterator<Item = i64> {
        let sessions = self.all.iter();
        let others = sessions.filter(move |(id, _)| {
            **id != except && **id != cluster.settings.node_id && cluster.is_unfenced(**id)
        });
        others.filter_map(|(_, session)| session.clock_skew_ms)
    }

    /// The lowest metadata offset of the other active brokers.
    fn lowest_metadata_offset(&self, cluster: ClusterView<'_>, except: i32) -> i64 {
        let sessions = self.all.iter().filter(|(id, _)| {
            **id != except
                && cluster
                    .image
                    .broker(**id)
                    .is_some_and(|broker| broker.is_active())
        });
        sessions
            .map(|(_, session)| session.metadata_offset)
            .min()
            .unwrap_or(i64::MAX)
    }

    fn renew(&mut self, id: i32, due: Instant, metadata_offset: i64) -> &mut Session {
        let catch_up_offset = self.activation_offset;
        self.given_up.remove(&id);
        let session = self.all.entry(id).or_insert(Session {
            expires_at: due,
            catch_up_offset,
            metadata_offset,
            is_disconnected: false,
            clock_skew_ms: None,
            shutdown_offset: None,
        });
        (
            session.expires_at,
            session.metadata_offset,
            session.is_disconnected,
        ) = (due, metadata_offset, false);
        session
    }

    pub(super) fn on_registration(&mut self, id: i32, due: Instant, clock_skew_ms: Option<i64>) {
        let session = self.renew(id, due, -1);
        (session.shutdown_offset, session.clock_skew_ms) = (None, clock_skew_ms);
    }

    /// Returns the log end offset that the broker must reach if it is fenced.
    pub(super) fn on_heartbeat(
        &mut self,
        id: i32,
        due: Instant,
        metadata_offset: i64,
        clock_skew_ms: Option<i64>,
    ) -> i64 {
        let session = self.renew(id, due, metadata_offset);
        session.clock_skew_ms = clock_skew_ms;
        session.catch_up_offset
    }

    pub(super) fn is_connected(&self, id: i32) -> bool {
        self.all.get(&id).is_some_and(|it| !it.is_disconnected)
    }

    /// The unfenced brokers whose sessions have expired.
    pub(super) fn expired(&self, cluster: ClusterView<'_>, now: Now) -> Vec<i32> {
        let due = self
            .all
            .iter()
            .filter(|it| it.1.expires_at <= now.monotonic);
        due.map(|it| *it.0)
            .filter(|id| cluster.is_unfenced(*id))
            .collect()
    }

    /// The broker is about to be fenced. That is retried later, in case the append is rejected.
    pub(super) fn on_expiry(&mut self, now: Now, id: i32) {
        if let Some(session) = self.all.get_mut(&id) {
            session.expires_at = now.monotonic.after(FENCING_RETRY_DELAY);
        }
        self.give_up(id);
    }

    /// The records that fence the broker end before the offset `end`.
    pub(super) fn on_fenced(&mut self, id: i32, end: i64) {
        if let Some(session) = self.all.get_mut(&id) {
            session.catch_up_offset = end;
        }
    }

    /// The broker is shutting down, and the records up to `last_offset` move its leaderships.
    pub(super) fn on_handover(&mut self, id: i32, last_offset: i64) {
        if let Some(session) = self.all.get_mut(&id) {
            session.shutdown_offset = Some(last_offset);
        }
    }

    /// Whether another broker has yet to apply those records.
    pub(super) fn is_handing_over(&self, cluster: ClusterView<'_>, id: i32) -> bool {
        let offset = self.all.get(&id).and_then(|it| it.shutdown_offset);
        offset.is_some_and(|at| self.lowest_metadata_offset(cluster, id) < at)
    }

    /// The broker is fenced or has shut down, so another process may take its id.
    pub(super) fn give_up(&mut self, id: i32) {
        self.given_up.insert(id);
    }

    pub(super) const fn given_up(&self) -> &BTreeSet<i32> {
        &self.given_up
    }
}
