//! A key store's private keys with their certificate chains, and the choice among them.

use std::{fmt, sync::Arc};

use ottla_core::security::certificates::{Purpose, Signed as _};
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    pki_types::PrivateKeyDer,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use x509_parser::{asn1_rs::FromDer as _, x509::X509Name};

use super::{
    TlsError, TlsFiles,
    asn1::Node,
    certificate::Certificate,
    names, pbe, signer,
    store::{Store, StoredKey},
};

struct Identity {
    key: Arc<CertifiedKey>,
    /// Starts with the key's own certificate.
    chain: Vec<Certificate>,
}

/// The usable keys of a key store; at least one.
pub(super) struct Identities(Vec<Identity>);

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identities")
    }
}

impl Identities {
    /// `None` if no key store is configured.
    pub(super) fn load(files: &TlsFiles) -> Result<Option<Self>, TlsError> {
        let Some((first, _)) = files.keystore.first() else {
            return Ok(None);
        };
        let settings = &files.settings;
        let (mut keys, mut certificates) = (Vec::new(), Vec::new());
        for (source, bytes) in &files.keystore {
            let store = Store::parse(bytes, settings.keystore_password.as_ref());
            let store = store.map_err(|cause| source.error(cause))?;
            keys.extend(store.keys);
            for (der, _) in store.certificates {
                certificates.push(Certificate::parse(&der).map_err(|cause| source.error(cause))?);
            }
        }
        let password = settings.key_password.as_ref();
        let password = password.or(settings.keystore_password.as_ref());
        let (mut usable, mut problem) = (Vec::new(), None);
        for key in keys {
            let key = decrypt(key, password.map(|it| it.expose()));
            match key.and_then(|key| Identity::new(&key, &certificates)) {
                Ok(identity) => usable.push(identity),
                Err(cause) => problem = problem.or(Some(cause)),
            }
        }
        match usable.is_empty() {
            true => Err(first.error(problem.as_deref().unwrap_or("the store has no private key"))),
            false => Ok(Some(Self(usable))),
        }
    }

    /// The certificate of each key.
    pub(super) fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.0.iter().map(|it| &it.chain[0])
    }

    /// The first key that suits the peer best. One that the peer will reject is still better than
    /// none, because both sides can then log the cause.
    fn choose(
        &self,
        schemes: &[SignatureScheme],
        purpose: Purpose,
        is_wanted: impl Fn(&Certificate) -> bool,
    ) -> Option<Arc<CertifiedKey>> {
        let best = self.0.iter().min_by_key(|it| {
            let cannot_sign = it.key.key.choose_scheme(schemes).is_none();
            let is_forbidden = !it.chain[0].claims.allows(purpose);
            (cannot_sign, is_forbidden, !it.chain.iter().any(&is_wanted))
        });
        best.map(|it| Arc::clone(&it.key))
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.choose(hello.signature_schemes(), Purpose::Server, |it| {
            hello
                .server_name()
                .is_some_and(|host| it.claims.is_for_host(host))
        })
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let issuers = issuers
            .iter()
            .filter_map(|der| X509Name::from_der(der).ok());
        let issuers: Vec<_> = issuers.map(|(_, name)| names::canonical(&name)).collect();
        self.choose(schemes, Purpose::Client, |it| {
            issuers.contains(&it.claims.issuer)
        })
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Identity {
    fn new(key: &PrivateKeyDer<'_>, certificates: &[Certificate]) -> Result<Self, String> {
        let pair = |certificate| Some((signer::load(key, certificate)?, certificate));
        let (key, mut last) = certificates.iter().find_map(pair).ok_or(
            "no certificate belongs to the private key, or the key is not RSA of 2048 to 8192 \
             bits, ECDSA on P-256, P-384 or P-521, or Ed25519",
        )?;
        let mut chain = vec![last.clone()];
        // A store may still have a CA's earlier certificate, with the same name.
        while let Some(issuer) = certificates
            .iter()
            .rev()
            .filter(|it| it.claims.subject == last.claims.issuer && !chain.contains(it))
            .filter(|it| last.is_signed_by(it) != Some(false))
            .max_by_key(|it| it.claims.not_after)
        {
            chain.push(issuer.clone());
            last = issuer;
        }
        let encoded = chain.iter().map(|it| it.der.clone().into()).collect();
        let key = Arc::new(CertifiedKey::new(encoded, key));
        Ok(Self { key, chain })
    }
}

fn decrypt(key: StoredKey, password: Option<&str>) -> Result<PrivateKeyDer<'static>, String> {
    Ok(match key {
        StoredKey::Pkcs8(der) => PrivateKeyDer::Pkcs8(der.into()),
        StoredKey::Pkcs1(der) => PrivateKeyDer::Pkcs1(der.into()),
        StoredKey::Sec1(der) => PrivateKeyDer::Sec1(der.into()),
        StoredKey::Encrypted(der) => {
            let [algorithm, encrypted] = Node(der).fields().ok_or("the key is malformed")?;
            let der = pbe::decrypt(&algorithm, &encrypted, password);
            let der =
                der.map_err(|cause| format!("the private key (ssl.key.password): {cause}"))?;
            PrivateKeyDer::Pkcs8(der.into())
        }
    })
}
