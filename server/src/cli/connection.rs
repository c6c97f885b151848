//! The options of every client command: the brokers, and the client properties with TLS and SASL.

use std::path::PathBuf;

use clap::Args;
use ottla_client::{
    Client, ClientConfig,
    admin::Admin,
    security::{ClientProperties, Connector},
    text::escape,
};
use ottla_io::real::RealIo;

use super::{config_file, tool::Failure};

const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// Connection options.
#[derive(Clone, Debug, Args)]
pub(crate) struct Cluster {
    /// Bootstrap brokers, as a comma-separated list of host:port [default: 127.0.0.1:9092].
    #[arg(long, alias = "bootstrap", global = true)]
    bootstrap_server: Option<String>,
    /// A Kafka client properties file, with the settings for TLS and SASL.
    #[arg(long, value_name = "FILE", global = true)]
    command_config: Option<PathBuf>,
    /// Set a client property; may be repeated.
    #[arg(short = 'X', value_name = "KEY=VALUE", global = true)]
    property: Vec<String>,
}

/// What a command needs to create clients.
pub(crate) struct Session {
    io: RealIo,
    pub(crate) bootstrap: String,
    pub(crate) connector: Connector,
    properties: ClientProperties,
}

impl Cluster {
    /// Reads the properties and the stores that they name. Does not connect.
    pub(crate) async fn session(&self, io: &RealIo) -> Result<Session, Failure> {
        let file = self
            .command_config
            .as_deref()
            .map(|path| (path, config_file::read(path)));
        let properties = ClientProperties::load(file, &self.property)?;
        if let Some(warning) = properties.warning() {
            eprintln!("ottla: warning: {}", escape(&warning));
        }
        let bootstrap = self
            .bootstrap_server
            .as_deref()
            .or(properties.get("bootstrap.servers"));
        Ok(Session {
            io: io.clone(),
            bootstrap: bootstrap.unwrap_or(DEFAULT_BOOTSTRAP).to_owned(),
            connector: properties.connector(io).await?,
            properties,
        })
    }

    pub(crate) async fn admin(&self, io: &RealIo) -> Result<Admin<RealIo>, Failure> {
        self.session(io).await?.admin()
    }
}

impl Session {
    /// Applies the client properties to a command's defaults.
    pub(crate) fn config(&self, mut config: ClientConfig) -> Result<ClientConfig, Failure> {
        config.apply(&self.properties)?;
        Ok(config)
    }

    pub(crate) fn client(&self, config: ClientConfig) -> Result<Client<RealIo>, Failure> {
        let (io, config, connector) = (
            self.io.clone(),
            self.config(config)?,
            self.connector.clone(),
        );
        Ok(Client::with_connector(
            io,
            [&self.bootstrap],
            config,
            connector,
        )?)
    }

    pub(crate) fn admin(&self) -> Result<Admin<RealIo>, Failure> {
        let config = ClientConfig {
            client_id: "ottla-admin".to_owned(),
            allow_auto_create_topics: false,
            ..ClientConfig::default()
        };
        self.client(config).map(Admin::with_client)
    }
}
