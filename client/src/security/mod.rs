//! TLS and SASL for clients and for the connections between nodes.
//!
//! A [`Connector`] secures every connection of a [`Client`](crate::Client) or a
//! [`Peer`](crate::Peer). It is built from the properties that Kafka's Java clients take.
//!
//! ```no_run
//! # async fn example<I: ottla_io::Io>(io: I) -> Result<(), Box<dyn std::error::Error>> {
//! use ottla_client::{Client, ClientConfig, admin::Admin, security::ClientProperties};
//!
//! let properties = ClientProperties::parse(&std::fs::read("client.properties")?)?;
//! let connector = properties.connector(&io).await?;
//! let client = Client::with_connector(io, ["broker:9093"], ClientConfig::default(), connector)?;
//! let topics = Admin::with_client(client).list_topics().await?;
//! # Ok(())
//! # }
//! ```

#[doc(hidden)]
pub mod grant;
mod login;
mod oauth;
mod properties;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

pub use ottla_core::security::{Secret, acl, sasl::Mechanism, scram::ScramMechanism};
use ottla_core::time::Instant;
use ottla_io::tls::{Tls, TlsError};

pub(crate) use self::login::LoginError;
pub use self::{login::Login, properties::ClientProperties};
use crate::{ConnectError, sync::lock};

/// The minimum interval between a connector's warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A security setting, or a file that it names, is unusable. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(pub(crate) String);

impl From<TlsError> for SecurityError {
    fn from(error: TlsError) -> Self {
        Self(error.to_string())
    }
}

/// How outbound connections are encrypted and authenticated. The default is plaintext. Clones share
/// their cached tokens and password hashes.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Option<Arc<Login>>,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

// Released types that hold a connector, such as `ProducerBuilder`, are unwind safe. The TLS
// configuration is immutable, and each cache is replaced whole under its lock.
impl std::panic::UnwindSafe for Connector {}
impl std::panic::RefUnwindSafe for Connector {}

impl Connector {
    /// A connector for SSL, SASL_PLAINTEXT or, with both parts, SASL_SSL.
    #[must_use]
    pub fn new(tls: Option<Tls>, login: Option<Login>) -> Self {
        Self {
            tls,
            login: login.map(Arc::new),
            warned_at: Arc::default(),
        }
    }

    /// Logs a failed handshake. The callers of a node retry silently.
    pub(crate) fn warn(&self, now: Instant, error: &ConnectError) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            *warned_at = Some(now);
            tracing::warn!("{error}");
        }
    }
}
