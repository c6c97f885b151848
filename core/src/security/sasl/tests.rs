//! Logins between the two sides, and the transition table of the authenticator.

use alloc::{boxed::Box, format, string::ToString as _, sync::Arc, vec};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ottla_wire::messages::ApiKey;
use proptest::prelude::*;

use super::*;
use crate::{
    config::Entries,
    security::Principal,
    time::{Instant, Now, Timestamp},
};

const SHA_256: ScramMechanism = ScramMechanism::Sha256;
const SCRAM: Mechanism = Mechanism::Scram(SHA_256);

#[derive(Default)]
struct Store {
    users: BTreeMap<String, Credential>,
    token: Option<DelegationToken>,
    claims: Option<Claims>,
}

impl Verifier for Store {
    fn nonce(&mut self) -> [u8; 24] {
        [7; 24]
    }

    fn scram_credential(&self, user: &str, _: ScramMechanism) -> Option<Credential> {
        self.users.get(user).cloned()
    }

    fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        self.token.clone().filter(|token| token.id == *id)
    }

    fn verify_jwt(&self, _: &str) -> Result<Claims, String> {
        self.claims.clone().ok_or("bad signature".into())
    }

    fn accept_gss(&self) -> Result<Box<dyn GssContext>, String> {
        Ok(Box::new(FakeGss))
    }
}

/// The client sends `ticket`, and the server responds with `mutual`.
struct FakeGss;

impl GssContext for FakeGss {
    fn step(&mut self, token: &[u8]) -> Result<(Vec<u8>, bool), String> {
        match token {
            b"" => Ok((b"ticket".into(), false)),
            b"ticket" => Ok((b"mutual".into(), true)),
            b"mutual" => Ok((Vec::new(), true)),
            _ => Err("bad token".into()),
        }
    }

    fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        Ok([b"mic", message].concat())
    }

    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        Ok(token.strip_prefix(b"mic").ok_or("bad mic")?.into())
    }

    fn client_name(&self) -> Result<String, String> {
        Ok("ann/host@HOME".into())
    }
}

fn signer() -> TokenSigner {
    let file = Entries::from([("delegation.token.secret.key".into(), "key".into())]);
    TokenSigner::of(&file).unwrap()
}

fn authenticator(max_reauth: Option<Duration>) -> Authenticator {
    let policy = SaslPolicy {
        mechanisms: Mechanism::ALL.map(|it| (it, max_reauth)).into(),
        plain_users: [("ann", "one"), ("bob", "two"), ("cid", "")]
            .map(|(user, password)| (user.into(), password.into()))
            .into(),
        jwt: JwtPolicy {
            issuer: Some("idp".into()),
            audiences: vec!["kafka".into()],
            allows_any_audience: true,
            clock_skew: Duration::from_secs(1),
        },
        kerberos: Some((KerberosRules::parse("DEFAULT").unwrap(), "HOME".into())),
        token_signer: Some(signer()),
    };
    Authenticator::new(Arc::new(policy), Instant(0))
}

fn at(ms: u64) -> Now {
    Now {
        monotonic: Instant(ms * 1_000_000),
        wall: Timestamp(ms as i64),
    }
}

/// Returns the session's lifetime, or the cause of the failure.
fn login(
    server: &mut Authenticator,
    now: Now,
    store: &mut Store,
    (mechanism, mut client): (Mechanism, ClientExchange),
) -> Result<Option<Duration>, String> {
    let handshake = server.admit(now.monotonic, Some(ApiKey::SaslHandshake.code()));
    if handshake != Ok(Admission::Handshake) {
        return Err("no handshake".into());
    }
    let started = server.on_handshake(now.monotonic, 1, mechanism.name());
    started.map_err(|failure| failure.cause)?;
    let (mut challenge, mut lifetime) = (Vec::new(), None);
    while let ClientStep::Send(token, next) = client.step(&challenge, &mut Default::default())? {
        assert_eq!(server.principal(), None);
        let reply = server.on_token(now, &token, store);
        let reply = reply.map_err(|failure| failure.cause)?;
        (client, challenge, lifetime) = (next, reply.token, reply.session_lifetime);
    }
    Ok(lifetime)
}

fn plain(user: &str, password: &str) -> (Mechanism, ClientExchange) {
    let exchange = ClientExchange::plain(user, &password.into());
    (Mechanism::Plain, exchange)
}

fn scram(user: &str, password: &str, is_token: bool) -> (Mechanism, ClientExchange) {
    let exchange = ClientExchange::scram(SHA_256, (user, &password.into()), is_token, b"nonce");
    (SCRAM, exchange)
}

fn first_login(store: &mut Store, client: (Mechanism, ClientExchange)) -> Result<String, String> {
    let mut server = authenticator(None);
    let outcome = login(&mut server, at(5000), store, client);
    assert_eq!(outcome.is_ok(), server.principal().is_some());
    outcome.map(|_| server.principal().unwrap().to_string())
}

fn with_user(name: &str) -> Store {
    let credential = Credential::from_password(SHA_256, "pencil", b"salt", 4096);
    Store {
        users: [(name.into(), credential)].into(),
        ..Store::default()
    }
}

#[test]
fn plain_needs_the_users_password_and_logs_no_unknown_name() {
    for (user, password, expected) in [
        ("ann", "one", Ok("User:ann")),
        ("ann", "two", Err("PLAIN: wrong password for ann")),
        ("cid", "", Err("PLAIN: wrong password for cid")),
        ("hunter2", "", Err("PLAIN: unknown user")),
        (
            "ann",
            "one\0",
            Err("PLAIN: the client's message is malformed"),
        ),
    ] {
        let outcome = first_login(&mut Store::default(), plain(user, password));
        assert_eq!(outcome.as_deref().map_err(|it| &**it), expected);
    }
    let mut server = authenticator(None);
    server.on_handshake(Instant(0), 1, "PLAIN").unwrap();
    let as_bob = server.on_token(at(0), b"bob\0ann\0one", &mut Store::default());
    assert!(as_bob.is_err());
}

#[test]
fn scram_keys_match_the_example_of_rfc_7677() {
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let transcript = format!(
        "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
    );
    let (proof, signature) = SHA_256.prove(&SHA_256.salt("pencil", &salt, 4096), &transcript);
    let encoded = [&proof, &signature].map(|bytes| STANDARD.encode(bytes));
    assert_eq!(encoded[0], "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
    assert_eq!(encoded[1], "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    let credential = Credential::from_password(SHA_256, "pencil", &salt, 4096);
    let verify = |proof: &[u8]| credential.verify(SHA_256, &transcript, proof);
    assert_eq!(verify(&proof), Some(signature));
    assert_eq!(verify(&[&proof[..], &[0]].concat()), None);
}

#[test]
fn scram_needs_the_password_and_escapes_the_name() {
    let mut store = with_user("a=2C,é");
    let mut attempt = |user, password| first_login(&mut store, scram(user, password, false));
    assert_eq!(attempt("a=2C,é", "pencil").unwrap(), "User:a=2C,é");
    assert!(
        attempt("a=2C,é", "pen")
            .unwrap_err()
            .contains("wrong password")
    );
    assert!(
        attempt("a,,é", "pencil")
            .unwrap_err()
            .contains("unknown user")
    );
}

/// Sends a final message with a valid proof for `nonce`, after `change` has run.
fn scram_final(nonce: impl Fn(&str) -> String, change: impl Fn(&mut Store)) -> Result<(), String> {
    let (mut server, mut store) = (authenticator(None), with_user("ann"));
    server.on_handshake(Instant(0), 1, SCRAM.name()).unwrap();
    let first = server.on_token(at(0), b"n,,n=ann,r=abc", &mut store);
    let first = String::from_utf8(first.unwrap().token).unwrap();
    let unproven = format!("c=biws,r={}", nonce(&first[2..first.find(',').unwrap()]));
    let transcript = format!("n=ann,r=abc,{first},{unproven}");
    let (proof, _) = SHA_256.prove(&SHA_256.salt("pencil", b"salt", 4096), &transcript);
    let message = format!("{unproven},p={}", STANDARD.encode(proof));
    change(&mut store);
    let reply = server.on_token(at(0), message.as_bytes(), &mut store);
    reply.map(drop).map_err(|failure| failure.cause)
}

#[test]
fn scram_rejects_another_nonce_and_a_credential_that_was_just_deleted() {
    assert_eq!(scram_final(str::to_string, |_| {}), Ok(()));
    let doubled = scram_final(|nonce| format!("abc{nonce}"), |_| {});
    assert!(doubled.unwrap_err().contains("wrong nonce"));
    let deleted = scram_final(str::to_string, |store| store.users.clear());
    assert!(deleted.unwrap_err().contains("just changed"));
}

#[test]
fn scram_client_rejects_a_server_without_the_server_key() {
    let mut store = with_user("ann");
    store.users.get_mut("ann").unwrap().server_key[0] ^= 1;
    let client = scram("ann", "pencil", false);
    let outcome = login(&mut authenticator(None), at(0), &mut store, client);
    assert!(outcome.unwrap_err().contains("does not know"));
}

#[test]
fn delegation_token_authenticates_as_its_owner_until_it_expires() {
    let mut store = Store {
        token: Some(DelegationToken {
            id: "id".into(),
            owner: "User:ann".into(),
            requester: "User:bob".into(),
            renewers: Vec::new(),
            issued: Timestamp(0),
            expiry: Timestamp(3000),
            max: Timestamp(9000),
        }),
        ..Store::default()
    };
    let password = STANDARD.encode(signer().hmac("id"));
    let mut server = authenticator(Some(Duration::from_secs(60)));
    let lifetime = login(
        &mut server,
        at(1000),
        &mut store,
        scram("id", &password, true),
    );
    assert_eq!(lifetime, Ok(Some(Duration::from_secs(2))));
    assert_eq!(
        server.principal(),
        Some(&Principal::user("ann").with_token())
    );
    store.users = with_user("ann").users;
    for (ms, user, password) in [(1500, "ann", "pencil"), (2500, "id", &password)] {
        let is_token = user == "id";
        login(
            &mut server,
            at(ms),
            &mut store,
            scram(user, password, is_token),
        )
        .unwrap();
        assert_eq!(server.principal().unwrap().is_from_token(), is_token);
    }
    let late = first_login(&mut store, scram("id", &password, true));
    assert!(late.unwrap_err().contains("expired"));
}

#[test]
fn oauth_bearer_checks_every_claim() {
    let valid = Claims {
        subject: Some("ann".into()),
        issuer: Some("idp".into()),
        audiences: vec!["other".into(), "kafka".into()],
        expiry: Some(Timestamp(9000)),
        not_before: Some(Timestamp(6000)),
        issued: Some(Timestamp(0)),
    };
    let attempt = |change: fn(&mut Option<Claims>)| {
        let mut store = Store {
            claims: Some(valid.clone()),
            ..Store::default()
        };
        change(&mut store.claims);
        let exchange = ClientExchange::oauth_bearer(&"a.b.c".into(), &[("k".into(), "v".into())]);
        first_login(&mut store, (Mechanism::OauthBearer, exchange))
    };
    assert_eq!(attempt(|_| {}).unwrap(), "User:ann");
    macro_rules! rejects {
        ($($field:ident = $value:expr => $cause:literal,)*) => {$(
            let cause = attempt(|it| it.as_mut().unwrap().$field = $value).unwrap_err();
            assert!(cause.contains($cause), "{cause}");
        )*};
    }
    rejects! {
        subject = Some(" ".into()) => "no subject",
        issuer = None => "issuer",
        issuer = Some("evil".into()) => "issuer",
        audiences = Vec::new() => "audience",
        audiences = vec!["other".into()] => "audience",
        expiry = None => "no exp",
        expiry = Some(Timestamp(4000)) => "expired",
        not_before = Some(Timestamp(6001)) => "not valid yet",
        issued = None => "no iat",
    }
    assert!(
        attempt(|it| *it = None)
            .unwrap_err()
            .contains("bad signature")
    );
    assert!(JwtPolicy::default().check(&valid, Timestamp(7000)).is_err());
}

#[test]
fn gssapi_maps_the_kerberos_name() {
    let client = (Mechanism::Gssapi, ClientExchange::gssapi(Box::new(FakeGss)));
    assert_eq!(
        first_login(&mut Store::default(), client).unwrap(),
        "User:ann"
    );
}

#[test]
fn reauthentication_keeps_principal_and_mechanism_and_starts_once_a_second() {
    let second = |client, ms| {
        let mut server = authenticator(Some(Duration::from_secs(10)));
        let mut store = with_user("ann");
        login(&mut server, at(0), &mut store, plain("ann", "one")).unwrap();
        login(&mut server, at(1), &mut store, plain("ann", "one")).unwrap();
        login(&mut server, at(ms), &mut store, client)
    };
    assert!(second(plain("ann", "one"), 60_000).is_ok());
    assert_eq!(
        second(plain("ann", "one"), 500).unwrap_err(),
        "no handshake"
    );
    let as_bob = second(plain("bob", "two"), 2000);
    assert!(as_bob.unwrap_err().contains("cannot change"));
    let with_scram = second(scram("ann", "pencil", false), 2000);
    assert!(with_scram.unwrap_err().contains("not enabled"));
}

proptest! {
    /// Whatever the client sends, a request is served only within a session that a right password
    /// has started.
    #[test]
    fn request_is_served_only_within_a_session(
        frames in prop::collection::vec((0..8_u8, 0..1500_u64), 0..30),
    ) {
        let mut server = authenticator(Some(Duration::from_secs(2)));
        let (mut now, mut session_end, mut has_failed) = (0, None, false);
        for (kind, elapsed) in frames {
            now += elapsed;
            let api = match kind {
                0 => ApiKey::ApiVersions,
                1 | 2 => ApiKey::SaslHandshake,
                3..=5 => ApiKey::SaslAuthenticate,
                _ => ApiKey::Produce,
            };
            let token: &[u8] = if matches!(kind, 3 | 4) { b"\0ann\0one" } else { b"\0ann\0two" };
            match server.admit(at(now).monotonic, Some(api.code())) {
                Err(_) => has_failed = true,
                Ok(_) if has_failed => prop_assert!(false, "admitted after a failure"),
                Ok(Admission::Serve) if api == ApiKey::ApiVersions => {}
                Ok(Admission::Serve) => prop_assert!(session_end.is_some_and(|end| now < end)),
                Ok(Admission::Handshake) => {
                    session_end = None;
                    server.on_handshake(at(now).monotonic, i16::from(kind) - 1, "PLAIN").unwrap();
                }
                Ok(Admission::Token | Admission::BareToken) => {
                    has_failed = server.on_token(at(now), token, &mut Store::default()).is_err();
                    prop_assert_eq!(has_failed, token.ends_with(b"two"));
                    session_end = Some(now + 2000);
                }
            }
            prop_assert_eq!(server.deadline().is_none(), server.principal().is_some());
        }
    }
}
