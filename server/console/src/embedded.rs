//! The console inside a broker process, at `ottla.console.listeners`.

use std::{io::ErrorKind, net::SocketAddr};

use ottla::config::BrokerConfig;
use ottla_client::{
    security::{ClientProperties, Mechanism},
    text::escape,
};
use ottla_io::real::RealIo;
use tracing::{info, warn};

use super::{DEFAULT_LISTEN, Settings, access, browsable, listener::ListenAddress};

const KEY: &str = "ottla.console.listeners";

/// Starts the node's console and returns its URL, or `None` if it is off. Without the key, it is on
/// only for a standalone node that has no properties file. `addresses` are the bound listeners.
///
/// # Errors
/// Only if the key is set and cannot be honoured. An address in use is not an error.
pub async fn start_embedded(
    io: &RealIo,
    config: &BrokerConfig,
    has_file: bool,
    addresses: &[SocketAddr],
) -> Result<Option<String>, String> {
    match config.entries.get(KEY).map(|value| value.trim()) {
        Some("") => Ok(None),
        Some(listen) => match start(io, config, listen, addresses, true).await {
            Ok(url) => Ok(Some(url)),
            Err(reason) => Err(format!("{KEY}: {reason}")),
        },
        None if has_file || !config.is_alone() => Ok(None),
        None => {
            let started = start(io, config, DEFAULT_LISTEN, addresses, false).await;
            Ok(started
                .inspect_err(|reason| info!("the console is off: {}", escape(reason)))
                .ok())
        }
    }
}

async fn start(
    io: &RealIo,
    config: &BrokerConfig,
    listen: &str,
    addresses: &[SocketAddr],
    is_configured: bool,
) -> Result<String, String> {
    let shown = if config.is_secret(KEY) {
        "[hidden]"
    } else {
        listen
    };
    let mut listen: ListenAddress = listen.parse().map_err(|it| format!("{shown}: {it}"))?;
    let properties = client_properties(config)?;
    let broker = addresses
        .first()
        .ok_or("this node has no client listener")?;
    let mut bound = listen.bind().await;
    if bound
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    {
        if is_configured {
            warn!("{KEY}: {} is in use; using a free port", escape(shown));
        }
        listen.port = 0;
        bound = listen.bind().await;
    }
    let socket = bound.map_err(|error| format!("{shown}: {error}"))?;
    let settings = Settings {
        bootstrap: browsable(*broker).to_string(),
        properties,
        listen,
        allowed_hosts: Vec::new(),
        read_only: false,
    };
    let started = super::start(io, socket, settings).await?;
    for warning in &started.warnings {
        warn!("{warning}");
    }
    Ok(started.url)
}

/// How a client connects to the node's first listener. The console never gets the node's own
/// credentials.
fn client_properties(config: &BrokerConfig) -> Result<ClientProperties, String> {
    let listener = config.listeners.first().filter(|_| config.roles.broker);
    let listener = listener.ok_or("this node is not a broker")?;
    let unsupported = |what: &str| {
        let name = &listener.name;
        format!("listener {name} {what}; run `ottla console --command-config FILE` instead")
    };
    let mut properties = ClientProperties::default();
    if listener.protocol.has_tls() {
        return Err(unsupported("uses TLS"));
    }
    if listener.protocol.has_sasl() {
        let key = "sasl.enabled.mechanisms";
        let own_key = format!("listener.name.{}.{key}", listener.name.to_lowercase());
        let enabled = config.entries.get(&own_key).or(config.entries.get(key));
        let mut names = enabled
            .into_iter()
            .flat_map(|it| it.split(',').map(str::trim));
        let name = names.find(|name| Mechanism::parse(name).is_some_and(access::takes_password));
        let name = name.ok_or_else(|| unsupported("enables neither PLAIN nor SCRAM"))?;
        properties.set("security.protocol", "SASL_PLAINTEXT");
        properties.set("sasl.mechanism", name);
    }
    Ok(properties)
}
