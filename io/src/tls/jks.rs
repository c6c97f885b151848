//! JKS and JCEKS: a header, entries, and a SHA-1 digest keyed with the password.

use bytes::Buf as _;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, SHA1_OUTPUT_LEN, digest};

use super::{
    pbe::{WRONG_PASSWORD, utf_16},
    store::{Store, StoredKey},
};

const PRIVATE_KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;

/// The format puts these bytes between the password and the contents of its digest.
const DIGEST_SALT: &[u8] = b"Mighty Aphrodite";

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    let malformed = "the JKS file is truncated or malformed, or has a symmetric key";
    let (contents, expected) = bytes
        .split_last_chunk::<SHA1_OUTPUT_LEN>()
        .ok_or(malformed)?;
    let store = entries(contents).ok_or(malformed)?;
    let is_right = |password| {
        let keyed = [&utf_16(password), DIGEST_SALT, contents].concat();
        digest(&SHA1, &keyed).as_ref() == expected
    };
    match password.is_none_or(is_right) {
        true => Ok(store),
        false => Err(WRONG_PASSWORD.to_owned()),
    }
}

fn entries(mut rest: &[u8]) -> Option<Store> {
    let input = &mut rest;
    let (_magic, version) = (input.try_get_u32().ok()?, input.try_get_u32().ok()?);
    let certificate = |input: &mut &[u8]| {
        if version > 1 {
            skip_text(input)?;
        }
        sized(input)
    };
    let mut store = Store::default();
    for _ in 0..input.try_get_u32().ok()? {
        let kind = input.try_get_u32().ok()?;
        skip_text(input)?;
        let _created = input.try_get_u64().ok()?;
        match kind {
            PRIVATE_KEY_ENTRY => {
                store.keys.push(StoredKey::Encrypted(sized(input)?));
                for at in 0..input.try_get_u32().ok()? {
                    store.certificates.push((certificate(input)?, at == 0));
                }
            }
            CERTIFICATE_ENTRY => store.certificates.push((certificate(input)?, true)),
            _ => return None,
        }
    }
    Some(store)
}

fn sized(input: &mut &[u8]) -> Option<Vec<u8>> {
    let len = input.try_get_u32().ok()? as usize;
    input.split_off(..len).map(<[u8]>::to_vec)
}

/// Skips an alias or a certificate type.
fn skip_text(input: &mut &[u8]) -> Option<()> {
    let len = input.try_get_u16().ok()?.into();
    input.split_off(..len).map(drop)
}

/// Decrypts a private key: a salt, the key XORed with a chain of digests, and a check digest.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Option<Vec<u8>> {
    let (salt, rest) = encrypted.split_first_chunk::<SHA1_OUTPUT_LEN>()?;
    let (masked, check) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;
    let password = utf_16(password);
    let keyed = |bytes: &[u8]| {
        digest(&SHA1, &[&password, bytes].concat())
            .as_ref()
            .to_vec()
    };
    let (mut key, mut mask) = (Vec::new(), salt.to_vec());
    for block in masked.chunks(SHA1_OUTPUT_LEN) {
        mask = keyed(&mask);
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    (keyed(&key) == check).then_some(key)
}
