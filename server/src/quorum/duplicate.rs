//! Detects that a voter is already running, before a copy of it starts. Both would vote, and the
//! leader would take the copy's fetches for the original's.

use std::time::Duration;

use ottla_client::Peer;
use ottla_core::quorum::{LogEnd, Request};
use ottla_io::Io;
use ottla_wire::ErrorCode;

use super::{QuorumSettings, Voter, wire};

/// The longest delay of a start, if the voter's address drops packets.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a process responds as `voter` at its address. This node must not be listening yet.
pub(crate) async fn is_running<I: Io>(io: &I, settings: &QuorumSettings, voter: &Voter) -> bool {
    let address = (voter.endpoint.host.as_str(), voter.endpoint.port);
    let (name, connector) = (format!("node-{}", voter.key.id), settings.connector.clone());
    let peer = Peer::with_connector(io.clone(), address, &name, PROBE_TIMEOUT, connector);
    // A pre-vote changes nothing, and any other node rejects the voter's key or the cluster id.
    let pre_vote = |epoch| Request::Vote {
        epoch,
        candidate: voter.key,
        log: LogEnd::default(),
        pre_vote: true,
    };
    let probe = async {
        // Apache Kafka checks the key only in its current epoch.
        let (first, _) = wire::send_request(&peer, settings, voter.key, &pre_vote(0)).await?;
        wire::send_request(&peer, settings, voter.key, &pre_vote(first.epoch)).await
    };
    matches!(
        io.timeout(PROBE_TIMEOUT, probe).await,
        Some(Ok((_, ErrorCode::None)))
    )
}
