//! Fuzz targets for tokens, key stores and certificates.

#[path = "../../../server/broker/src/security/jws.rs"]
mod jws;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as URL, Engine as _};
use ottla_io::tls::{Tls, TlsFiles, TlsSettings};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

/// The lines of the input are a token's header, its claims, and a key set.
pub fn token(data: &[u8]) {
    let mut lines = data.splitn(3, |byte| *byte == b'\n');
    let [header, claims, set] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any seed is a key");
    let x = URL.encode(key.public_key());
    let own = format!(r#"{{"keys": [{{"kty": "OKP", "crv": "Ed25519", "x": "{x}"}}]}}"#);
    let own = jws::parse_keys(own.as_bytes()).expect("a key set");
    let signed = format!("{}.{}", URL.encode(header), URL.encode(claims));
    let token = format!("{signed}.{}", URL.encode(key.sign(signed.as_bytes())));
    if jws::verify(&own, &token, "sub").is_ok() {
        assert!(jws::verify(&own, &token.replacen('.', ".ICAg", 1), "sub").is_err());
    }
    assert!(jws::verify(&own, &String::from_utf8_lossy(data), "sub").is_err());
    let others = jws::parse_keys(set).unwrap_or_default();
    let _ = (
        jws::verify(&others, &token, "sub"),
        jws::names_unknown_key(&others, data),
    );
}

/// Without the store's password, its integrity is not checked, so that changed bytes are parsed.
pub fn key_store(data: &[u8]) {
    for password in ["ssl.key.password", "ssl.keystore.password"] {
        if let Some(tls) = load(data, password) {
            assert!(tls.subject().is_some());
        }
    }
}

/// The input is a certificate in DER. A client presents it to a server that trusts another CA.
pub fn certificate(data: &[u8]) {
    const KEY: &str = include_str!("../../../io/tests/stores/ec.key");
    const SERVER: &str = concat!(
        include_str!("../../../io/tests/stores/self-signed.key"),
        include_str!("../../../io/tests/stores/self-signed.pem"),
    );
    let body = BASE64_STANDARD.encode(data);
    let trusted = include_str!("../../../io/tests/stores/self-signed.pem");
    let store = format!("{KEY}-----BEGIN CERTIFICATE-----{body}-----END CERTIFICATE-----{trusted}");
    if let Some(client) = load(store.as_bytes(), "") {
        let server = load(SERVER.as_bytes(), "").expect("a valid store");
        assert!(client.try_handshake(&server).is_err());
    }
}

/// Uses `store` as both the key store and the trust store.
fn load(store: &[u8], password_key: &str) -> Option<Tls> {
    let settings = TlsSettings::new(&|key| match key {
        "ssl.keystore.location" | "ssl.truststore.location" => Some("store".into()),
        "ssl.client.auth" => Some("required".into()),
        "ssl.truststore.password" if password_key.contains("keystore") => Some("secret".into()),
        _ => (key == password_key).then(|| "secret".into()),
    });
    Tls::new(&TlsFiles::with_contents(settings.ok()?, store)).ok()
}
