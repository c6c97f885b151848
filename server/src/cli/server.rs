//! `ottla server`, and `ottla` alone: runs a broker until SIGTERM or SIGINT.

mod systemd;

use std::{fs, io::Write, process::ExitCode};

use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::text::escape;
use ottla_io::{
    Spawn as _,
    host::HostIo,
    real::{self, DirectIo, RealIo},
};
use ottla_node::Node;
use ottla_tools::{
    config_file,
    logging::log_to_stderr,
    node_config::{ServerArgs, advertise, sources, volume},
    tool,
};
use tracing::{error, info, warn};

use super::metrics_http::Monitor;

/// Runs a broker until it stops. A start-up failure prints one line on standard error.
pub(crate) fn run(args: &ServerArgs) -> ExitCode {
    let sources::Loaded {
        mut config,
        is_trial,
        log_level,
    } = match sources::load(args) {
        Ok(loaded) => loaded,
        Err(reason) => return fail(&reason),
    };
    let level = log_level.unwrap_or(if is_trial { "warn" } else { "info" });
    let loggers = log_to_stderr(level, config.log_format);
    for warning in config.warnings() {
        warn!("{}", escape(&warning));
    }
    if volume::is_unset(&config) {
        warn!("log.dirs is not set, so the data is in /tmp, which the system may clear");
    }
    if let Err(reason) = check_default_store(&config) {
        return fail(reason);
    }
    advertise(&mut config);
    let mut settings = BrokerSettings::new(&config);
    settings.loggers = loggers;
    settings
        .security
        .set_environment(std::sync::Arc::new(config_file::Host));
    match real::run(|io| serve(io, config, settings, is_trial)) {
        Ok(code) => code,
        Err(error) => fail(&format!("cannot start the runtime: {error}")),
    }
}

/// The default object store is next to the log directory. If that is a container's volume, the
/// store would disappear with the container.
fn check_default_store(config: &BrokerConfig) -> Result<(), &'static str> {
    use std::os::unix::fs::MetadataExt as _;

    let url = config.entries.get("ottla.remote.storage.url");
    let is_default = config.remote_storage.is_some() && url.is_none_or(|it| it.is_empty());
    let device = |path: &str| {
        config.log_dirs[0]
            .join(path)
            .metadata()
            .ok()
            .map(|it| it.dev())
    };
    match is_default && device(".") != device("..") {
        true => Err(
            "set ottla.remote.storage.url: the log directory is a mount point, so the default folder next to it may not be durable",
        ),
        false => Ok(()),
    }
}

async fn serve(
    io: RealIo,
    config: BrokerConfig,
    mut settings: BrokerSettings,
    is_trial: bool,
) -> ExitCode {
    // Install the handlers before opening anything, so that any later signal causes a clean
    // shutdown.
    let mut termination = match io.termination() {
        Ok(termination) => termination,
        Err(error) => return fail(&format!("cannot install signal handlers: {error}")),
    };
    io.use_direct_io(match config.direct_io {
        true => DirectIo::WhereCheaper,
        false => DirectIo::Never,
    });
    if let Some(tiered) = &mut settings.tiered {
        info!(store = ?tiered.location, "tiered storage is enabled");
        match ottla_tools::tiered::open_store(&io, &tiered.location) {
            Ok(store) => tiered.store = Some(store),
            Err(error) => return fail(&format!("ottla.remote.storage.url: {error}")),
        }
    }
    let monitor = match Monitor::start(&io, &config).await {
        Ok(monitor) => monitor,
        Err(reason) => return fail(&reason),
    };
    let running = match Node::start(HostIo::new(io.clone()), settings).await {
        Ok(running) => running,
        Err(error) => return fail(&error.to_string()),
    };
    monitor.attach(&running);
    let console = ottla_console::start_embedded(&io, &config, !is_trial, running.addresses());
    let console = match console.await {
        Ok(url) => url,
        Err(reason) => {
            running.shutdown().await;
            return fail(&reason);
        }
    };
    if let Err(error) = print_banner(&config, &running, console.as_deref()) {
        info!(%error, "cannot write the start-up banner to standard output");
    }
    if systemd::is_listening() {
        let broker = std::sync::Arc::clone(running.broker());
        let notify = async move {
            broker.wait_until_ready().await;
            systemd::notify("READY=1");
        };
        io.spawn_detached("systemd", Box::pin(notify));
    }
    let code = tokio::select! {
        biased;
        () = termination.requested() => ExitCode::SUCCESS,
        reason = running.failed() => {
            error!(%reason, "fatal error; stopping this node");
            ExitCode::FAILURE
        }
    };
    info!("shutting down");
    systemd::notify("STOPPING=1");
    let broker = std::sync::Arc::clone(running.broker());
    running.shutdown().await;
    if broker.storage.has_failed_shutdown() {
        error!("shut down, but not cleanly; the next start recovers the logs");
        return ExitCode::FAILURE;
    }
    info!("shut down");
    code
}

/// Prints the addresses, the log directories and example commands for a first-time user.
fn print_banner(
    config: &BrokerConfig,
    running: &Node,
    console: Option<&str>,
) -> std::io::Result<()> {
    let addresses: Vec<String> = running
        .addresses()
        .iter()
        .map(ToString::to_string)
        .collect();
    let log_dirs: Vec<String> = config
        .log_dirs
        .iter()
        .map(|dir| fs::canonicalize(dir).unwrap_or_else(|_| dir.clone()))
        .map(|dir| dir.display().to_string())
        .collect();
    // The client commands default to 127.0.0.1:9092.
    let mut flags = match running.addresses().first() {
        Some(at) if at.port() == 9092 && (at.ip().is_unspecified() || is_default(at.ip())) => {
            String::new()
        }
        Some(at) if at.ip().is_unspecified() => {
            format!(" --bootstrap-server 127.0.0.1:{}", at.port())
        }
        Some(at) => format!(" --bootstrap-server {at}"),
        None => String::new(),
    };
    if config
        .listeners
        .first()
        .is_some_and(|it| it.protocol.has_tls() || it.protocol.has_sasl())
    {
        flags.push_str(" --command-config FILE");
    }
    let ottla = tool::program_name();
    let cluster = running.broker().metadata.cache.cluster_id().clone();
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "Ottla {} (Apache Kafka 4.4 protocol)",
        env!("CARGO_PKG_VERSION")
    )?;
    writeln!(out, "  listening  {}", addresses.join(", "))?;
    if let Some(url) = console {
        writeln!(out, "  console    {url}")?;
    }
    writeln!(out, "  data       {}", escape(&log_dirs.join(", ")))?;
    writeln!(
        out,
        "  cluster    {} (node {})",
        escape(&cluster),
        config.node_id
    )?;
    if config.roles.broker {
        writeln!(
            out,
            "  produce    echo hello | {ottla} produce greetings{flags}"
        )?;
        writeln!(
            out,
            "  consume    {ottla} consume greetings --from-beginning{flags}"
        )?;
    }
    writeln!(out, "  stop       Ctrl-C")?;
    out.flush()
}

fn is_default(ip: std::net::IpAddr) -> bool {
    ip == std::net::Ipv4Addr::LOCALHOST
}

fn fail(reason: &str) -> ExitCode {
    eprintln!("ottla: {}", escape(reason));
    ExitCode::FAILURE
}
