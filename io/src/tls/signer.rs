//! Private keys that sign handshakes. ring takes the common ones, and the RustCrypto crates take
//! P-521, RSA-PSS keys and the other sizes of RSA.

use std::{fmt, sync::Arc};

use p521::ecdsa::signature::Signer as _;
use rsa::pkcs1::{DecodeRsaPrivateKey as _, DecodeRsaPublicKey as _};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::ring::sign::any_supported_type,
    pki_types::PrivateKeyDer,
    sign::{Signer, SigningKey},
};
use yasna::Tag;

use super::{
    asn1::Node,
    certificate::Certificate,
    signature::{Algorithm, Hash, KeyKind, PublicKey, SCHEMES, with_hash},
};

/// The key, if it is supported and belongs to the certificate.
pub(super) fn load(
    key: &PrivateKeyDer<'_>,
    certificate: &Certificate,
) -> Option<Arc<dyn SigningKey>> {
    let own = |key: Arc<dyn SigningKey>| {
        (*key.public_key()? == *certificate.claims.key_info).then_some(key)
    };
    let public = &certificate.key;
    let secret = match (public.kind?, any_supported_type(key)) {
        (KeyKind::RsaPss, _) | (KeyKind::Rsa, Err(_)) => {
            let key = rsa::PrivateKey::from_pkcs1_der(&unwrapped(key)?).ok()?;
            let expected = rsa::PublicKey::from_pkcs1_der(&public.bytes).ok()?;
            (rsa::PublicKey::from(&key) == expected).then(|| Secret::Rsa(key.into()))?
        }
        (_, Ok(key)) => return own(key),
        (KeyKind::P521, _) => {
            let key = p521::ecdsa::SigningKey::from_slice(&scalar(key, public)?).ok()?;
            let expected = p521::ecdsa::VerifyingKey::from_sec1_bytes(&public.bytes).ok()?;
            (*key.verifying_key() == expected).then(|| Secret::P521(key.into()))?
        }
        _ => return own(any_supported_type(&with_public_key(key, public)?).ok()?),
    };
    Some(Arc::new(RareKey(secret, public.clone())))
}

/// The key in its algorithm's own format.
fn unwrapped(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let der = key.secret_der().to_vec();
    let PrivateKeyDer::Pkcs8(_) = key else {
        return Some(der);
    };
    let [_version, _algorithm, inner] = Node(der).fields()?;
    inner.octets()
}

/// The secret of an elliptic curve key, with its leading zeros.
fn scalar(key: &PrivateKeyDer<'_>, public: &PublicKey) -> Option<Vec<u8>> {
    let [_version, scalar] = Node(unwrapped(key)?).fields()?;
    let scalar = scalar.octets()?;
    let padding = vec![0; (public.bytes.len() / 2).checked_sub(scalar.len())?];
    Some([padding, scalar].concat())
}

/// Java stores an elliptic curve key without its public key, which ring needs.
fn with_public_key(key: &PrivateKeyDer<'_>, public: &PublicKey) -> Option<PrivateKeyDer<'static>> {
    let (scalar, point) = (scalar(key, public)?, &public.bytes);
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_bytes(&scalar);
            let tagged = fields.next();
            tagged.write_tagged(Tag::context(1), |it| {
                it.write_bitvec_bytes(point, point.len() * 8)
            });
        });
    });
    Some(PrivateKeyDer::Sec1(der.into()))
}

#[derive(Clone)]
enum Secret {
    Rsa(Arc<rsa::PrivateKey>),
    P521(Arc<p521::ecdsa::SigningKey>),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[derive(Debug)]
struct RareKey(Secret, PublicKey);

impl SigningKey for RareKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let Self(secret, public) = self;
        let (scheme, algorithm, _) = SCHEMES.into_iter().find(|(scheme, algorithm, kind)| {
            public.kind == Some(*kind) && public.allows(*algorithm) && offered.contains(scheme)
        })?;
        Some(Box::new(RareSigner(secret.clone(), scheme, algorithm)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0 {
            Secret::Rsa(_) => SignatureAlgorithm::RSA,
            Secret::P521(_) => SignatureAlgorithm::ECDSA,
        }
    }
}

#[derive(Debug)]
struct RareSigner(Secret, SignatureScheme, Algorithm);

impl Signer for RareSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match (&self.0, self.2) {
            (Secret::Rsa(key), Algorithm::Pss(hash, _)) => {
                with_hash!(hash, D => key.pss_sign::<D>(message).ok())
            }
            (Secret::Rsa(key), Algorithm::Pkcs1(hash)) => {
                with_hash!(hash, D => key.pkcs1v15_sign::<D>(message).ok())
            }
            (Secret::Rsa(_), _) => None,
            (Secret::P521(key), _) => {
                let signature: Option<p521::ecdsa::DerSignature> = key.try_sign(message).ok();
                signature.map(|it| it.as_bytes().to_vec())
            }
        };
        signature.ok_or_else(|| Error::General("the private key cannot sign".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}
