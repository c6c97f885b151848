//! Rejects the JVM's security properties that Ottla cannot apply.
//!
//! | property | its layer is in use | otherwise |
//! | --- | --- | --- |
//! | applied, or unable to restrict anything that Ottla does | accepted | accepted |
//! | any other that [`RULES`] matches | rejected | accepted |
//! | any other system property in [`NAMESPACES`] | rejected | accepted |

use alloc::{format, string::String, vec::Vec};

use self::Layer::{Kerberos, Sasl, Tls};
use super::{Jvm, TRUST_STORE, items};

/// A part of Java's security that a node or a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// TLS, also to an identity provider.
    Tls,
    /// Any SASL mechanism.
    Sasl,
    /// GSSAPI.
    Kerberos,
}

const ANY: &[Layer] = &[Tls, Sasl];

/// The prefixes of security-related system properties. The first match applies.
pub(super) const NAMESPACES: [(&str, &[Layer]); 22] = [
    ("java.security.krb5.", &[Kerberos]),
    ("jdk.security.krb5.", &[Kerberos]),
    ("sun.security.jgss.", &[Kerberos]),
    ("sun.security.krb5.", &[Kerberos]),
    ("java.security.auth.", &[Sasl]),
    ("javax.security.", &[Sasl]),
    ("jdk.sasl.", &[Sasl]),
    ("org.apache.kafka.sasl.", &[Sasl]),
    ("com.ibm.jsse2.", &[Tls]),
    ("com.sun.net.ssl.", &[Tls]),
    ("com.sun.security.", &[Tls]),
    ("https.cipherSuites", &[Tls]),
    ("javax.net.ssl.", &[Tls]),
    ("jdk.certpath.", &[Tls]),
    ("jdk.tls.", &[Tls]),
    ("jsse.", &[Tls]),
    ("ocsp.", &[Tls]),
    ("sun.security.ssl.", &[Tls]),
    ("java.security.", ANY),
    ("jdk.security.", ANY),
    ("org.bouncycastle.", ANY),
    ("sun.security.", ANY),
];

/// The system properties in [`NAMESPACES`] that are accepted with any value.
const ACCEPTED: &[&str] = &[
    // Applied.
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "java.security.krb5.kdc",
    "java.security.krb5.realm",
    "java.security.properties",
    "javax.net.ssl.trustStorePassword",
    "javax.net.ssl.trustStoreType",
    "org.apache.kafka.sasl.oauthbearer.allowed.urls",
    "sun.security.krb5.principal",
    // Kafka's listeners do not read these either; JMX does.
    "javax.net.ssl.keyStore",
    "javax.net.ssl.keyStorePassword",
    "javax.net.ssl.keyStoreType",
    // Ottla has no finite-field key exchange, renegotiation, resumption or OAuth assertions.
    "jdk.tls.client.enableSessionTicketExtension",
    "jdk.tls.ephemeralDHKeySize",
    "jdk.tls.rejectClientInitiatedRenegotiation",
    "jdk.tls.server.enableSessionTicketExtension",
    "javax.net.ssl.sessionCacheSize",
    "org.apache.kafka.sasl.oauthbearer.allowed.files",
    "sun.security.ssl.allowLegacyHelloMessages",
    "sun.security.ssl.allowUnsafeRenegotiation",
    // These select or tune Java's implementation.
    "java.security.disableSystemPropertiesFile",
    "java.security.egd",
    "javax.security.auth.useSubjectCredsOnly",
    "jdk.tls.acknowledgeCloseNotify",
    "jdk.tls.maxHandshakeMessageSize",
    "jsse.enableSNIExtension",
    "sun.security.jgss.lib",
    "sun.security.jgss.native",
    "sun.security.krb5.disableReferrals",
    "sun.security.krb5.rcache",
];

/// A property, the layers that it affects, and whether a value is acceptable.
type Rule = (&'static str, &'static [Layer], fn(&str) -> bool);

/// System and security properties that are accepted with some values. A name that ends in a dot
/// stands for its numbered properties.
const RULES: &[Rule] = &[
    (TRUST_STORE, &[Tls], |it| !["", "NONE"].contains(&it)),
    ("com.redhat.fips", ANY, is_false),
    ("com.sun.net.ssl.checkRevocation", &[Tls], is_false),
    ("com.sun.security.enableAIAcaIssuers", &[Tls], is_false),
    ("com.sun.security.enableCRLDP", &[Tls], is_false),
    ("https.protocols", &[Tls], allows_tls_1_2),
    ("include", ANY, str::is_empty),
    ("java.security.manager", ANY, |it| {
        ["allow", "disallow"].contains(&it)
    }),
    ("jdk.certpath.disabledAlgorithms", &[Tls], disables_nothing),
    ("jdk.disabled.namedCurves", &[Tls], disables_nothing),
    ("jdk.sasl.disabledMechanisms", &[Sasl], disables_nothing),
    ("jdk.tls.client.protocols", &[Tls], allows_tls_1_2),
    ("jdk.tls.disabledAlgorithms", &[Tls], disables_nothing),
    ("jdk.tls.server.protocols", &[Tls], allows_tls_1_2),
    ("login.configuration.provider", &[Sasl], |it| {
        it == "sun.security.provider.ConfigFile"
    }),
    ("ocsp.enable", &[Tls], is_false),
    ("policy.allowSystemProperty", &[Sasl], |it| {
        it.eq_ignore_ascii_case("true")
    }),
    ("policy.expandProperties", &[Sasl], |it| !is_false(it)),
    ("security.provider.", ANY, is_jdk_provider),
    ("ssl.TrustManagerFactory.algorithm", &[Tls], |it| {
        ["PKIX", "SunX509"].contains(&it)
    }),
];

impl Jvm {
    /// Checks that every property of `layer` is applied or harmless.
    ///
    /// # Errors
    /// With the names of the others, or if the properties could not be read.
    pub fn check(&self, layer: Layer) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let mut rejected = Vec::new();
        for (name, property) in &self.system {
            let verdict = breaks_rule(layer, name, property.value.expose());
            if verdict.unwrap_or_else(|| is_unknown(layer, name)) {
                rejected.push(self.describe(name));
            }
        }
        for (name, property) in &self.security {
            if breaks_rule(layer, name, property.value.expose()) == Some(true) {
                rejected.push(format!("{name} in {}", property.origin));
            }
        }
        match rejected.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "Ottla cannot apply these security settings of the JVM: {}. Replace them with \
                 ssl.* or sasl.* keys, or remove them",
                rejected.join(", ")
            )),
        }
    }
}

/// `None` if the property has no rule.
fn breaks_rule(layer: Layer, name: &str, value: &str) -> Option<bool> {
    let name = name.trim_end_matches(|it: char| it.is_ascii_digit());
    let (_, layers, accepts) = RULES.iter().find(|rule| rule.0 == name)?;
    Some(layers.contains(&layer) && !accepts(value))
}

fn is_unknown(layer: Layer, name: &str) -> bool {
    let namespace = NAMESPACES
        .iter()
        .find(|(prefix, _)| name.starts_with(prefix));
    namespace.is_some_and(|(_, layers)| layers.contains(&layer))
        && !ACCEPTED.contains(&name)
        && !name.ends_with(".debug")
}

fn is_false(value: &str) -> bool {
    value.eq_ignore_ascii_case("false")
}

/// TLS 1.2 is the oldest version that Ottla speaks.
fn allows_tls_1_2(versions: &str) -> bool {
    items(versions).any(|version| version == "TLSv1.2")
}

/// An argument after the name configures a hardware module.
fn is_jdk_provider(name: &str) -> bool {
    let prefixes = [
        "SUN", "Sun", "Jdk", "XMLDSig", "Apple", "sun.", "com.sun.", "org.jcp.",
    ];
    prefixes.iter().any(|prefix| name.starts_with(prefix)) && !name.contains(' ')
}

/// Whether a list of disabled algorithms has only those that Ottla lacks or rejects.
fn disables_nothing(list: &str) -> bool {
    const ABSENT: [&str; 14] = [
        "anon",
        "cram-md5",
        "diffiehellman",
        "digest-md5",
        "dsa",
        "ecdh",
        "external",
        "include",
        "ntlm",
        "null",
        "secp256k1",
        "tlsv1",
        "tlsv1.1",
        "x448",
    ];
    const ABSENT_FAMILIES: [&str; 15] = [
        "3des",
        "brainpool",
        "des",
        "dh",
        "dtls",
        "ecdh_",
        "md2",
        "md5",
        "rc2",
        "rc4",
        "sect",
        "ssl",
        "tls_dh",
        "tls_ecdh_",
        "tls_rsa_",
    ];
    let is_at_most = |bits: &str, max: u32| bits.parse().is_ok_and(|bits: u32| bits <= max);
    items(&list.to_ascii_lowercase()).all(|item| {
        match item.split_whitespace().collect::<Vec<_>>()[..] {
            ["rsa", "keysize", "<", bits] => is_at_most(bits, 2048),
            ["ec", "keysize", "<", bits] => is_at_most(bits, 256),
            ["sha1", ..] | [_, "usage", "signedjar", ..] | [] => true,
            [name, "usage", "handshakesignature"] => name.ends_with("_sha1"),
            [name, ..] => {
                ABSENT.contains(&name)
                    || ABSENT_FAMILIES.iter().any(|it| name.starts_with(it))
                    || name.contains("cbc")
            }
        }
    })
}
