//! Password-based decryption of keys and certificates: PBES1 and PBES2 (RFC 8018), the schemes of
//! PKCS#12 (RFC 7292), and those of JKS and JCEKS.

use std::num::NonZero;

use cbc::{
    Decryptor,
    cipher::{
        BlockCipherDecrypt, BlockModeDecrypt as _, InnerIvInit as _, KeyInit, StreamCipher as _,
        block_padding::Pkcs7,
    },
};
use md5::{Digest as _, Md5};
use ottla_core::limits::KEYSTORE_ITERATIONS_MAX;
use ring::{digest, pbkdf2};

use super::{asn1::Node, jks};

pub(super) const WRONG_PASSWORD: &str = "the password is wrong, or the contents are damaged";

const PBES1_MD5_DES: &str = "1.2.840.113549.1.5.3";
const PBES2: &str = "1.2.840.113549.1.5.13";
const PBKDF2: &str = "1.2.840.113549.1.5.12";
const JKS_KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";
const JCEKS_KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.19.1";

#[derive(Clone, Copy)]
enum Cipher {
    Aes,
    Des,
    TripleDes,
    Rc2,
    Rc4,
}

/// A cipher with its key and initialization vector.
type Keyed = (Cipher, Vec<u8>, Vec<u8>);

/// Decrypts the octet string `encrypted`, which must hold an ASN.1 structure.
pub(super) fn decrypt(
    algorithm: &Node,
    encrypted: &Node,
    password: Option<&str>,
) -> Result<Vec<u8>, String> {
    let fields = algorithm.children().unwrap_or_default();
    let oid = fields.first().and_then(Node::oid).unwrap_or_default();
    let (encrypted, text) = (
        encrypted.octets().unwrap_or_default(),
        password.unwrap_or(""),
    );
    let plain = if oid == JKS_KEY_PROTECTOR {
        jks::decrypt_key(&encrypted, text)
    } else {
        let keyed = fields.get(1).and_then(|parameters| match &*oid {
            PBES1_MD5_DES => pbes1(parameters, text),
            JCEKS_KEY_PROTECTOR => jceks(parameters, text),
            PBES2 => pbes2(parameters, text),
            "1.2.840.113549.1.12.1.1" => pkcs12(parameters, text, Cipher::Rc4, 16),
            "1.2.840.113549.1.12.1.2" => pkcs12(parameters, text, Cipher::Rc4, 5),
            "1.2.840.113549.1.12.1.3" => pkcs12(parameters, text, Cipher::TripleDes, 24),
            "1.2.840.113549.1.12.1.5" => pkcs12(parameters, text, Cipher::Rc2, 16),
            "1.2.840.113549.1.12.1.6" => pkcs12(parameters, text, Cipher::Rc2, 5),
            _ => None,
        });
        let unsupported =
            || format!("the encryption ({oid}) is not supported; use AES with PBKDF2");
        decipher(&keyed.ok_or_else(unsupported)?, &encrypted)
    };
    // One wrong password in 256 gives valid padding.
    let plain = plain.filter(|plain| Node(plain.clone()).children().is_some());
    plain.ok_or_else(|| match password {
        Some(_) => WRONG_PASSWORD.to_owned(),
        None => "the contents are encrypted, and no password is set".to_owned(),
    })
}

fn decipher((cipher, key, iv): &Keyed, encrypted: &[u8]) -> Option<Vec<u8>> {
    fn run<C: BlockCipherDecrypt>(cipher: C, iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let decryptor = Decryptor::inner_iv_slice_init(cipher, iv).ok()?;
        decryptor.decrypt_padded_vec::<Pkcs7>(encrypted).ok()
    }
    match (cipher, key.len()) {
        (Cipher::Aes, 16) => run(aes::Aes128::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::Aes, 24) => run(aes::Aes192::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::Aes, _) => run(aes::Aes256::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::Des, _) => run(des::Des::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::TripleDes, _) => run(des::TdesEde3::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::Rc2, _) => run(rc2::Rc2::new_from_slice(key).ok()?, iv, encrypted),
        (Cipher::Rc4, _) => {
            let mut plain = encrypted.to_vec();
            rc4::Rc4::new_from_slice(key)
                .ok()?
                .apply_keystream(&mut plain);
            Some(plain)
        }
    }
}

pub(super) fn iterations(node: &Node) -> Option<u32> {
    // A fuzzer would otherwise spend its time in the hash functions.
    let most = if cfg!(fuzzing) {
        16
    } else {
        KEYSTORE_ITERATIONS_MAX
    };
    node.integer().filter(|it| *it <= most)
}

fn pbes1(parameters: &Node, password: &str) -> Option<Keyed> {
    let [salt, rounds] = parameters.fields()?;
    let start = [password.as_bytes(), &salt.octets()?].concat();
    let mut key = repeat_md5(&start, &[], iterations(&rounds)?);
    let iv = key.split_off(8);
    Some((Cipher::Des, key, iv))
}

/// Each half of the salt yields half of the bytes.
fn jceks(parameters: &Node, password: &str) -> Option<Keyed> {
    let [salt, rounds] = parameters.fields()?;
    let (salt, rounds) = (salt.octets()?, iterations(&rounds)?);
    let halves = <[_; 2]>::from(salt.split_at_checked(4)?);
    let mut key = halves
        .map(|it| repeat_md5(it, password.as_bytes(), rounds))
        .concat();
    let iv = key.split_off(24);
    Some((Cipher::TripleDes, key, iv))
}

fn repeat_md5(start: &[u8], suffix: &[u8], rounds: u32) -> Vec<u8> {
    let hash = |bytes: &[u8]| Md5::new_with_prefix(bytes).chain_update(suffix).finalize();
    (1..rounds)
        .fold(hash(start), |last, _| hash(&last))
        .to_vec()
}

fn pbes2(parameters: &Node, password: &str) -> Option<Keyed> {
    let [derivation, scheme] = parameters.fields()?;
    let ([kind, derivation], [cipher, iv]) = (derivation.fields()?, scheme.fields()?);
    let (cipher, len) = match &*cipher
        .oid()
        .filter(|_| kind.oid().as_deref() == Some(PBKDF2))?
    {
        "2.16.840.1.101.3.4.1.2" => (Cipher::Aes, 16),
        "2.16.840.1.101.3.4.1.22" => (Cipher::Aes, 24),
        "2.16.840.1.101.3.4.1.42" => (Cipher::Aes, 32),
        "1.2.840.113549.3.7" => (Cipher::TripleDes, 24),
        _ => return None,
    };
    // The salt, the iterations, and optionally a key length and the hash.
    let fields = derivation.children()?;
    let hash = fields.last()?.fields().and_then(|[hash]| hash.oid());
    let hash = match hash.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(_) => return None,
    };
    let (salt, rounds) = (fields.first()?.octets()?, iterations(fields.get(1)?)?);
    let mut key = vec![0; len];
    pbkdf2::derive(
        hash,
        NonZero::new(rounds)?,
        &salt,
        password.as_bytes(),
        &mut key,
    );
    Some((cipher, key, iv.octets()?))
}

fn pkcs12(parameters: &Node, password: &str, cipher: Cipher, key_len: usize) -> Option<Keyed> {
    let [salt, rounds] = parameters.fields()?;
    let (salt, hash) = (salt.octets()?, &digest::SHA1_FOR_LEGACY_USE_ONLY);
    let input = (password, &salt[..], iterations(&rounds)?);
    let key = derive_pkcs12(hash, input, KeyPurpose::Key, key_len);
    Some((cipher, key, derive_pkcs12(hash, input, KeyPurpose::Iv, 8)))
}

#[derive(Clone, Copy)]
pub(super) enum KeyPurpose {
    Key = 1,
    Iv = 2,
    Mac = 3,
}

/// The key derivation of RFC 7292, appendix B.2.
pub(super) fn derive_pkcs12(
    hash: &'static digest::Algorithm,
    (password, salt, iterations): (&str, &[u8], u32),
    purpose: KeyPurpose,
    len: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let fill = |bytes: &[u8]| -> Vec<u8> {
        let repeated = bytes.iter().copied().cycle();
        repeated.take(bytes.len().next_multiple_of(block)).collect()
    };
    let mut input = [fill(salt), fill(&[utf_16(password), vec![0, 0]].concat())].concat();
    let mut key = Vec::new();
    while key.len() < len {
        let first = [&vec![purpose as u8; block][..], &input].concat();
        let mut output = digest::digest(hash, &first);
        for _ in 1..iterations {
            output = digest::digest(hash, output.as_ref());
        }
        key.extend(output.as_ref());
        // Add the repeated output plus one to each block, as big-endian numbers.
        let addend = fill(output.as_ref());
        for chunk in input.chunks_mut(block) {
            let mut carry = true;
            for (byte, added) in chunk.iter_mut().zip(&addend).rev() {
                (*byte, carry) = byte.carrying_add(*added, carry);
            }
        }
    }
    key.truncate(len);
    key
}

/// A password as Java's characters, big-endian.
pub(super) fn utf_16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}
