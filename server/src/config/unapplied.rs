//! Rejects the security keys that a node would not apply, in its file and in the metadata.

use ottla_core::{
    config::{Entries, broker_key},
    security::jaas::is_placeholder,
};

use super::{ConfigError, SecuritySettings, is_known_key, security::is_reloaded};

/// Keys that select Java code, with the classes and algorithms whose behavior is built in.
const IMPLEMENTATIONS: [(&str, &[&str]); 14] = [
    ("principal.builder.class", &["DefaultKafkaPrincipalBuilder"]),
    (
        "sasl.client.callback.handler.class",
        &[
            "KerberosClientCallbackHandler",
            "OAuthBearerSaslClientCallbackHandler",
            "SaslClientCallbackHandler",
        ],
    ),
    (
        "sasl.login.callback.handler.class",
        &[
            "AbstractLogin$DefaultLoginCallbackHandler",
            "OAuthBearerLoginCallbackHandler",
            "OAuthBearerUnsecuredLoginCallbackHandler",
        ],
    ),
    (
        "sasl.login.class",
        &[
            "DefaultLogin",
            "KerberosLogin",
            "OAuthBearerRefreshingLogin",
        ],
    ),
    ("sasl.oauthbearer.assertion.file", &[]),
    ("sasl.oauthbearer.assertion.private.key.file", &[]),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &[
            "ClientCredentialsJwtRetriever",
            "DefaultJwtRetriever",
            "FileJwtRetriever",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &["DefaultJwtValidator", "BrokerJwtValidator"],
    ),
    (
        "sasl.server.callback.handler.class",
        &[
            "OAuthBearerValidatorCallbackHandler",
            "PlainServerCallbackHandler",
            "SaslServerCallbackHandler",
        ],
    ),
    ("security.providers", &[]),
    ("ssl.engine.factory.class", &["DefaultSslEngineFactory"]),
    (
        "ssl.keymanager.algorithm",
        &["NewSunX509", "PKIX", "SunX509"],
    ),
    ("ssl.provider", &["SunJSSE"]),
    (
        "ssl.trustmanager.algorithm",
        &["PKIX", "SunPKIX", "SunX509", "X509"],
    ),
];

/// The prefixes of security keys, in Kafka and in its distributions. A plugin's own keys are not
/// among them, because the key that loads a security plugin is rejected.
const NAMESPACES: [&str; 20] = [
    "allow.everyone",
    "authori",
    "broker.users",
    "confluent.authorizer.",
    "confluent.security.",
    "delegation.token.",
    "enable.fips",
    "gssapi.",
    "java.security.",
    "javax.net.ssl.",
    "oauthbearer.",
    "plain.",
    "principal.",
    "sasl.",
    "scram",
    "security.",
    "ssl.",
    "strimzi.authorization.",
    "super.user",
    "tls.",
];

/// Clients' keys that the files of secured brokers often have.
const CLIENT_KEYS: [&str; 5] = [
    "sasl.mechanism",
    "sasl.oauthbearer.header.urlencode",
    "sasl.password",
    "sasl.username",
    "security.protocol",
];

impl SecuritySettings {
    /// Checks the entries of the file.
    pub(super) fn reject_unapplied(&self, entries: &Entries) -> Result<(), ConfigError> {
        for (key, value) in entries.iter().filter(|(_, value)| !value.trim().is_empty()) {
            if self.needs_java(key, value) {
                let (key, value) = (key.clone(), value.clone());
                return Err(ConfigError::NotSupported { key, value });
            }
            let lower = key.to_lowercase();
            let is_for_clients = CLIENT_KEYS.contains(&&**key)
                && (self.is_secured() || value.trim().eq_ignore_ascii_case("PLAINTEXT"));
            let problem = if is_for_clients || lower != *key && entries.contains_key(&lower) {
                continue;
            } else if lower != *key && self.reads(&lower) {
                "has no effect unless it is in lower case"
            } else if !is_known_key(key, entries) && is_about_security(&lower) {
                "looks like a security setting, but is not a key of Kafka's brokers; correct or \
                 remove it"
            } else if key == "delegation.token.secret.key" && is_placeholder(value.trim()) {
                "is an unresolved placeholder; use config.providers"
            } else {
                continue;
            };
            return Err(ConfigError::Security {
                cause: format!("{key} {problem}"),
            });
        }
        Ok(())
    }

    /// Checks dynamic entries of this node. One that only the file can set must agree with `file`.
    pub(crate) fn check_dynamic<'a>(
        &self,
        file: &Entries,
        dynamic: impl Iterator<Item = (&'a String, &'a String)>,
    ) -> Result<(), String> {
        let is_unapplied = |(key, value): &(&String, &String)| {
            let is_static = match key.as_str() {
                "listeners" | "listener.security.protocol.map" => {
                    self.is_secured() || ["SSL", "SASL"].iter().any(|it| value.contains(it))
                }
                _ => self.reads(key) && !is_reloaded(key),
            };
            is_static && !self.agrees(file, key, value) || self.needs_java(key, value)
        };
        let keys = Vec::from_iter(dynamic.filter(is_unapplied).map(|(key, _)| key.as_str()));
        match keys.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "the dynamic configuration of {} differs from the node's file, and cannot be \
                 applied. Set the value in the file; of the security keys, only \
                 listener.name.NAME.ssl.* are dynamic",
                keys.join(", ")
            )),
        }
    }

    fn agrees(&self, file: &Entries, name: &str, value: &str) -> bool {
        let Some(key) = broker_key(name) else {
            // Kafka also takes the authorizer's keys from the file.
            return true;
        };
        let default = key.default.filter(|_| key.name == name);
        let own = file.get(name).map(String::as_str).or(default);
        own.zip(self.resolve(file, value))
            .is_some_and(|(own, value)| key.parse(own.trim()) == key.parse(value.trim()))
    }

    fn needs_java(&self, key: &str, value: &str) -> bool {
        let (name, value) = (broker_key(key).map(|key| key.name), value.trim());
        let Some((name, built_in)) = IMPLEMENTATIONS.iter().find(|it| Some(it.0) == name) else {
            return false;
        };
        let short = match value.strip_prefix("org.apache.kafka.common.security.") {
            Some(class) => class.rsplit('.').next(),
            None => Some(value).filter(|_| !name.ends_with(".class")),
        };
        (self.is_secured() || self.authorizer.is_some())
            && !value.is_empty()
            && short.is_none_or(|short| !built_in.iter().any(|it| it.eq_ignore_ascii_case(short)))
    }
}

fn is_about_security(key: &str) -> bool {
    let is_in_namespace = |key: &str| NAMESPACES.iter().any(|prefix| key.starts_with(prefix));
    let mut suffixes = key.match_indices('.').map(|(at, _)| &key[at + 1..]);
    is_in_namespace(key) || key.starts_with("listener") && suffixes.any(is_in_namespace)
}

#[cfg(test)]
mod tests {
    use super::{super::BrokerConfig, *};

    fn read(line: &str) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::from_properties(
            format!("listeners=SASL_SSL://:9092\n{line}").as_bytes(),
            &[],
        )
    }

    #[test]
    fn security_key_that_would_be_ignored_is_named() {
        for line in [
            "authoriser.class.name=a",
            "delegation.token.secret.key=${KEY}",
            "enable.fips=true",
            "listener.name.SASL_SSL.ssl.client.auth=required",
            "listener.name.sasl.ssl.ssl.client.auth=required",
            "listener.name.sasl_ssl.ssl.trustmanager.algorithm=Spiffe",
            "sasl.login.class=a.DefaultLogin",
            "security.providers=a.B",
            "ssl.client.authentication=required",
        ] {
            let error = read(line).unwrap_err().to_string();
            assert!(error.contains(line.split('=').next().unwrap()), "{error}");
        }
    }

    #[test]
    fn defaults_and_the_keys_of_clients_are_accepted() {
        let defaults = IMPLEMENTATIONS.map(|(key, _)| {
            format!(
                "{key}={}\n",
                broker_key(key).unwrap().default.unwrap_or_default()
            )
        });
        let more = "a.reporter.ssl.protocol=TLS\nsecurity.protocol=SSL";
        assert_eq!(
            read(&(defaults.concat() + more))
                .unwrap()
                .unknown_keys
                .len(),
            2
        );
    }

    #[test]
    fn dynamic_security_key_is_reloaded_or_agrees_with_the_file() {
        let config = read("sasl.enabled.mechanisms=PLAIN, GSSAPI").unwrap();
        for (key, value, is_accepted) in [
            ("sasl.enabled.mechanisms", "PLAIN,GSSAPI", true),
            ("sasl.enabled.mechanisms", "GSSAPI", false),
            (
                "listener.name.sasl_ssl.sasl.enabled.mechanisms",
                "GSSAPI",
                false,
            ),
            ("listener.name.sasl_ssl.ssl.client.auth", "required", true),
            ("listeners", "SSL://:9092", false),
            ("principal.builder.class", "a.B", false),
            ("ssl.client.auth", "none", true),
            ("ssl.client.auth", "required", false),
        ] {
            let dynamic = Entries::from([(key.into(), value.into())]);
            let checked = config
                .security
                .check_dynamic(&config.entries, dynamic.iter());
            assert_eq!(checked.is_ok(), is_accepted, "{key}={value}");
        }
    }
}
