//! Decides whether a peer's certificate is trusted.
//!
//! | certificate | trusted if it is valid now, and |
//! | --- | --- |
//! | in the trust store itself | always, even if it is a CA's |
//! | X.509 version 1, or marked as a CA's | a CA in the trust store has signed it, directly or through one intermediate CA, and neither has name constraints |
//! | any other | webpki finds a chain to a CA in the trust store |
//!
//! webpki rejects the first two, but Java accepts them and Kafka's guides produce them. As in Java,
//! a certificate in the trust store that is not a CA's cannot vouch for others.

use std::{fmt, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{ClientAuth, TlsError, TlsFiles, certificate::Certificate, store::Store};

/// The presented certificates among which an issuer is looked for. Each may cost a signature check.
const INTERMEDIATES_MAX: usize = 8;

pub(super) struct Verifier {
    trusted: Vec<Certificate>,
    authorities: Arc<RootCertStore>,
    /// `None` if there is no CA.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
    client_auth: ClientAuth,
    verifies_host: bool,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl Verifier {
    /// Without a trust store, the system's CAs are trusted.
    pub(super) fn new(files: &TlsFiles, provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let mut trusted = Vec::new();
        for (source, bytes) in &files.truststore {
            let store = Store::parse(bytes, files.settings.truststore_password.as_ref());
            let certificates = store.map_err(|cause| source.error(cause))?.certificates;
            for (der, _) in certificates.iter().filter(|(_, is_trusted)| *is_trusted) {
                trusted.push(Certificate::parse(der).map_err(|cause| source.error(cause))?);
            }
            if trusted.is_empty() {
                return Err(source.error("the store has no certificate"));
            }
        }
        if files.truststore.is_empty() {
            let system = rustls_native_certs::load_native_certs().certs;
            trusted.extend(system.iter().filter_map(|der| Certificate::parse(der).ok()));
        }
        let mut authorities = RootCertStore::empty();
        let signers = trusted.iter().filter(|it| it.is_authority);
        authorities.add_parsable_certificates(signers.map(|it| it.der[..].into()));
        let authorities = Arc::new(authorities);
        let clients =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
        Ok(Self {
            trusted,
            authorities,
            clients: clients.build().ok(),
            algorithms: provider.signature_verification_algorithms,
            client_auth: files.settings.client_auth,
            verifies_host: files.settings.verifies_host,
        })
    }

    /// Applies the table above. `chain` is webpki's check.
    fn verify(
        &self,
        certificate: &Certificate,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        chain: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let now = now.as_secs().cast_signed();
        if now < *certificate.validity.start() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > *certificate.validity.end() {
            return Err(CertificateError::Expired.into());
        }
        if self.trusted.iter().any(|it| it.der == certificate.der) {
            return Ok(());
        }
        if !certificate.is_authority {
            return chain();
        }
        let is_anchored = |it: &Certificate| self.trusted.iter().any(|ca| self.has_issued(ca, it));
        let presented = intermediates.iter().take(INTERMEDIATES_MAX);
        // Only the trust store can make a version 1 certificate a CA's.
        let mut issuers = presented
            .filter_map(|der| parse(der).ok())
            .filter(|it| !it.is_version_1 && it.validity.contains(&now));
        match is_anchored(certificate)
            || issuers.any(|it| is_anchored(&it) && self.has_issued(&it, certificate))
        {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn has_issued(&self, issuer: &Certificate, certificate: &Certificate) -> bool {
        let algorithms = self.algorithms.all.iter().copied();
        let algorithms =
            algorithms.filter(|it| *it.signature_alg_id() == *certificate.signature_algorithm);
        issuer.is_authority
            && !issuer.has_name_constraints
            && issuer.subject == certificate.issuer
            && is_signed_by(
                issuer,
                algorithms,
                &certificate.signed,
                &certificate.signature,
            )
    }

    fn verify_tls12(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> Verdict {
        let schemes = self.algorithms.mapping.iter();
        let algorithms = schemes.filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = algorithms.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match is_signed_by(&parse(der)?, algorithms, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13(&self, message: &[u8], der: &[u8], signed: &DigitallySignedStruct) -> Verdict {
        let key = parse(der)?.key_info.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

type Verdict = Result<HandshakeSignatureValid, Error>;

fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(|_| CertificateError::BadEncoding.into())
}

fn is_signed_by(
    signer: &Certificate,
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let mut usable = algorithms.filter(|it| *it.public_key_alg_id() == *signer.key_algorithm);
    usable.any(|it| it.verify_signature(&signer.key, message, signature).is_ok())
}

/// The methods that the two verifier traits share.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Verdict {
            self.verify_tls12(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Verdict {
            self.verify_tls13(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = parse(der)?;
        self.verify(&certificate, intermediates, now, || {
            let (parsed, roots) = (ParsedCertificate::try_from(der)?, &self.authorities);
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )
        })?;
        let has_name = || match name {
            ServerName::DnsName(name) => certificate.has_dns_name(name.as_ref()),
            _ => ParsedCertificate::try_from(der)
                .is_ok_and(|it| verify_server_name(&it, name).is_ok()),
        };
        match !self.verifies_host || has_name() {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::NotValidForName.into()),
        }
    }

    signature_methods!();
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::None
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    /// Without hints a client sends its certificate even if it is not trusted, so that the log can
    /// give that cause.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match (self.client_auth, &self.clients) {
            // A client with another CA's certificate must still be able to connect anonymously.
            (ClientAuth::Requested, Some(clients))
                if self.trusted.iter().all(|it| it.is_authority) =>
            {
                clients.root_hint_subjects()
            }
            _ => &[],
        }
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(&parse(der)?, intermediates, now, || match &self.clients {
            Some(clients) => clients
                .verify_client_cert(der, intermediates, now)
                .map(drop),
            None => Err(CertificateError::UnknownIssuer.into()),
        })?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}
