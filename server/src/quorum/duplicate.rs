//! Detects at start-up that this voter, or the cluster that it would found, is already running.
//! The node must not be listening yet, so that every response is from another process.

use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::Peer;
use ottla_core::quorum::{LogEnd, ReplicaKey, Request};
use ottla_io::Io;
use ottla_wire::ErrorCode;

use super::{QuorumSettings, Voter, unpersisted::NO_REPLICA, wire};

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

/// The epoch of the controller at `address`, if it accepts the cluster id and the key `to`.
async fn epoch_at<I: Io>(
    io: &I,
    settings: &QuorumSettings,
    address: (&str, u16),
    to: ReplicaKey,
) -> Option<i32> {
    let (name, connector) = (
        format!("node-{}", settings.me.id),
        settings.connector.clone(),
    );
    let peer = Peer::with_connector(io.clone(), address, &name, PROBE_TIMEOUT, connector);
    // A pre-vote binds no one.
    let pre_vote = |epoch| Request::Vote {
        epoch,
        candidate: settings.me,
        log: LogEnd::default(),
        pre_vote: true,
    };
    let probe = async {
        // Apache Kafka checks the key only in its current epoch.
        let (first, _) = wire::send_request(&peer, settings, to, &pre_vote(0)).await?;
        wire::send_request(&peer, settings, to, &pre_vote(first.epoch)).await
    };
    let (response, code) = io.timeout(PROBE_TIMEOUT, probe).await?.ok()?;
    (code == ErrorCode::None).then_some(response.epoch)
}
