//! A key store's private key and its certificate chain.

use std::sync::Arc;

use rustls::{
    crypto::ring::sign::any_supported_type,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SigningKey},
};
use yasna::Tag;

use super::{
    TlsError, TlsFiles,
    asn1::Node,
    certificate::Certificate,
    pbe,
    store::{Store, StoredKey},
};

const EC_PUBLIC_KEY: &str = "1.2.840.10045.2.1";

pub(super) struct Identity {
    pub(super) key: CertifiedKey,
    pub(super) certificate: Certificate,
}

impl Identity {
    /// Uses the first key of the key store. `None` if no key store is configured.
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
        let key = match keys.into_iter().next() {
            Some(key) => decrypt(key, password.map(|it| it.expose())),
            None => Err("the store has no private key".to_owned()),
        };
        let identity = key.and_then(|key| Self::new(&key, &certificates));
        identity.map(Some).map_err(|cause| first.error(cause))
    }

    fn new(key: &PrivateKeyDer<'_>, certificates: &[Certificate]) -> Result<Self, String> {
        let pair = |certificate| Some((signing_key(key, certificate)?, certificate));
        let (key, certificate) = certificates.iter().find_map(pair).ok_or(
            "no certificate belongs to the private key, or the key is not RSA of 2048 to 4096 \
             bits, ECDSA on P-256 or P-384, or Ed25519",
        )?;
        let mut chain = vec![certificate];
        while let Some(issuer) = certificates.iter().find(|other| {
            other.subject == chain[chain.len() - 1].issuer
                && chain.iter().all(|known| known.der != other.der)
        }) {
            chain.push(issuer);
        }
        let chain = chain.into_iter().map(|it| it.der.clone().into()).collect();
        Ok(Self {
            key: CertifiedKey::new(chain, key),
            certificate: certificate.clone(),
        })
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

/// The key, if it is supported and belongs to the certificate.
fn signing_key(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<Arc<dyn SigningKey>> {
    let loaded = any_supported_type(key).ok();
    let key = loaded.or_else(|| any_supported_type(&with_public_key(key, certificate)?).ok())?;
    (*key.public_key()? == *certificate.key_info).then_some(key)
}

/// Java stores an elliptic curve key without its public key, which ring needs.
fn with_public_key(
    key: &PrivateKeyDer<'_>,
    certificate: &Certificate,
) -> Option<PrivateKeyDer<'static>> {
    let [_version, algorithm, inner] = Node(key.secret_der().to_vec()).fields()?;
    let [algorithm] = algorithm.fields()?;
    let inner = inner
        .octets()
        .filter(|_| algorithm.oid().as_deref() == Some(EC_PUBLIC_KEY))?;
    let [_version, scalar] = Node(inner).fields()?;
    let (scalar, point) = (scalar.octets()?, &certificate.key);
    let padding = vec![0; (point.len() / 2).checked_sub(scalar.len())?];
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_bytes(&[padding, scalar].concat());
            let tagged = fields.next();
            tagged.write_tagged(Tag::context(1), |it| {
                it.write_bitvec_bytes(point, point.len() * 8)
            });
        });
    });
    Some(PrivateKeyDer::Sec1(der.into()))
}
