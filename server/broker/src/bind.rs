//! Binds the address of a listener.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ottla_io::{Io, Listener as _, Net};

use crate::{broker::StartError, settings::ListenerSettings};

/// How long a listener that was just removed may still hold its address.
const CLOSE_TIME: Duration = Duration::from_secs(1);

pub(crate) type ListenerOf<I> = <<I as Io>::Net as Net>::Listener;

/// Checks that the address can be bound.
pub(crate) async fn check<I: Io>(io: &I, settings: &ListenerSettings) -> Result<(), StartError> {
    if bind(io, settings).await.is_err() {
        io.sleep(CLOSE_TIME).await;
        bind(io, settings).await?;
    }
    Ok(())
}

pub(crate) async fn bind<I: Io>(
    io: &I,
    settings: &ListenerSettings,
) -> Result<(ListenerOf<I>, SocketAddr), StartError> {
    let resolve_failed = |source| StartError::Resolve {
        listener: Arc::clone(&settings.name),
        host: settings.host.clone(),
        source,
    };
    let listen_failed = |address, source| StartError::Listen {
        listener: Arc::clone(&settings.name),
        address,
        source,
    };
    let address = if settings.host.is_empty() {
        // On Linux this accepts IPv4 connections as well.
        let any = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), settings.port);
        match io.net().listen(any).await {
            Ok(listener) => {
                let bound = listener.local_addr();
                return Ok((
                    listener,
                    bound.map_err(|source| listen_failed(any, source))?,
                ));
            }
            Err(source)
                if matches!(
                    source.kind(),
                    io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
                ) =>
            {
                return Err(listen_failed(any, source));
            }
            // A system without IPv6.
            Err(_) => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), settings.port),
        }
    } else {
        let found = io.net().resolve(&settings.host, settings.port).await;
        let found = found.map_err(resolve_failed)?;
        // Prefer IPv4 for a name such as localhost, as Java does.
        let v4 = found.iter().find(|address| address.is_ipv4());
        *v4.or(found.first())
            .ok_or_else(|| resolve_failed(io::ErrorKind::NotFound.into()))?
    };
    let failed = |source| listen_failed(address, source);
    let listener = io.net().listen(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}
