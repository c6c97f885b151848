//! The admin client: manages topics, configurations, records and groups.
//!
//! Each operation is routed to the right broker: any broker, the partition leader or the group
//! coordinator. Retriable errors are retried until `default.api.timeout.ms`. A batch operation
//! returns a separate result for each item.
//!
//! ```no_run
//! # async fn example<I: ottla_io::Io>(io: I) -> Result<(), Box<dyn std::error::Error>> {
//! use ottla_client::admin::{Admin, NewTopic};
//!
//! let admin = Admin::new(io, ["127.0.0.1:9092"])?;
//! admin.create_topic(NewTopic::new("orders", 6, 1).config("retention.ms", "86400000")).await?;
//! for topic in admin.list_topics().await? {
//!     println!("{} has {} partitions", topic.name, topic.partitions.len());
//! }
//! # Ok(())
//! # }
//! ```

mod cluster;
mod configs;
mod groups;
mod nodes;
mod partitions;
mod records;
mod security;
mod server_assigned_groups;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;

pub use cluster::{ClusterDescription, LogDir, LogDirReplica, QuorumDescription, QuorumReplica};
pub use configs::{
    AlterOp, ConfigAlteration, ConfigEntry, ConfigResource, ConfigSource, ResourceType,
};
pub use groups::{GroupDescription, GroupListing, MemberDescription};
pub use nodes::{ControllerListener, RegisteredBroker, Registrations};
pub use partitions::{ElectionType, PerPartition, Reassignment};
pub use security::QuotaEntity;
pub use server_assigned_groups::ShareOffset;
pub use topics::{CreatedTopic, NewTopic};
pub use transactions::{TransactionDescription, TransactionListing};

use std::collections::BTreeMap;

use ottla_io::Io;
use ottla_wire::{ApiRequest, ErrorCode, Str};

use crate::{
    client::{Client, ClientConfig, ConnectionKind, Retry, TopicError},
    coordinator::GroupError,
    error::{BrokerError, ConnectError, RequestError},
    metadata::Broker,
    offsets::PartitionError,
};

/// Manages a cluster. Cheap to clone.
#[derive(Debug)]
pub struct Admin<I: Io> {
    pub(crate) client: Client<I>,
    /// The broker for the requests that any broker can handle; see [`Admin::through`].
    broker: Option<i32>,
}

impl<I: Io> Clone for Admin<I> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            broker: self.broker,
        }
    }
}

/// Why an operation failed as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The request got no usable response.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The broker returned an error.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The response omits a requested item, which violates the protocol.
    #[error("the broker's response omits {what}")]
    Missing {
        /// The name of the omitted item.
        what: String,
    },
}

impl From<ConnectError> for AdminError {
    fn from(error: ConnectError) -> Self {
        Self::Request(error.into())
    }
}

impl From<GroupError> for AdminError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Broker(error) => Self::Broker(error),
            GroupError::Request(error) => Self::Request(error),
        }
    }
}

impl From<PartitionError> for AdminError {
    fn from(error: PartitionError) -> Self {
        match error {
            PartitionError::Broker(error) => Self::Broker(error),
            PartitionError::Request(error) => Self::Request(error),
            PartitionError::NoLeader => {
                Self::Broker(BrokerError::new(ErrorCode::LeaderNotAvailable))
            }
        }
    }
}

impl From<TopicError> for AdminError {
    fn from(error: TopicError) -> Self {
        PartitionError::from(error).into()
    }
}

/// A result for each topic or group, by name.
pub type PerName<T> = BTreeMap<Str, Result<T, BrokerError>>;

impl<I: Io> Admin<I> {
    /// Creates an admin client with Kafka's default settings, except that its metadata requests
    /// never auto-create topics.
    pub fn new<S: AsRef<str>>(
        io: I,
        bootstrap: impl IntoIterator<Item = S>,
    ) -> Result<Self, ConnectError> {
        let client_id = "ottla-admin".to_owned();
        let config = ClientConfig {
            client_id,
            allow_auto_create_topics: false,
            ..ClientConfig::default()
        };
        Ok(Self::with_client(Client::new(io, bootstrap, config)?))
    }

    /// Creates an admin client that uses the connections of `client`.
    #[must_use]
    pub fn with_client(client: Client<I>) -> Self {
        Self {
            client,
            broker: None,
        }
    }

    /// A clone that uses `broker` for every request that any broker can handle. Its reads then come
    /// from one copy of the metadata. It does not retry after a connection error.
    #[doc(hidden)]
    #[must_use]
    pub fn through(&self, broker: &Broker) -> Self {
        let client = self.client.clone();
        client.update_broker_address(broker.id, &broker.host, broker.port.into());
        Self {
            client,
            broker: Some(broker.id),
        }
    }

    /// Closes the connections, which all clones share.
    pub async fn close(self) {
        self.client.close().await;
    }

    /// Sends a request to any broker, and retries on connection errors. The request may therefore
    /// execute twice: it must be idempotent, or the broker must reject the duplicate.
    async fn call_any_broker<R: ApiRequest>(
        &self,
        build: impl Fn(i16) -> R + Send + Sync,
    ) -> Result<(i16, R::Response), AdminError> {
        if let Some(broker) = self.broker {
            let call = self
                .client
                .call(broker, ConnectionKind::Main, i16::MAX, &build);
            return Ok(call.await?);
        }
        let mut retry = Retry::new(&self.client);
        loop {
            match self.client.call_any(i16::MAX, &build).await {
                Ok(response) => return Ok(response),
                // No broker is reachable. The caller is usually interactive, so fail fast.
                Err(error @ RequestError::Connect(_)) if retry.failures() >= CONNECT_TRIES => {
                    return Err(error.into());
                }
                Err(error) if error.is_retriable() && retry.backoff().await => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Like [`Self::call_any_broker`], for requests that the controller handles. Most brokers
    /// forward them. A ZooKeeper-mode broker returns `NOT_CONTROLLER`, as does a broker that
    /// briefly has no controller; the request is then sent to the controller named in the metadata.
    /// `codes` extracts the error codes from a response.
    async fn call_controller<R: ApiRequest>(
        &self,
        build: impl Fn(i16) -> R + Send + Sync,
        codes: impl Fn(&R::Response) -> Vec<i16> + Send + Sync,
    ) -> Result<R::Response, AdminError>
    where
        R::Response: Send,
    {
        let is_not_controller = |response: &R::Response| codes(response).contains(&NOT_CONTROLLER);
        // Start the deadline now: the first broker may spend half of it looking for a controller.
        let mut retry = Retry::new(&self.client);
        let (_, mut response) = self.call_any_broker(&build).await?;
        while is_not_controller(&response) {
            let metadata = self.metadata(Some(&[])).await?;
            let mut brokers = metadata.brokers.iter();
            if let Some(controller) =
                brokers.find(|broker| broker.node_id == metadata.controller_id)
            {
                let (node, host) = (controller.node_id, &controller.host);
                self.client
                    .update_broker_address(node, host, controller.port);
                match self
                    .client
                    .call(node, ConnectionKind::Main, i16::MAX, &build)
                    .await
                {
                    Ok((_, next)) => response = next,
                    Err(error) if error.is_retriable() => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if is_not_controller(&response) && !retry.backoff().await {
                break;
            }
        }
        Ok(response)
    }

    fn timeout_ms(&self) -> i32 {
        i32::try_from(self.client.config().request_timeout.as_millis()).unwrap_or(i32::MAX)
    }
}

/// The number of retries after connection failures before an operation fails.
const CONNECT_TRIES: u32 = 3;

const NOT_CONTROLLER: i16 = ErrorCode::NotController.code();

/// Extracts the result for `name` from a batch result.
fn only<T>(mut results: PerName<T>, name: &str) -> Result<T, AdminError> {
    match results.remove(name) {
        Some(response) => Ok(response?),
        None => Err(AdminError::Missing {
            what: name.to_owned(),
        }),
    }
}
