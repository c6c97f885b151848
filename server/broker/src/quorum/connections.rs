//! The addresses of the controllers, and the connections and requests to them.

use std::time::Duration;

use ottla_client::{Peer, RequestError};
use ottla_io::{Io, lock};
use ottla_wire::{
    ApiRequest, Str,
    messages::{ApiKey, ApiVersionsRequest},
};

use super::{ControllerEndpoint, Quorum, Shared};

/// The maximum number of cached leader addresses.
const LEADER_ADDRESSES_MAX: usize = 1000;

/// Why a request to the quorum leader got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LeaderRequestError {
    /// No leader became known before the timeout, or its address is unknown.
    #[error("the metadata quorum has no leader")]
    NoLeader,
    /// The connection or the request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Three connections to one controller: for fast requests, for slow internal requests, and for
/// forwarded admin requests. Responses arrive in request order and a timeout closes the connection,
/// so only requests with the same timeout share one.
pub(super) type Connections<I> = [Peer<I>; 3];

impl<I: Io> Quorum<I> {
    /// A controller's address. A leader hint takes precedence over the voter set, because the
    /// controller may have moved after the end of the local log.
    pub(crate) fn address_of(&self, id: i32) -> Option<(String, u16)> {
        let state = self.state();
        let voter = state.members.voters().find(id).map(|voter| &voter.endpoint);
        let address = voter.map(|endpoint| (endpoint.host.clone(), endpoint.port));
        state.leader_addresses.get(&id).cloned().or(address)
    }

    /// Caches a leader's address from another node's request or response.
    pub(crate) fn cache_leader_address(&self, id: i32, host: &str, port: u16) {
        let leader_addresses = &mut self.state().leader_addresses;
        if leader_addresses.len() >= LEADER_ADDRESSES_MAX {
            // Later hints refill the cache.
            leader_addresses.clear();
        }
        leader_addresses.insert(id, (host.to_owned(), port));
    }

    pub(super) fn peer(&self, id: i32) -> Option<Connections<I>> {
        Some(self.peer_at(self.address_of(id)?))
    }

    /// Creates an unshared connection to a controller.
    pub(crate) fn open(&self, (host, port): &(String, u16)) -> Peer<I> {
        let Shared { io, settings, .. } = &*self.shared;
        let name = format!("node-{}", settings.me.id);
        let (timeout, connector) = (settings.request_timeout, settings.connector.clone());
        Peer::with_connector(io.clone(), (host, *port), &name, timeout, connector)
    }

    pub(super) fn peer_at(&self, address: (String, u16)) -> Connections<I> {
        let mut peers = lock(&self.shared.peers);
        let known = peers.entry(address);
        let known = known.or_insert_with_key(|address| [(); 3].map(|()| self.open(address)));
        known.clone()
    }

    /// Sends a request to the quorum leader. If no leader is known, waits up to `timeout` for one.
    ///
    /// # Errors
    /// If no response arrives within `timeout`. The request may still have taken effect.
    pub async fn call_leader<R: ApiRequest>(
        &self,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<R::Response, LeaderRequestError> {
        let connection = self.leader_connection(R::KEY, timeout).await?;
        let (_, response) = connection.call(timeout, build).await?;
        Ok(response)
    }

    /// The connection to the quorum leader for an API. Waits up to `timeout` for a leader.
    pub(super) async fn leader_connection(
        &self,
        api: ApiKey,
        timeout: Duration,
    ) -> Result<Peer<I>, LeaderRequestError> {
        let mut leader = self.leader();
        let known = async { leader.wait_for(|leader| leader.id.is_some()).await.ok()?.id };
        let id = self.shared.io.timeout(timeout, known).await.flatten();
        let id = match api {
            ApiKey::BrokerRegistration if id.is_some() => self.verified_leader(timeout).await,
            _ => id,
        };
        let address = id.and_then(|id| self.address_of(id));
        let address = address.ok_or(LeaderRequestError::NoLeader)?;
        let [fast, slow, admin] = self.peer_at(address.clone());
        Ok(match api {
            ApiKey::DescribeQuorum => fast,
            // A new voter must catch up first, and the caller chooses the timeout for that.
            ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter | ApiKey::UpdateRaftVoter => {
                self.open(&address)
            }
            key if key.on_broker() => admin,
            _ => slow,
        })
    }

    /// Waits for a leader whose log continues the local one. A registration in a foreign log would
    /// later pass for proof that the log is this node's own.
    async fn verified_leader(&self, timeout: Duration) -> Option<i32> {
        let (mut leader, mut verified) = (self.leader(), self.shared.verified.subscribe());
        let wait = async {
            loop {
                let known = *leader.borrow_and_update();
                // A node whose log has failed cannot compare it, and registers to report its loss.
                let is_exempt = self.is_leader() || self.shared.log.fault().is_some();
                if *verified.borrow_and_update() == Some(known) || is_exempt {
                    return known.id;
                }
                tokio::select! {
                    biased;
                    _ = leader.changed() => {}
                    _ = verified.changed() => {}
                }
            }
        };
        self.shared.io.timeout(timeout, wait).await.flatten()
    }

    /// Sends ApiVersions to a prospective voter, on the listener that this node would use to reach
    /// it.
    pub(crate) async fn probe_api_versions(
        &self,
        endpoints: &[ControllerEndpoint],
    ) -> Result<(), RequestError> {
        let listener = &self.shared.settings.endpoint.name;
        let mut named = endpoints.iter().filter(|one| one.name == *listener);
        let endpoint = named.next().or(endpoints.first());
        let endpoint = endpoint.ok_or(RequestError::NotSent)?;
        let [peer, ..] = self.peer_at((endpoint.host.clone(), endpoint.port));
        let build = |_| ApiVersionsRequest {
            client_software_name: Str::from_static("ottla"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        let timeout = self.shared.settings.request_timeout;
        peer.call::<ApiVersionsRequest>(timeout, build).await?;
        Ok(())
    }

    /// Completes when the leader changes or the connection to the leader closes.
    pub async fn leader_moved(&self) {
        let mut leader = self.leader();
        let id = leader.borrow_and_update().id;
        let lost = async {
            match id.and_then(|id| self.peer(id)) {
                Some([_, slow, _]) => slow.lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = leader.changed() => {}
            () = lost => {}
        }
    }
}
