//! `ottla console`: a web console for any Kafka cluster.
//!
//! The browser loads the static files of `web/` and calls the JSON operations of `api`. Every
//! operation is an ordinary client request, so the cluster's ACLs apply.
#![doc(hidden)]

mod access;
mod api;
mod assets;
mod embedded;
mod error;
mod guard;
mod http;
mod identity;
mod listener;
mod records;
mod sessions;

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::ExitCode,
    sync::Arc,
};

use axum::http::{HeaderMap, header};
use clap::Args;
use ottla_client::security::ClientProperties;
use ottla_io::{Spawn, real::RealIo};
use ottla_tools::{
    connection::Cluster,
    tool::{self, Failure},
};
use tokio::net::TcpListener;

use self::{
    access::Access, guard::HostPolicy, http::Console, identity::Target, listener::ListenAddress,
};
pub use self::{embedded::start_embedded, listener::LimitedListener};

/// Not 8080, which the developer's own application probably uses.
const DEFAULT_LISTEN: &str = "127.0.0.1:9080";

/// Serves the web console.
#[derive(Debug, Args)]
pub struct ConsoleArgs {
    #[command(flatten)]
    cluster: Cluster,
    /// The address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_LISTEN)]
    listen: ListenAddress,
    /// Reject every operation that changes the cluster.
    #[arg(long)]
    read_only: bool,
    /// Also accept this name in the Host header, such as a reverse proxy's; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = guard::parse_host_name)]
    allow_host: Vec<String>,
}

/// What a console needs besides its socket.
struct Settings {
    bootstrap: String,
    properties: ClientProperties,
    listen: ListenAddress,
    allowed_hosts: Vec<String>,
    read_only: bool,
}

/// A console that is accepting connections.
struct Started {
    /// The address to open, with the access token if there is one.
    url: String,
    warnings: Vec<String>,
}

pub fn run(args: ConsoleArgs) -> ExitCode {
    tool::run(|io| async move {
        let mut termination = io.termination()?;
        let (bootstrap, properties) = args.cluster.settings()?;
        let socket = args.listen.bind().await.map_err(|error| {
            Failure::new(format!("cannot listen on {}: {error}", args.listen))
                .hint("choose another address with --listen HOST:PORT")
        })?;
        let settings = Settings {
            bootstrap: bootstrap.clone(),
            properties,
            listen: args.listen,
            allowed_hosts: args.allow_host,
            read_only: args.read_only,
        };
        let started = start(&io, socket, settings).await.map_err(Failure::new)?;
        for warning in &started.warnings {
            tool::warn(warning);
        }
        let mode = if args.read_only { " (read-only)" } else { "" };
        tool::print(&format!("Ottla {}{mode}", env!("CARGO_PKG_VERSION")))?;
        tool::print(&format!("  cluster    {bootstrap}"))?;
        tool::print(&format!("  console    {}", started.url))?;
        tool::print("  stop       Ctrl-C")?;
        termination.requested().await;
        Ok(())
    })
}

/// Serves the console of a plaintext cluster on a loopback socket, and returns its URL.
pub async fn start_on_loopback(
    io: &RealIo,
    socket: TcpListener,
    bootstrap: String,
) -> Result<String, String> {
    let bound = socket.local_addr().map_err(|error| error.to_string())?;
    let settings = Settings {
        bootstrap,
        properties: ClientProperties::default(),
        listen: bound.to_string().parse()?,
        allowed_hosts: Vec::new(),
        read_only: false,
    };
    Ok(start(io, socket, settings).await?.url)
}

/// Whether a request to a loopback socket names that socket, and does not come from a web page.
pub fn is_from_local_program(headers: &HeaderMap) -> bool {
    let hosts = HostPolicy::new(Ipv4Addr::LOCALHOST.into(), "localhost", Vec::new());
    hosts.check(headers).is_ok() && !headers.contains_key(header::ORIGIN)
}

/// Serves `socket` until the process exits. Connects to the cluster only when a page needs it.
async fn start(io: &RealIo, socket: TcpListener, settings: Settings) -> Result<Started, String> {
    let bound = socket.local_addr().map_err(|error| error.to_string())?;
    let hosts = HostPolicy::new(bound.ip(), &settings.listen.host, settings.allowed_hosts);
    let target = Target::new(io, settings.bootstrap, &settings.properties)?;
    let access = Access::new(&target, &settings.properties, hosts.is_exposed()).await?;
    let mut warnings = Vec::from_iter(access.warning(&settings.properties));
    if !bound.ip().is_loopback() {
        warnings.push(format!(
            "the console serves unencrypted HTTP on {bound}; put a TLS proxy in front of it"
        ));
    }
    let url = match access.token() {
        Some(token) => format!("http://{}/#/?token={token}", browsable(bound)),
        None => format!("http://{}", browsable(bound)),
    };
    let console = Console::new(target, access, hosts, bound.port(), settings.read_only);
    let serving = http::serve(Arc::new(console), socket);
    io.spawn_detached("console", Box::pin(serving));
    Ok(Started { url, warnings })
}

/// Replaces a wildcard address with the loopback address of its family.
fn browsable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}
