//! The keys and messages of SCRAM (RFC 5802, RFC 7677), as Kafka uses it: without channel binding,
//! and without normalizing passwords.

use alloc::{string::String, vec, vec::Vec};
use core::fmt;

use pbkdf2::{
    hmac::{EagerHash, Hmac, KeyInit as _, Mac as _},
    pbkdf2_hmac,
    sha2::{Digest as _, Sha256, Sha512},
};
use subtle::ConstantTimeEq as _;

/// The default and minimum number of hash iterations.
pub const ITERATIONS_MIN: i32 = 4096;
/// The maximum that Kafka's controllers accept.
pub const ITERATIONS_MAX: i32 = 16384;

/// A SCRAM variant. The discriminants are Kafka's type codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`.
    Sha256 = 1,
    /// `SCRAM-SHA-512`.
    Sha512 = 2,
}

impl ScramMechanism {
    /// Every variant.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The variant with this type code.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|it| *it as i8 == code)
    }

    /// The variant with this SASL name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The SASL name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The salted password. This takes milliseconds, so keep it off the network threads.
    #[must_use]
    pub fn salt(self, password: &str, salt: &[u8], iterations: i32) -> Vec<u8> {
        let (password, rounds) = (password.as_bytes(), iterations.unsigned_abs());
        let mut salted = vec![0; 32 * self as usize];
        match self {
            Self::Sha256 => pbkdf2_hmac::<Sha256>(password, salt, rounds, &mut salted),
            Self::Sha512 => pbkdf2_hmac::<Sha512>(password, salt, rounds, &mut salted),
        }
        salted
    }

    pub(super) fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        fn sign<D: EagerHash>(key: &[u8], message: &[u8]) -> Vec<u8> {
            let mac = Hmac::<D>::new_from_slice(key).expect("HMAC takes a key of any length");
            mac.chain_update(message).finalize().into_bytes().to_vec()
        }
        match self {
            Self::Sha256 => sign::<Sha256>(key, message),
            Self::Sha512 => sign::<Sha512>(key, message),
        }
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    /// The client's proof that it knows `salted`, and the signature that it expects in return.
    pub(super) fn prove(self, salted: &[u8], transcript: &str) -> (Vec<u8>, Vec<u8>) {
        let client_key = self.hmac(salted, b"Client Key");
        let signature = self.hmac(&self.hash(&client_key), transcript.as_bytes());
        let server_key = self.hmac(salted, b"Server Key");
        let expected = self.hmac(&server_key, transcript.as_bytes());
        (xor(&client_key, &signature), expected)
    }
}

/// What a server stores for a user. It does not reveal the password, but allows guessing it
/// offline.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The salt of the password hash.
    pub salt: Vec<u8>,
    /// Verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Signs the server's last message.
    pub server_key: Vec<u8>,
    /// The rounds of the password hash.
    pub iterations: i32,
}

impl Credential {
    /// Hashes a password.
    #[must_use]
    pub fn from_password(
        mechanism: ScramMechanism,
        password: &str,
        salt: &[u8],
        iterations: i32,
    ) -> Self {
        let salted = mechanism.salt(password, salt, iterations);
        Self::from_salted(mechanism, &salted, salt, iterations)
    }

    /// Derives the keys from a password that [`ScramMechanism::salt`] has hashed.
    #[must_use]
    pub fn from_salted(
        mechanism: ScramMechanism,
        salted: &[u8],
        salt: &[u8],
        iterations: i32,
    ) -> Self {
        Self {
            salt: salt.to_vec(),
            stored_key: mechanism.hash(&mechanism.hmac(salted, b"Client Key")),
            server_key: mechanism.hmac(salted, b"Server Key"),
            iterations,
        }
    }

    /// Checks a client's proof, and returns the server's signature.
    pub(super) fn verify(
        &self,
        mechanism: ScramMechanism,
        transcript: &str,
        proof: &[u8],
    ) -> Option<Vec<u8>> {
        let signature = mechanism.hmac(&self.stored_key, transcript.as_bytes());
        let stored_key = mechanism.hash(&xor(proof, &signature));
        let is_valid = proof.len() == signature.len() && stored_key.ct_eq(&self.stored_key).into();
        is_valid.then(|| mechanism.hmac(&self.server_key, transcript.as_bytes()))
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Credential");
        fields.field("iterations", &self.iterations);
        fields.finish_non_exhaustive()
    }
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(a, b)| a ^ b).collect()
}

/// Escapes the separators in a user name.
pub(super) fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// The inverse of [`escape`]. Any other `=` is invalid.
pub(super) fn unescape(text: &str) -> Option<String> {
    let name = text.replace("=2C", ",").replace("=3D", "=");
    (escape(&name) == text).then_some(name)
}
