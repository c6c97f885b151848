//! Checks the peer of an open connection again after the stores have changed.

use std::{io, sync::atomic::Ordering};

use rustls::{
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::ClientCertVerifier as _,
};

use super::{HandshakeError, Tls};

/// The stores under which a peer was last found trusted.
pub(super) struct Admission {
    tls: Tls,
    version: u64,
    /// `None` if the peer is a client.
    server: Option<ServerName<'static>>,
    /// The time of the handshake. A connection may outlive its peer's certificate.
    at: UnixTime,
}

impl Admission {
    /// Must precede the handshake's read of the stores, so that no change is missed.
    pub(super) fn begin(
        tls: &Tls,
        server: Option<ServerName<'static>>,
    ) -> Result<Self, HandshakeError> {
        let version = tls.version.load(Ordering::Acquire);
        if tls.is_suspended() {
            return Err(HandshakeError::Rejected(
                "the listener's stores are unusable".into(),
            ));
        }
        Ok(Self {
            tls: tls.clone(),
            version,
            server,
            at: UnixTime::now(),
        })
    }

    /// Fails if the current stores would have rejected a handshake with `chain`.
    pub(super) fn renew(&mut self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let version = self.tls.version.load(Ordering::Acquire);
        if version == self.version {
            return Ok(());
        }
        let context = self.tls.context();
        let verifier = &context.verifier;
        let is_trusted = match (chain.split_first(), &self.server) {
            (Some((leaf, rest)), Some(name)) => verifier
                .verify_server_cert(leaf, rest, name, &[], self.at)
                .is_ok(),
            (Some((leaf, rest)), None) => {
                verifier.offer_client_auth()
                    && verifier.verify_client_cert(leaf, rest, self.at).is_ok()
            }
            (None, server) => server.is_none() && !verifier.client_auth_mandatory(),
        };
        if !is_trusted || context.is_suspended {
            let cause = "the new TLS stores do not trust the peer";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause));
        }
        self.version = version;
        Ok(())
    }
}
