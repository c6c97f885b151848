//! How the loader reaches the brokers: their addresses, and the client properties.

use ottla_client::{
    ClientConfig,
    security::{ClientProperties, Connector, SecurityError},
};
use ottla_io::real::RealIo;

use crate::args::TargetArgs;

pub(crate) struct Brokers {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) config: ClientConfig,
    pub(crate) connector: Connector,
}

impl Brokers {
    /// Reads the properties and the stores that they name. Does not connect.
    pub(crate) async fn of(io: &RealIo, target: &TargetArgs) -> Result<Self, SecurityError> {
        #[expect(clippy::disallowed_methods, reason = "the file may be a pipe")]
        let file = target
            .command_config
            .as_deref()
            .map(|path| (path, std::fs::read(path)));
        let properties = ClientProperties::load(file, &target.property)?;
        if let Some(warning) = properties.warning() {
            tracing::warn!("{warning}");
        }
        let mut config = ClientConfig::default();
        config.apply(&properties)?;
        let mut bootstrap = target.bootstrap_server.clone();
        if bootstrap.is_empty() {
            bootstrap.push(
                properties
                    .get("bootstrap.servers")
                    .unwrap_or("localhost:9092")
                    .into(),
            );
        }
        Ok(Self {
            bootstrap,
            config,
            connector: properties.connector(io).await?,
        })
    }
}
