//! Leader discovery. A new leader notifies the voters, but not observers or nodes that start later.

use std::time::Duration;

use ottla_client::Peer;
use ottla_core::{limits::LEADER_DISCOVERY_BACKOFF, partition::ReplicaFetch, quorum::ReplicaKey};
use ottla_io::Io;
use ottla_wire::messages::{FetchRequest, fetch_response::LeaderIdAndEpoch};

use super::{Quorum, duplicate::probe, unpersisted::NO_REPLICA};
use crate::fetch_client::FetchBytes;

/// Polls the controllers in turn while the leader is unknown or unreachable.
pub(super) async fn run<I: Io>(quorum: Quorum<I>) {
    let io = quorum.shared.io.clone();
    loop {
        for address in quorum.discovery_addresses() {
            if quorum.state().is_stopped {
                return;
            }
            if quorum.shared.leader.borrow().id.is_some() {
                quorum.shared.leader_unknown.notified().await;
            }
            quorum.poll_for_leader(address).await;
            io.sleep(LEADER_DISCOVERY_BACKOFF).await;
        }
        if quorum.state().is_stopped {
            return;
        }
        // There is no other controller to poll now, but one may be added later.
        if quorum.discovery_addresses().is_empty() {
            quorum.shared.leader_unknown.notified().await;
        }
    }
}

impl<I: Io> Quorum<I> {
    /// The addresses of the other voters and the bootstrap servers.
    fn discovery_addresses(&self) -> Vec<(String, u16)> {
        let settings = &self.shared.settings;
        let voters = self.voters();
        let me = voters.canonical_key(settings.me);
        let others = voters.iter().filter(|voter| voter.key != me);
        let others = others.map(|voter| (voter.endpoint.host.clone(), voter.endpoint.port));
        let mut addresses: Vec<_> = others.collect();
        for server in &settings.bootstrap {
            if !addresses.contains(server) {
                addresses.push(server.clone());
            }
        }
        addresses
    }

    /// Sends a Fetch, whose response names the current leader and its address.
    async fn poll_for_leader(&self, address: (String, u16)) {
        let [peer, ..] = self.peer_at(address);
        let known = *self.shared.leader.borrow();
        let (me, log) = match self.durable_end() {
            Some(end) => (self.settings().me, end),
            // The log is offline, so this fetch must not count as replication.
            None => (NO_REPLICA, self.state().replayed),
        };
        let fetch = ReplicaFetch {
            leader: -1,
            epoch: known.epoch,
            offset: log.offset,
            last_epoch: Some(log.epoch),
            log_start: 0,
            high_watermark: i64::MAX,
        };
        if let Some(hint) = self.leader_hint(&peer, me, fetch).await {
            self.check_epoch(peer.address(), &hint, log.epoch);
            self.on_hint_from(&peer, &hint).await;
            if hint.leader_id < 0 {
                Box::pin(self.maybe_report_log(peer.address(), hint.leader_epoch)).await;
            }
        }
    }

    /// Tells a controller without a leader where this node's log ends, if no election will.
    async fn maybe_report_log(&self, address: (&str, u16), epoch: i32) {
        let own = &self.settings().endpoint;
        let is_needed = self.shared.local.is_controller
            && address != (&own.host, own.port)
            && self.state().election.must_report_log(epoch);
        if is_needed && let Some(log) = self.durable_end() {
            probe(self.io(), self.settings(), address, NO_REPLICA, log).await;
        }
    }

    /// Asks a controller for its epoch. It rejects a fetch of epoch 0 without reading its log.
    pub(crate) async fn epoch_of(&self, peer: &Peer<I>) -> Option<i32> {
        let fetch = ReplicaFetch {
            leader: -1,
            epoch: 0,
            offset: 0,
            last_epoch: Some(0),
            log_start: 0,
            high_watermark: i64::MAX,
        };
        let hint = self.leader_hint(peer, NO_REPLICA, fetch).await?;
        Some(hint.leader_epoch)
    }

    async fn leader_hint(
        &self,
        peer: &Peer<I>,
        me: ReplicaKey,
        fetch: ReplicaFetch,
    ) -> Option<LeaderIdAndEpoch> {
        // No records are expected.
        let bytes = FetchBytes {
            least: 0,
            of_each: 1,
            of_all: 1,
        };
        let timeout = self.settings().request_timeout;
        let build = |version| self.fetch_request(version, me, fetch, bytes, Duration::ZERO);
        let (_, response) = peer.call::<FetchRequest>(timeout, build).await.ok()?;
        Some(self.read_fetch_response(response)?.current_leader)
    }

    /// Stops this node if all voters are in epochs before `log_epoch`. `hint` is from `address`.
    fn check_epoch(&self, address: (&str, u16), hint: &LeaderIdAndEpoch, log_epoch: i32) {
        let voters = self.voters();
        let Some(voter) = voters
            .iter()
            .find(|it| address == (&it.endpoint.host, it.endpoint.port))
        else {
            return;
        };
        let epoch = (hint.leader_id >= 0).then_some(hint.leader_epoch);
        let is_foreign = {
            let earlier = &mut self.state().foreign.earlier_epochs;
            earlier.on_response(&voters.keys(), voter.key.id, epoch, log_epoch)
        };
        if is_foreign {
            self.stop_for_foreign_log(hint.leader_id);
        }
    }
}
