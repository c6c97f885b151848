//! Why a connection ends, and whether that is logged.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    io,
};

use ottla_core::{limits::AUTHENTICATION_TIMEOUT, security::sasl::Failure};

use super::frame::FrameError;
use crate::dispatch::RequestError;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The client closed the connection between two requests.
    #[error("the client closed it")]
    ByClient,
    /// The client closed the connection in the middle of a frame.
    #[error("it was cut off in the middle of a request ({received} bytes of it arrived)")]
    Truncated {
        /// Bytes of the frame that were received.
        received: usize,
    },
    /// The received bytes are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A request is malformed or unsupported.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// A request failed that expects no response, or whose client has abandoned this connection.
    #[error("a request failed, and the client expects no response")]
    FailedWithoutResponse,
    /// The connection was idle for `connections.max.idle.ms`.
    #[error("it was idle for connections.max.idle.ms")]
    Idle,
    /// The client stalled in the middle of a large frame.
    #[error("it stopped in the middle of a request ({received} bytes of it arrived)")]
    Stalled {
        /// Bytes of the frame that were received.
        received: usize,
    },
    /// The client does not read its responses, and other connections need the memory.
    #[error(
        "the client did not read its responses ({bytes} bytes) and held memory that other connections need"
    )]
    Unread {
        /// Bytes of unsent responses.
        bytes: usize,
    },
    /// The TLS handshake failed, or its certificate gives no principal.
    #[error("{0}")]
    Tls(String),
    #[error(transparent)]
    Sasl(#[from] Failure),
    #[error("the client did not finish its TLS or SASL handshake in {} s", AUTHENTICATION_TIMEOUT.as_secs())]
    AuthenticationTimeout,
    #[error("its address exceeds connection_creation_rate")]
    CreationRate,
    #[error("it has sent no request, and the node is short of file descriptors")]
    Evicted,
    #[error("the broker is shutting down")]
    ShutDown,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl CloseReason {
    /// For a failed handshake, a number that stands for its cause. There are only a few, because
    /// the cause may quote the client.
    pub(crate) fn handshake_cause(&self) -> Option<u64> {
        let text = match self {
            Self::Tls(cause) | Self::Sasl(Failure { cause, .. }) => cause.as_str(),
            Self::AuthenticationTimeout => "timeout",
            Self::CreationRate => "rate",
            Self::Frame(FrameError::TooLongForLogin { .. }) => "size",
            _ => return None,
        };
        Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(text))
    }

    /// Whether the reason deserves a warning in the log.
    pub(crate) fn is_misbehaviour(&self) -> bool {
        match self {
            Self::Truncated { .. }
            | Self::Frame(_)
            | Self::Request(_)
            | Self::Stalled { .. }
            | Self::Unread { .. }
            | Self::Tls(_)
            | Self::Sasl(_)
            | Self::AuthenticationTimeout
            | Self::Evicted
            | Self::CreationRate => true,
            Self::ByClient
            | Self::FailedWithoutResponse
            | Self::Idle
            | Self::ShutDown
            | Self::Io(_) => false,
        }
    }
}
