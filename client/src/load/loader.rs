//! The options of a load, together with its means of connecting.

use std::{ops::Deref, sync::Arc};

use ottla_io::Io;

use super::LoadOptions;
use crate::{
    Client, ClientConfig, ConnectError,
    consumer::{Consumer, ConsumerConfig},
    security::Connector,
};

/// [`LoadOptions`] for a cluster with TLS or SASL. It dereferences to the options.
#[derive(Clone, Debug)]
pub struct Loader {
    options: Arc<LoadOptions>,
    connector: Connector,
}

impl Loader {
    /// All connections to the brokers use `connector`.
    #[must_use]
    pub fn new(options: Arc<LoadOptions>, connector: Connector) -> Self {
        Self { options, connector }
    }

    pub(super) fn client<I: Io>(
        &self,
        io: &I,
        config: ClientConfig,
    ) -> Result<Client<I>, ConnectError> {
        Client::with_connector(io.clone(), &self.bootstrap, config, self.connector.clone())
    }

    pub(super) fn consumer<I: Io>(
        &self,
        io: &I,
        config: ConsumerConfig,
    ) -> Result<Consumer<I>, ConnectError> {
        let client = self.client(io, config.client.clone())?;
        Ok(Consumer::with_client(client, config))
    }
}

impl Deref for Loader {
    type Target = LoadOptions;

    fn deref(&self) -> &LoadOptions {
        &self.options
    }
}
