//! PKCS#12 (RFC 7292), as `keytool` and `openssl` write it.

use ring::hmac;

use super::{
    asn1::Node,
    pbe::{self, KeyPurpose, WRONG_PASSWORD},
    store::{Store, StoredKey},
};

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";

/// The attributes of the certificates that Java trusts: a key's own, and those that `keytool`
/// imported.
const TRUST_ATTRIBUTES: [&str; 2] = ["1.2.840.113549.1.9.21", "2.16.840.1.113894.746875.1.1"];

const MALFORMED: &str = "the PKCS#12 file is truncated or malformed";

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
    let fields = Node(bytes.to_vec()).children().ok_or(MALFORMED)?;
    let safe = fields.get(1).and_then(content).and_then(|it| it.1.octets());
    let safe = safe.ok_or(MALFORMED)?;
    if let (Some(mac), Some(password)) = (fields.get(2), password)
        && verify_mac(mac, &safe, password) == Some(false)
    {
        return Err(WRONG_PASSWORD.to_owned());
    }
    let mut store = Store::default();
    for part in Node(safe).children().ok_or(MALFORMED)? {
        let (kind, value) = content(&part).ok_or(MALFORMED)?;
        let bags = match &*kind {
            DATA => value.octets().ok_or(MALFORMED)?,
            ENCRYPTED_DATA => {
                let fields = value.fields().and_then(|[_version, info]| info.fields());
                let [_kind, algorithm, encrypted] = fields.ok_or(MALFORMED)?;
                pbe::decrypt(&algorithm, &encrypted, password)?
            }
            _ => continue,
        };
        for bag in Node(bags).children().ok_or(MALFORMED)? {
            read_bag(&bag, &mut store).ok_or(MALFORMED)?;
        }
    }
    // `openssl pkcs12 -nokeys` marks no certificate.
    if !store.certificates.iter().any(|(_, is_trusted)| *is_trusted) {
        store.certificates.iter_mut().for_each(|it| it.1 = true);
    }
    Ok(store)
}

/// Splits a type and its explicitly tagged value.
fn content(node: &Node) -> Option<(String, Node)> {
    let [kind, tagged] = node.fields()?;
    let [value] = tagged.fields()?;
    Some((kind.oid()?, value))
}

fn read_bag(bag: &Node, store: &mut Store) -> Option<()> {
    let (kind, value) = content(bag)?;
    match &*kind {
        KEY_BAG => store.keys.push(StoredKey::Pkcs8(value.0)),
        ENCRYPTED_KEY_BAG => store.keys.push(StoredKey::Encrypted(value.0)),
        CERTIFICATE_BAG => {
            let attributes = bag.children()?.get(2).and_then(Node::children);
            let mut kinds = attributes.iter().flatten().filter_map(|attribute| {
                let [kind] = attribute.fields()?;
                kind.oid()
            });
            let is_trusted = kinds.any(|kind| TRUST_ATTRIBUTES.contains(&&*kind));
            let der = content(&value)?.1.octets()?;
            store.certificates.push((der, is_trusted));
        }
        _ => {}
    }
    Some(())
}

/// Whether the password is right. `None` for an unknown algorithm: decryption then finds out.
fn verify_mac(mac: &Node, contents: &[u8], password: &str) -> Option<bool> {
    let fields = mac.children()?;
    let [algorithm, expected] = fields.first()?.fields()?;
    let [algorithm] = algorithm.fields()?;
    let algorithm = match &*algorithm.oid()? {
        "1.3.14.3.2.26" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "2.16.840.1.101.3.4.2.1" => hmac::HMAC_SHA256,
        "2.16.840.1.101.3.4.2.2" => hmac::HMAC_SHA384,
        "2.16.840.1.101.3.4.2.3" => hmac::HMAC_SHA512,
        _ => return None,
    };
    let (salt, hash) = (fields.get(1)?.octets()?, algorithm.digest_algorithm());
    let iterations = fields.get(2).map_or(Some(1), pbe::iterations)?;
    let input = (password, &salt[..], iterations);
    let key = pbe::derive_pkcs12(hash, input, KeyPurpose::Mac, hash.output_len());
    let key = hmac::Key::new(algorithm, &key);
    Some(hmac::verify(&key, contents, &expected.octets()?).is_ok())
}
