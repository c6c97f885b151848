//! Detects at start-up that this voter, or the cluster that it would found, is already running.
//! The functions run before the node listens, so that every response is from another process.

use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::Peer;
use ottla_core::quorum::{ElectionResponse, LogEnd, ReplicaKey, Request};
use ottla_io::Io;
use ottla_wire::ErrorCode;

use super::{Quorum, QuorumSettings, Voter, unpersisted::NO_REPLICA, wire};

/// The longest delay of a start by an address that drops packets.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a process responds as `voter` at its address. A copy would vote too, and the leader
/// would take its fetches for the original's.
pub(crate) async fn is_running<I: Io>(io: &I, settings: &QuorumSettings, voter: &Voter) -> bool {
    let address = (voter.endpoint.host.as_str(), voter.endpoint.port);
    epoch_at(io, settings, address, voter.key).await.is_some()
}

/// A bootstrap server that has seen an election under this cluster id.
pub(crate) async fn find_founded<I: Io>(io: &I, settings: &QuorumSettings) -> Option<String> {
    let mut probes = Vec::new();
    for (host, port) in &settings.bootstrap {
        probes.push(epoch_at(io, settings, (host, *port), NO_REPLICA));
    }
    let mut epochs = join_all(probes).await.into_iter().zip(&settings.bootstrap);
    let (_, (host, port)) = epochs.find(|(epoch, _)| *epoch > Some(0))?;
    Some(format!("{host}:{port}"))
}

impl<I: Io> Quorum<I> {
    /// Stops this node, and returns true, if another process responds as it at the `registered`
    /// addresses or at that of its voter entry. Only the leader's log has the address of a copy
    /// that started while this node was down.
    pub(crate) async fn stop_if_duplicate(&self, mut registered: Vec<(String, u16)>) -> bool {
        let (settings, voters) = (self.settings(), self.voters());
        let entry = voters.find(settings.me.id).map(|it| &it.endpoint);
        registered.extend(entry.map(|it| (it.host.clone(), it.port)));
        registered.dedup();
        registered.retain(|it| (&it.0, it.1) != (&settings.endpoint.host, settings.endpoint.port));
        for (host, port) in registered {
            let before = self.state().foreign.own_probes;
            let me = voters.canonical_key(settings.me);
            let epoch = epoch_at(&self.shared.io, settings, (&host, port), me).await;
            // The address may be another name of this machine.
            if epoch.is_some() && self.state().foreign.own_probes == before {
                self.stop_for(already_running(&format!("{host}:{port}")));
                return true;
            }
        }
        false
    }

    pub(super) fn count_own_probe(&self, request: &Request) {
        if matches!(request, Request::Vote { candidate, .. } if candidate.id == self.settings().me.id)
        {
            self.state().foreign.own_probes += 1;
        }
    }
}

/// Why a second process of a voter exits.
pub(crate) fn already_running(address: &str) -> String {
    format!(
        "this voter is already running at {address}: a copy of a node needs its own node.id and an empty volume"
    )
}

/// The epoch of the controller at `address`, if it accepts the cluster id and the key `to`.
async fn epoch_at<I: Io>(
    io: &I,
    settings: &QuorumSettings,
    address: (&str, u16),
    to: ReplicaKey,
) -> Option<i32> {
    Some(
        probe(io, settings, address, to, LogEnd::default())
            .await?
            .epoch,
    )
}

/// That controller's response to a pre-vote for `log`.
pub(super) async fn probe<I: Io>(
    io: &I,
    settings: &QuorumSettings,
    address: (&str, u16),
    to: ReplicaKey,
    log: LogEnd,
) -> Option<ElectionResponse> {
    let (name, connector) = (
        format!("node-{}", settings.me.id),
        settings.connector.clone(),
    );
    let peer = Peer::with_connector(io.clone(), address, &name, PROBE_TIMEOUT, connector);
    // A pre-vote binds no one.
    let pre_vote = |epoch| Request::Vote {
        epoch,
        candidate: settings.me,
        log,
        pre_vote: true,
    };
    let probe = async {
        // Apache Kafka checks the key only in its current epoch.
        let (first, _) = wire::send_request(&peer, settings, to, &pre_vote(log.epoch)).await?;
        wire::send_request(&peer, settings, to, &pre_vote(first.epoch)).await
    };
    let (response, code) = io.timeout(PROBE_TIMEOUT, probe).await?.ok()?;
    (code == ErrorCode::None).then_some(response)
}
