//! Checks the signatures of certificates and handshakes. ring checks the common ones, and the
//! slower RustCrypto crates check the rest.

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::signature::{self as fast, UnparsedPublicKey, VerificationAlgorithm};
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rustls::SignatureScheme as Scheme;
use sha2::Digest as _;
use x509_parser::{
    asn1_rs::{FromDer as _, Oid},
    num_bigint::BigUint,
    public_key,
    signature_algorithm::RsaSsaPssParams,
    x509::{AlgorithmIdentifier, SubjectPublicKeyInfo},
};

use self::{
    Algorithm::{Ecdsa, Pkcs1, Pss},
    Hash::{Sha224, Sha256, Sha384, Sha512},
};

const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const ED25519: &str = "1.3.101.112";

/// A shorter key is weak, and a longer one is slow to check.
const RSA_BITS: std::ops::RangeInclusive<u64> = 2047..=8192;

/// The handshake's signature schemes in order of preference, each with its key in TLS 1.3. rustls
/// has no names for those of RSA-PSS keys.
pub(super) const SCHEMES: [(Scheme, Algorithm, KeyKind); 13] = [
    (Scheme::ECDSA_NISTP256_SHA256, Ecdsa(Sha256), KeyKind::P256),
    (Scheme::ECDSA_NISTP384_SHA384, Ecdsa(Sha384), KeyKind::P384),
    (Scheme::ECDSA_NISTP521_SHA512, Ecdsa(Sha512), KeyKind::P521),
    (Scheme::ED25519, Algorithm::Ed25519, KeyKind::Ed25519),
    (Scheme::RSA_PSS_SHA256, Pss(Sha256, 32), KeyKind::Rsa),
    (Scheme::RSA_PSS_SHA384, Pss(Sha384, 48), KeyKind::Rsa),
    (Scheme::RSA_PSS_SHA512, Pss(Sha512, 64), KeyKind::Rsa),
    (Scheme::Unknown(0x0809), Pss(Sha256, 32), KeyKind::RsaPss),
    (Scheme::Unknown(0x080a), Pss(Sha384, 48), KeyKind::RsaPss),
    (Scheme::Unknown(0x080b), Pss(Sha512, 64), KeyKind::RsaPss),
    (Scheme::RSA_PKCS1_SHA256, Pkcs1(Sha256), KeyKind::Rsa),
    (Scheme::RSA_PKCS1_SHA384, Pkcs1(Sha384), KeyKind::Rsa),
    (Scheme::RSA_PKCS1_SHA512, Pkcs1(Sha512), KeyKind::Rsa),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hash {
    Sha224,
    Sha256,
    Sha384,
    Sha512,
}

/// Evaluates `$body` with `$name` as the type of `$hash`.
macro_rules! with_hash {
    ($hash:expr, $name:ident => $body:expr) => {
        with_hash!($hash, $name => $body; Sha224 Sha256 Sha384 Sha512)
    };
    ($hash:expr, $name:ident => $body:expr; $($each:ident)*) => {
        match $hash {
            $(Hash::$each => {
                type $name = sha2::$each;
                $body
            })*
        }
    };
}
pub(super) use with_hash;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Pkcs1(Hash),
    /// With the length of the salt.
    Pss(Hash, u16),
    Ecdsa(Hash),
    Ed25519,
}

impl Algorithm {
    pub(super) fn of_certificate(identifier: &AlgorithmIdentifier<'_>) -> Option<Self> {
        Some(match &*identifier.algorithm.to_id_string() {
            "1.2.840.113549.1.1.11" => Pkcs1(Sha256),
            "1.2.840.113549.1.1.12" => Pkcs1(Sha384),
            "1.2.840.113549.1.1.13" => Pkcs1(Sha512),
            "1.2.840.113549.1.1.14" => Pkcs1(Sha224),
            "1.2.840.10045.4.3.1" => Ecdsa(Sha224),
            "1.2.840.10045.4.3.2" => Ecdsa(Sha256),
            "1.2.840.10045.4.3.3" => Ecdsa(Sha384),
            "1.2.840.10045.4.3.4" => Ecdsa(Sha512),
            ED25519 => Self::Ed25519,
            RSA_PSS => {
                let parameters = RsaSsaPssParams::try_from(identifier.parameters.as_ref()?).ok()?;
                let hash = parameters.hash_algorithm_oid();
                let hash = match &*hash.to_id_string() {
                    _ if parameters.mask_gen_algorithm().ok()?.hash != *hash => return None,
                    "2.16.840.1.101.3.4.2.1" => Sha256,
                    "2.16.840.1.101.3.4.2.2" => Sha384,
                    "2.16.840.1.101.3.4.2.3" => Sha512,
                    "2.16.840.1.101.3.4.2.4" => Sha224,
                    _ => return None,
                };
                Pss(hash, parameters.salt_length().try_into().ok()?)
            }
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKind {
    Rsa,
    RsaPss,
    P256,
    P384,
    P521,
    Ed25519,
}

#[derive(Clone, Debug)]
pub(super) struct PublicKey {
    /// `None` if it is not supported.
    pub(super) kind: Option<KeyKind>,
    pub(super) bytes: Vec<u8>,
    /// An RSA-PSS key may name its hash and its shortest salt.
    restriction: Option<Algorithm>,
}

impl PublicKey {
    pub(super) fn new(info: &SubjectPublicKeyInfo<'_>) -> Self {
        let bytes = info.subject_public_key.data.to_vec();
        let has_rsa_size = || {
            let key = public_key::RSAPublicKey::from_der(&bytes);
            key.is_ok_and(|(_, it)| RSA_BITS.contains(&BigUint::from_bytes_be(it.modulus).bits()))
        };
        let curve = info.algorithm.parameters.as_ref();
        let curve = curve.and_then(|it| Some(Oid::try_from(it).ok()?.to_id_string()));
        let kind = match (&*info.algorithm.algorithm.to_id_string(), curve.as_deref()) {
            ("1.2.840.113549.1.1.1", _) if has_rsa_size() => Some(KeyKind::Rsa),
            (RSA_PSS, _) if has_rsa_size() => Some(KeyKind::RsaPss),
            ("1.2.840.10045.2.1", Some("1.2.840.10045.3.1.7")) => Some(KeyKind::P256),
            ("1.2.840.10045.2.1", Some("1.3.132.0.34")) => Some(KeyKind::P384),
            ("1.2.840.10045.2.1", Some("1.3.132.0.35")) => Some(KeyKind::P521),
            (ED25519, _) => Some(KeyKind::Ed25519),
            _ => None,
        };
        let restriction = Algorithm::of_certificate(&info.algorithm);
        Self {
            kind,
            bytes,
            restriction,
        }
    }

    pub(super) fn allows(&self, algorithm: Algorithm) -> bool {
        match (self.restriction, algorithm) {
            (Some(Pss(only, shortest)), Pss(hash, salt)) => hash == only && salt >= shortest,
            _ => true,
        }
    }

    /// The algorithm of `scheme`, if this key may use it in a handshake.
    pub(super) fn algorithm(&self, scheme: Scheme, is_tls13: bool) -> Option<Algorithm> {
        let (_, algorithm, kind) = SCHEMES.into_iter().find(|it| it.0 == scheme)?;
        match algorithm {
            Pkcs1(_) if is_tls13 => None,
            // TLS 1.2 does not tie the hash to the curve.
            Ecdsa(_) if !is_tls13 => Some(algorithm),
            _ => (self.kind == Some(kind)).then_some(algorithm),
        }
    }

    /// `None` if the key is not supported.
    pub(super) fn has_signed(
        &self,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Option<bool> {
        use KeyKind::{P256, P384, Rsa, RsaPss};
        let common: &dyn VerificationAlgorithm = match (self.kind?, algorithm) {
            _ if !self.allows(algorithm) => return Some(false),
            (Rsa, Pkcs1(Sha256)) => &fast::RSA_PKCS1_2048_8192_SHA256,
            (Rsa, Pkcs1(Sha384)) => &fast::RSA_PKCS1_2048_8192_SHA384,
            (Rsa, Pkcs1(Sha512)) => &fast::RSA_PKCS1_2048_8192_SHA512,
            (Rsa | RsaPss, Pss(Sha256, 32)) => &fast::RSA_PSS_2048_8192_SHA256,
            (Rsa | RsaPss, Pss(Sha384, 48)) => &fast::RSA_PSS_2048_8192_SHA384,
            (Rsa | RsaPss, Pss(Sha512, 64)) => &fast::RSA_PSS_2048_8192_SHA512,
            (P256, Ecdsa(Sha256)) => &fast::ECDSA_P256_SHA256_ASN1,
            (P256, Ecdsa(Sha384)) => &fast::ECDSA_P256_SHA384_ASN1,
            (P384, Ecdsa(Sha256)) => &fast::ECDSA_P384_SHA256_ASN1,
            (P384, Ecdsa(Sha384)) => &fast::ECDSA_P384_SHA384_ASN1,
            (KeyKind::Ed25519, Algorithm::Ed25519) => &fast::ED25519,
            _ => return Some(self.verify_rare(algorithm, message, signature).is_some()),
        };
        let key = UnparsedPublicKey::new(common, &self.bytes);
        Some(key.verify(message, signature).is_ok())
    }

    fn verify_rare(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> Option<()> {
        let (Pkcs1(hash) | Pss(hash, _) | Ecdsa(hash)) = algorithm else {
            return None;
        };
        let digest = with_hash!(hash, D => D::digest(message).to_vec());
        let rsa = || rsa::PublicKey::from_pkcs1_der(&self.bytes).ok();
        macro_rules! ecdsa {
            ($curve:ident) => {{
                let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(&self.bytes).ok()?;
                let signature = $curve::ecdsa::Signature::from_der(signature).ok()?;
                key.verify_prehash(&digest, &signature).ok()
            }};
        }
        match (self.kind?, algorithm) {
            (KeyKind::Rsa, Pkcs1(_)) => {
                let padding = with_hash!(hash, D => rsa::Pkcs1v15Sign::new::<D>());
                rsa()?.verify(padding, &digest, signature).ok()
            }
            (KeyKind::Rsa | KeyKind::RsaPss, Pss(_, salt)) => with_hash!(hash, D => {
                let padding = rsa::Pss::<D>::new_with_salt(salt.into());
                rsa()?.verify(padding, &digest, signature).ok()
            }),
            (KeyKind::P256, Ecdsa(_)) => ecdsa!(p256),
            (KeyKind::P384, Ecdsa(_)) => ecdsa!(p384),
            (KeyKind::P521, Ecdsa(_)) => ecdsa!(p521),
            _ => None,
        }
    }
}
