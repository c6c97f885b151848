//! What precedes a connection's first frame: its address's connection quota, and TLS.

use std::net::IpAddr;

use ottla_core::{
    limits::{AUTHENTICATION_TIMEOUT, KEYSTORE_CHECK_INTERVAL},
    quota::Limit,
    security::Principal,
};
use ottla_io::{
    Io, Stream,
    tls::{HandshakeError, Transport},
};

use super::close_reason::CloseReason;
use crate::{broker::Broker, context::ConnectionInfo, security::ListenerSecurity};

/// Holds a connection that exceeds `connection_creation_rate` for a while, and then fails
/// (KIP-612).
pub(super) async fn check_creation_rate<I: Io>(
    broker: &Broker<I>,
    ip: IpAddr,
) -> Result<(), CloseReason> {
    let cache = &broker.metadata.cache;
    let limit = cache
        .has_quotas()
        .then(|| Limit::of_address(&cache.image(), ip));
    let Some(limit) = limit.flatten() else {
        return Ok(());
    };
    let admitted = broker
        .quotas
        .usage()
        .admit_connection(broker.io.now().monotonic, &limit);
    if let Err(delay) = admitted {
        broker.io.sleep(delay).await;
        return Err(CloseReason::CreationRate);
    }
    Ok(())
}

/// Performs the TLS handshake, if the listener has one. Sets the connection's principal, unless
/// SASL does that later.
pub(super) async fn secure<I: Io, S: Stream>(
    io: &I,
    security: Option<&ListenerSecurity>,
    info: &ConnectionInfo,
    stream: S,
) -> Result<Transport<S>, CloseReason> {
    let (mut principal, has_sasl) = (Principal::anonymous(), info.client.protocol.has_sasl());
    let transport = match security.and_then(|security| security.tls.as_ref()) {
        None => Transport::plaintext(stream),
        Some(listener) => {
            let accepted = io.timeout(
                AUTHENTICATION_TIMEOUT,
                Box::pin(listener.tls.accept(stream)),
            );
            let (transport, subject) = match accepted.await {
                None => return Err(CloseReason::AuthenticationTimeout),
                Some(Ok(accepted)) => accepted,
                // Health checks and the controller's probes connect and close.
                Some(Err(HandshakeError::Io(error))) => return Err(error.into()),
                Some(Err(error)) => return Err(CloseReason::Tls(error.to_string())),
            };
            if let Some(subject) = subject.filter(|_| !has_sasl) {
                let cause = || format!("no rule of ssl.principal.mapping.rules matches {subject}");
                let mapped = listener.rules.principal(&subject);
                principal = mapped.ok_or_else(|| CloseReason::Tls(cause()))?;
            }
            transport
        }
    };
    if !has_sasl {
        info.authenticate(principal);
    }
    Ok(transport)
}

/// Applies changes of the TLS stores: of their files, and of this node's dynamic configuration.
pub(super) async fn watch_stores<I: Io>(broker: &Broker<I>) {
    let metadata = &broker.metadata;
    let mut image = metadata.cache.watch_image();
    loop {
        let applied = metadata.own_configs();
        broker.reload_tls_stores().await;
        let changed =
            async { while metadata.own_configs() == applied && image.changed().await.is_ok() {} };
        broker.io.timeout(KEYSTORE_CHECK_INTERVAL, changed).await;
    }
}
