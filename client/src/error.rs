//! Connection, request and broker errors common to all APIs.

use std::{io, time::Duration};

use ottla_wire::{DecodeError, EncodeError, ErrorCode, messages::ApiKey};

/// Why connecting to a broker failed. No request was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// An address does not have the form `host:port`.
    #[error("`{text}` is not an address (expected host:port)")]
    BadAddress {
        /// The invalid address.
        text: String,
    },
    /// The bootstrap list is empty.
    #[error("no bootstrap server is given")]
    NoBootstrap,
    /// The host name could not be resolved.
    #[error("cannot connect to {address}: no address is known for this host")]
    Resolve {
        /// The target, as `host:port`.
        address: String,
        /// The resolver's error. There is no specific kind for an unknown host.
        kind: io::ErrorKind,
    },
    /// The operating system reported an error, such as a refused connection, or a TLS or SASL
    /// handshake failed: see [`ConnectError::handshake_failure`].
    #[error("cannot connect to {}", refusal(address, *kind))]
    Refused {
        /// The target, as `host:port`. The cause of a failed handshake follows after `: `.
        address: String,
        /// The operating system's error. `PermissionDenied` if one side rejected the other.
        kind: io::ErrorKind,
    },
    /// Name resolution, connecting or version negotiation timed out.
    #[error("cannot connect to {address}: timed out after {timeout:?}")]
    TimedOut {
        /// The target, as `host:port`.
        address: String,
        /// The timeout that expired.
        timeout: Duration,
    },
    /// The server accepted the connection but does not speak the Kafka protocol.
    #[error("{address} does not speak the Kafka protocol")]
    NotKafka {
        /// The target, as `host:port`.
        address: String,
    },
    /// The node is not in the cluster's metadata.
    #[error("broker {node} is not known")]
    UnknownNode {
        /// The broker ID that was looked up.
        node: i32,
    },
}

fn refusal(address: &str, kind: io::ErrorKind) -> String {
    match address.contains(": ") {
        true => address.to_owned(),
        false => format!("{address}: {kind}"),
    }
}

impl ConnectError {
    /// A failed TLS or SASL handshake. It has no variant of its own, because this enum is
    /// exhaustive.
    pub(crate) fn handshake(address: &str, cause: &dyn std::fmt::Display, is_final: bool) -> Self {
        Self::Refused {
            address: format!("{address}: {cause}"),
            kind: match is_final {
                true => io::ErrorKind::PermissionDenied,
                false => io::ErrorKind::ConnectionAborted,
            },
        }
    }

    /// The cause, if a TLS or SASL handshake failed.
    #[must_use]
    pub fn handshake_failure(&self) -> Option<&str> {
        match self {
            Self::Refused { address, .. } => Some(address.split_once(": ")?.1),
            _ => None,
        }
    }

    /// Whether a certificate or credential was rejected. As in Kafka's clients, that is not
    /// retried.
    #[must_use]
    pub fn is_authentication_failure(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                kind: io::ErrorKind::PermissionDenied,
                ..
            }
        ) && self.handshake_failure().is_some()
    }
}

/// Why a request got no usable response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Connecting failed, so the request was not sent.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The broker lists no brokers: it has just started, or this listener is not advertised.
    #[error("the broker has no cluster metadata yet, or no broker advertises this listener")]
    NotReady,
    /// The connection ended before any byte of the request was written.
    #[error("the connection ended before the request was sent")]
    NotSent,
    /// The connection ended after writing began. The broker may have executed the request.
    #[error("the connection ended before the response arrived")]
    Lost,
    /// The request timed out. The broker may have executed it.
    #[error("no response to {api:?} within {timeout:?}")]
    TimedOut {
        /// The API of the request.
        api: ApiKey,
        /// The timeout that expired.
        timeout: Duration,
    },
    /// The broker and the client have no version of the API in common.
    #[error(
        "the broker supports {api:?} versions {theirs_min} to {theirs_max}, but the client needs {ours_min} to {ours_max}"
    )]
    UnsupportedVersion {
        /// The API of the request.
        api: ApiKey,
        /// The client's minimum version.
        ours_min: i16,
        /// The client's maximum version.
        ours_max: i16,
        /// The broker's minimum version.
        theirs_min: i16,
        /// The broker's maximum version; -1 if it does not support the API.
        theirs_max: i16,
    },
    /// The request cannot be encoded in the negotiated version.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The response cannot be decoded, which violates the protocol.
    #[error("the response to {api:?} cannot be read: {error}")]
    BadResponse {
        /// The API of the request.
        api: ApiKey,
        /// The decoder's error.
        error: DecodeError,
    },
}

impl RequestError {
    /// Whether the broker may have executed the request despite this error.
    #[must_use]
    pub fn may_have_been_done(&self) -> bool {
        matches!(
            self,
            Self::Lost | Self::TimedOut { .. } | Self::BadResponse { .. }
        )
    }

    /// Whether the same request may succeed later or on another broker.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect(ConnectError::BadAddress { .. } | ConnectError::NoBootstrap) => false,
            Self::Connect(error) => !error.is_authentication_failure(),
            Self::NotReady | Self::NotSent | Self::Lost | Self::TimedOut { .. } => true,
            Self::UnsupportedVersion { .. } | Self::Encode(_) | Self::BadResponse { .. } => false,
        }
    }
}

/// An error code from a broker, with its optional message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerError {
    /// The Kafka protocol error code.
    pub code: ErrorCode,
    /// The error message from the response, if not empty.
    pub message: Option<String>,
}

impl BrokerError {
    /// Creates an error without a message.
    #[must_use]
    pub fn new(code: ErrorCode) -> Self {
        Self {
            code,
            message: None,
        }
    }

    /// Converts a response's error code and message to a result. Code 0 is `Ok`.
    pub fn check(code: i16, message: Option<&str>) -> Result<(), Self> {
        match ErrorCode::from(code) {
            ErrorCode::None => Ok(()),
            code => Err(Self {
                code,
                message: message.filter(|m| !m.is_empty()).map(str::to_owned),
            }),
        }
    }
}

impl std::fmt::Display for BrokerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{message} ({})", self.code.name()),
            None => f.write_str(self.code.name()),
        }
    }
}

impl std::error::Error for BrokerError {}
