//! Fuzz target bodies for SASL messages, JAAS, principal rules, patterns and client metrics.
//! A regular ottla-core test (`tests/corpus.rs`) replays the corpora.

use std::sync::Arc;

use ottla_core::{
    metadata::{MetadataDelta, MetadataImage},
    pattern::PatternCache,
    security::{
        DelegationToken, KerberosRules, PrincipalRules, jaas,
        sasl::{
            Authenticator, Claims, ClientExchange, ClientStep, GssContext, Mechanism, PasswordHash,
            SaslPolicy, Verifier,
        },
        scram::{Credential, ScramMechanism},
    },
    telemetry::{ClientIdentity, Subscriptions, Telemetry},
    time::Now,
};
use ottla_wire::{Uuid, messages::PushTelemetryRequest, metadata::ConfigRecord};

/// A target's name and body.
pub type Target = (&'static str, fn(&[u8]));

/// All security targets.
pub const TARGETS: [Target; 5] = [
    ("sasl", sasl),
    ("jaas", jaas),
    ("principal_rules", principal_rules),
    ("pattern", pattern),
    ("client_metrics", client_metrics),
];

/// Runs the target of this name.
pub fn run(name: &str, data: &[u8]) {
    for (target, run) in TARGETS {
        if target == name {
            run(data);
        }
    }
}

/// Every user exists, with a key for which no password is known.
struct Locked;

impl Verifier for Locked {
    fn nonce(&mut self) -> [u8; 24] {
        [0; 24]
    }

    fn scram_credential(&self, _: &str, _: ScramMechanism) -> Option<Credential> {
        Some(Credential {
            salt: vec![1],
            stored_key: vec![2; 32],
            server_key: vec![3; 32],
            iterations: 4096,
        })
    }

    fn delegation_token(&self, _: &str) -> Option<DelegationToken> {
        None
    }

    fn verify_jwt(&self, _: &str) -> Result<Claims, String> {
        Err(String::new())
    }

    fn accept_gss(&self) -> Result<Box<dyn GssContext>, String> {
        Err(String::new())
    }
}

/// The input's lines are a peer's messages. They must not authenticate with any mechanism.
fn sasl(data: &[u8]) {
    let (now, messages) = (Now::default(), || data.split(|byte| *byte == b'\n'));
    let mut policy = SaslPolicy::default();
    policy.mechanisms = Mechanism::ALL.map(|it| (it, None)).into();
    // No message can contain this password.
    policy.plain_users.insert("ann".to_owned(), "\n".into());
    let policy = Arc::new(policy);
    for mechanism in Mechanism::ALL {
        let mut server = Authenticator::new(Arc::clone(&policy), now.monotonic);
        assert!(
            server
                .on_handshake(now.monotonic, 1, mechanism.name())
                .is_ok()
        );
        for message in messages() {
            let _ = server.on_token(now, message, &mut Locked);
            assert_eq!(server.principal(), None);
        }
    }
    // A challenge is hashed only if it has the client's nonce, which is too long to be found.
    let mut client = ClientExchange::scram(
        ScramMechanism::Sha256,
        ("ann", &"x".into()),
        false,
        &[7; 300],
    );
    for message in messages() {
        match client.step(message, &mut PasswordHash::default()) {
            Ok(ClientStep::Send(_, next)) => client = next,
            outcome => return assert!(outcome.is_err()),
        }
    }
}

fn jaas(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = (jaas::parse_entry(&text), jaas::parse_file(&text));
    let _ = ottla_core::security::jvm::Jvm::default().add_jaas_file(&mut Default::default(), data);
}

/// The first line has the rules, and the rest is a name.
fn principal_rules(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (rules, name) = text.split_once('\n').unwrap_or((&text, ""));
    let _ = PrincipalRules::parse(rules).map(|rules| rules.principal(name));
    let _ = KerberosRules::parse(rules).map(|rules| rules.principal(name, "HOME"));
}

/// The first line is a pattern, and the second a name. The cache must not change the result.
fn pattern(data: &[u8]) {
    let (text, mut cache) = (String::from_utf8_lossy(data), PatternCache::default());
    let (pattern, name) = text.split_once('\n').unwrap_or((&text, ""));
    let first = cache.match_some(pattern, [name]);
    assert_eq!(cache.match_some(pattern, [name]), first);
}

/// `data`: an OTLP payload. No series may break out of its line in the text format.
fn client_metrics(data: &[u8]) {
    let everything = ConfigRecord {
        resource_type: 16,
        name: "metrics".into(),
        value: Some("*".into()),
        ..Default::default()
    };
    let (mut image, mut machine) = (MetadataImage::new(), Telemetry::new(1 << 20));
    image
        .replay(&everything.into(), &mut MetadataDelta::default())
        .expect("a valid record");
    machine.set_subscriptions(Subscriptions::of(&image));
    let client = ClientIdentity {
        instance_id: Uuid::from_parts(1, 1),
        client_id: "",
        software_name: "",
        software_version: "",
        source: ([127, 0, 0, 1], 1).into(),
        connection: 0,
    };
    let now = Now::default().monotonic;
    let request = PushTelemetryRequest {
        subscription_id: machine.get(now, &client).expect("a first request").id,
        ..Default::default()
    };
    let permit = machine.push(now, &client, &request).expect("a first push");
    if let Ok(pushed) = permit.parse(data) {
        machine.store(&client, pushed);
    }
    for (_, report) in machine.reports(now) {
        for series in report.values.keys() {
            assert!(
                series
                    .name
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || it == b'_')
            );
            assert!(!series.labels.contains(char::is_control));
        }
    }
}
