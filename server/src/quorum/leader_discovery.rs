//! Leader discovery. A new leader notifies the voters, but not observers or nodes that start later.

use std::time::Duration;

use ottla_core::limits::LEADER_DISCOVERY_BACKOFF;
use ottla_io::Io;
use ottla_wire::messages::FetchRequest;

use super::Quorum;
use crate::replication::metadata_fetch;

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
        let Some(log) = self.durable_end() else {
            return;
        };
        let build = |version| {
            let (me, cluster) = (self.shared.settings.me, &self.shared.settings.cluster_id);
            metadata_fetch(version, me, cluster, known.epoch, log, Duration::ZERO)
        };
        let timeout = self.shared.settings.request_timeout;
        let Ok((_, response)) = peer.call::<FetchRequest>(timeout, build).await else {
            return;
        };
        for node in &response.node_endpoints {
            let port = u16::try_from(node.port).unwrap_or(0);
            self.cache_leader_address(node.node_id, &node.host, port);
        }
        let topic = response.responses.first();
        let partition = topic.and_then(|topic| topic.partitions.first());
        if let Some(hint) = partition.map(|partition| &partition.current_leader)
            && hint.leader_epoch >= 0
        {
            let leader = (hint.leader_id >= 0).then_some(hint.leader_id);
            self.on_leader_hint(hint.leader_epoch, leader);
        }
    }
}
