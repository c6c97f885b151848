//! The follower's side of the Fetch API, shared by the fetchers of topic partitions
//! ([`crate::replication`]) and of the metadata log ([`crate::quorum`]).

mod fetch_size;
mod message;
mod settings;

use ottla_client::{Peer, security::Connector};
use ottla_core::limits::REPLICA_RESPONSE_TIMEOUT;
use ottla_io::Io;

pub(crate) use self::{
    fetch_size::AdaptiveFetchSize,
    message::{
        FetchOutcome, Follower, PartitionFetch, SessionKey, bytes_in, classify, fetch_request,
        in_session,
    },
    settings::{FetchBytes, FetchSettings},
};

/// Returns the connection in `cached`, after replacing it if the leader has another address now.
pub(crate) fn connect<I: Io>(
    (io, connector): (&I, &Connector),
    node_id: i32,
    cached: &mut Option<Peer<I>>,
    (host, port): (&str, u16),
) -> Peer<I> {
    cached.take_if(|peer| peer.address() != (host, port));
    let new = || {
        let client_id = format!("replica-{node_id}");
        let timeout = REPLICA_RESPONSE_TIMEOUT;
        Peer::with_connector(
            io.clone(),
            (host, port),
            &client_id,
            timeout,
            connector.clone(),
        )
    };
    cached.get_or_insert_with(new).clone()
}
