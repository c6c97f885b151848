//! The header and connection data that a handler receives with a request.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use ottla_core::time::Instant;
use ottla_wire::{Str, messages::ApiKey};

/// The header fields and the connection of one request.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The requested API.
    pub api_key: ApiKey,
    /// The version of the request, and of its response.
    pub api_version: i16,
    /// The id that the response must echo.
    pub correlation_id: i32,
    /// The `client.id` in the request header.
    pub client_id: Option<Str>,
    /// The connection that received the request.
    pub connection: Arc<ConnectionInfo>,
}

impl RequestContext {
    /// The client's address in Kafka's format (`/127.0.0.1`). An IPv4-mapped IPv6 address is shown
    /// as IPv4.
    #[must_use]
    pub fn client_host(&self) -> String {
        format!("/{}", self.connection.peer.ip().to_canonical())
    }

    /// The `client.id`, or an empty string if it is null.
    #[must_use]
    pub fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or_default()
    }
}

/// The state of a connection that its requests share.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// A sequence number, in order of acceptance over all listeners.
    pub id: u64,
    /// When it was accepted.
    pub since: Instant,
    /// The name of the listener that accepted it (`PLAINTEXT`).
    pub listener: Arc<str>,
    /// Whether that listener is a controller listener.
    pub is_for_controllers: bool,
    /// The broker that sends heartbeats over this connection, if any.
    pub broker_id: OnceLock<i32>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The local address that the client connected to.
    pub local: SocketAddr,
    /// The client library and its version, set by the first ApiVersions request (KIP-511).
    pub client_software: OnceLock<ClientSoftware>,
    /// The monotonic time, in nanoseconds, of the last Fetch or ApiVersions response. A follower
    /// waits for that response before it sends its next fetch.
    pub fetch_answered: AtomicU64,
}

impl ConnectionInfo {
    /// Records that a response is sent at `now`.
    pub(crate) fn on_response(&self, api: ApiKey, now: Instant) {
        if matches!(api, ApiKey::Fetch | ApiKey::ApiVersions) {
            self.fetch_answered.store(now.0, Ordering::Release);
        }
    }

    /// A lower bound on the time when a follower sent the current fetch. A follower has one fetch
    /// in flight per connection. The receive time is no such bound, because this process may have
    /// been paused.
    pub(crate) fn fetch_sent_after(&self) -> Instant {
        Instant(self.fetch_answered.load(Ordering::Acquire))
    }
}

/// A client library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSoftware {
    /// The library's name, such as `librdkafka`.
    pub name: String,
    /// The library's version, such as `2.15.0`.
    pub version: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(peer: &str) -> ConnectionInfo {
        ConnectionInfo {
            id: 0,
            since: Instant::default(),
            listener: "PLAINTEXT".into(),
            is_for_controllers: false,
            broker_id: OnceLock::new(),
            peer: peer.parse().unwrap(),
            local: peer.parse().unwrap(),
            client_software: OnceLock::new(),
            fetch_answered: AtomicU64::default(),
        }
    }

    #[test]
    fn fetch_sent_after_is_the_time_of_the_last_fetch_or_api_versions_response() {
        let connection = connection("10.0.0.5:1");
        assert_eq!(connection.fetch_sent_after(), Instant(0));
        for (api, at, sent_after) in [
            (ApiKey::ApiVersions, 1, 1),
            (ApiKey::Fetch, 5, 5),
            // A follower does not wait for other responses before it fetches.
            (ApiKey::OffsetForLeaderEpoch, 9, 5),
        ] {
            connection.on_response(api, Instant(at));
            assert_eq!(connection.fetch_sent_after(), Instant(sent_after));
        }
    }

    #[test]
    fn client_host_shows_an_ipv4_mapped_address_as_ipv4() {
        let host = |peer: &str| {
            let context = RequestContext {
                api_key: ApiKey::JoinGroup,
                api_version: 0,
                correlation_id: 0,
                client_id: None,
                connection: Arc::new(connection(peer)),
            };
            context.client_host()
        };
        assert_eq!(host("[::ffff:10.0.0.5]:1"), "/10.0.0.5");
        assert_eq!(host("10.0.0.5:1"), "/10.0.0.5");
        assert_eq!(host("[fd00::5]:1"), "/fd00::5");
    }
}
