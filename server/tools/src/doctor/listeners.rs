//! Checks the addresses in a node's configuration.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use ottla::config::BrokerConfig;
use ottla_core::config::listeners::Listener;
use ottla_io::{Clock as _, Io as _, Net as _, real::RealIo};

use super::findings::Findings;
use crate::health::address;

/// The limit for a name lookup, and for a connection.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn name(listener: &Listener) -> String {
    format!(
        "{}://{}",
        listener.name,
        address(&listener.host, listener.port)
    )
}

async fn resolve(io: &RealIo, listener: &Listener) -> io::Result<Vec<SocketAddr>> {
    let resolved = io.net().resolve(&listener.host, listener.port);
    io.timeout(TIMEOUT, resolved)
        .await
        .ok_or(ErrorKind::TimedOut)?
}

/// Whether an address belongs to this machine. Binding an ephemeral port sends nothing.
fn is_local(address: &SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}

pub(super) async fn check(io: &RealIo, config: &BrokerConfig, findings: &mut Findings) {
    let bound: Vec<&Listener> = config
        .listeners
        .iter()
        .chain(&config.controller_listeners)
        .collect();
    for listener in &bound {
        let name = name(listener);
        if !listener.host.is_empty()
            && !resolve(io, listener)
                .await
                .is_ok_and(|it| it.iter().any(is_local))
        {
            let message =
                format!("the node cannot listen on {name}: not an address of this machine");
            let remedy =
                "use a local address in listeners, and the public one in advertised.listeners";
            findings.error("listeners", message, remedy);
        }
        if !is_loopback(&listener.host) && !listener.protocol.has_tls() {
            let message = format!("{name} accepts unencrypted connections from the network");
            let remedy = "use SSL or SASL_SSL, or restrict the port with a firewall";
            findings.warning("security", message, remedy);
        }
    }
    for listener in config
        .advertised_listeners
        .iter()
        .chain(&config.advertised_controller)
    {
        // The node chooses the port of such a listener when it starts.
        if listener.port == 0 {
            continue;
        }
        let own = bound.iter().find(|it| it.name == listener.name);
        if is_loopback(&listener.host) && own.is_some_and(|it| !is_loopback(&it.host)) {
            findings.warning(
                "listeners",
                format!(
                    "{} is advertised, so other machines cannot use the listener",
                    name(listener)
                ),
                "put a name that all clients and nodes can reach in advertised.listeners",
            );
        }
        check_advertised(io, listener, own.map(|it| it.port), findings).await;
    }
}

async fn check_advertised(
    io: &RealIo,
    listener: &Listener,
    bound_port: Option<u16>,
    findings: &mut Findings,
) {
    let name = name(listener);
    let addresses = match resolve(io, listener).await {
        Ok(addresses) => addresses,
        Err(error) => {
            let message = format!("the advertised {name} does not resolve: {error}");
            return findings.error("listeners", message, "correct advertised.listeners or DNS");
        }
    };
    let mut failure = io::Error::from(ErrorKind::NotFound);
    for address in &addresses {
        match io.timeout(TIMEOUT, io.net().connect(*address)).await {
            Some(Ok(_)) => {
                return findings.ok(
                    "listeners",
                    format!("the advertised {name} accepts connections"),
                );
            }
            Some(Err(error)) => failure = error,
            None => failure = ErrorKind::TimedOut.into(),
        }
    }
    let is_own = bound_port == Some(listener.port) && addresses.iter().any(is_local);
    if is_own && failure.kind() == ErrorKind::ConnectionRefused {
        let message = format!("the advertised {name} is local, and no node is listening there yet");
        return findings.ok("listeners", message);
    }
    findings.warning(
        "listeners",
        format!("cannot connect to the advertised {name}: {failure}"),
        "if the node is running, correct advertised.listeners, the port forwarding or the firewall",
    );
}
