//! Which security keys a node acts on, and which listeners they apply to.

use std::{collections::BTreeMap, fmt, sync::Arc};

use ottla_core::{
    config::{
        Entries, Reason, broker_key,
        listeners::{self, Listener, SecurityProtocol},
    },
    security::{Authorizer, jaas::JaasFile, jvm::Jvm},
};
use ottla_io::tls::TlsSettings;

use super::{
    BrokerConfig, ConfigError, Environment, StaticValues, environment::Empty, providers::Providers,
};

const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

const SUPER_USERS: &str = "super.users";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

/// The authorizer's keys, which Kafka's table of keys lacks.
pub(super) const AUTHORIZER_KEYS: [&str; 2] = [ALLOW_EVERYONE, SUPER_USERS];

/// The keys that SASL listeners read.
pub(super) const SASL_KEYS: [&str; 25] = [
    "connection.failed.authentication.delay.ms",
    "connections.max.reauth.ms",
    "sasl.enabled.mechanisms",
    "sasl.jaas.config",
    "sasl.kerberos.principal.to.local.rules",
    "sasl.kerberos.service.name",
    "sasl.login.callback.handler.class",
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "sasl.oauthbearer.allow.unverified.audience",
    "sasl.oauthbearer.allow.unverified.issuer",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.server.callback.handler.class",
    "sasl.server.max.receive.size",
];

/// The keys that TLS listeners read once, besides [`TlsSettings::KEYS`].
pub(super) const STATIC_TLS_KEYS: [&str; 3] = [
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.principal.mapping.rules",
];

/// The security settings of a node. [`crate::Broker::start`] reads the stores that they name.
#[derive(Clone, Default)]
pub struct SecuritySettings {
    /// The protocol of each listener, and of the controllers' on a node without that role.
    pub(crate) protocols: BTreeMap<String, SecurityProtocol>,
    /// The listener on which this node reaches controllers; `None` on a standalone node.
    pub(crate) controller_listener: Option<String>,
    pub(crate) authorizer: Option<Authorizer>,
    pub(crate) jaas_file: JaasFile,
    pub(crate) jvm: Arc<Jvm>,
    environment: Option<Arc<dyn Environment + Send + Sync>>,
}

// `BrokerConfig` was released as unwind safe. The environment is only read.
impl std::panic::UnwindSafe for SecuritySettings {}
impl std::panic::RefUnwindSafe for SecuritySettings {}

impl fmt::Debug for SecuritySettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SecuritySettings");
        fields.field("protocols", &self.protocols);
        fields.finish_non_exhaustive()
    }
}

impl SecuritySettings {
    pub(super) fn new<'a>(
        text: &StaticValues<'_>,
        listeners: impl Iterator<Item = &'a Listener>,
    ) -> Result<Self, ConfigError> {
        let mut settings = Self {
            protocols: listeners.map(|it| (it.name.clone(), it.protocol)).collect(),
            authorizer: authorizer(text)?,
            ..Self::default()
        };
        if let Some(name) = text.list("controller.listener.names").first() {
            let name = name.to_uppercase();
            let protocol = settings.controller_protocol(text, &name)?;
            settings.protocols.insert(name.clone(), protocol);
            settings.controller_listener = Some(name);
        }
        settings.reject_unapplied(text.entries)?;
        Ok(settings)
    }

    /// Lets config providers resolve the placeholders in dynamic TLS configuration.
    pub fn set_environment(&mut self, environment: Arc<dyn Environment + Send + Sync>) {
        self.environment = Some(environment);
    }

    pub(crate) fn is_secured(&self) -> bool {
        let mut protocols = self.protocols.values();
        protocols.any(|protocol| *protocol != SecurityProtocol::Plaintext)
    }

    /// As in Kafka, a secured node does not default to a plaintext controller listener.
    fn controller_protocol(
        &self,
        text: &StaticValues<'_>,
        name: &str,
    ) -> Result<SecurityProtocol, ConfigError> {
        let map = text.list("listener.security.protocol.map");
        match listeners::parse_advertised(&[format!("{name}://:0")], &map) {
            Ok(parsed) => Ok(parsed[0].protocol),
            Err(_) if !self.is_secured() => Ok(SecurityProtocol::Plaintext),
            Err(error) => Err(text.invalid("controller.listener.names", Reason::Listener(error))),
        }
    }

    /// Whether the node acts on this key of its file, given its listeners.
    pub(crate) fn reads(&self, key: &str) -> bool {
        if AUTHORIZER_KEYS.contains(&key) {
            return self.authorizer.is_some();
        }
        let Some(name) = broker_key(key).map(|key| key.name) else {
            return false;
        };
        let listener = key
            .strip_prefix("listener.name.")
            .and_then(|it| it.split('.').next());
        let is_tls = TlsSettings::KEYS.contains(&name) || STATIC_TLS_KEYS.contains(&name);
        // Kafka ignores a JAAS entry without the listener and the mechanism.
        let is_sasl = SASL_KEYS.contains(&name)
            && (name != "sasl.jaas.config" || key.matches('.').count() > 5);
        self.protocols.iter().any(|(own, protocol)| {
            listener.is_none_or(|listener| listener == own.to_lowercase())
                && (is_tls && protocol.has_tls() || is_sasl && protocol.has_sasl())
        })
    }

    /// Resolves the placeholders of a dynamic value with the providers of the file.
    pub(crate) fn resolve(&self, file: &Entries, value: &str) -> Option<String> {
        let environment = self.environment.as_deref().unwrap_or(&Empty);
        Providers::new(file, environment)
            .ok()?
            .substitute(value)
            .ok()
    }
}

/// Whether a running node applies this dynamic key.
pub(super) fn is_reloaded(key: &str) -> bool {
    key.starts_with("listener.name.")
        && broker_key(key).is_some_and(|key| TlsSettings::KEYS.contains(&key.name))
}

fn authorizer(text: &StaticValues<'_>) -> Result<Option<Authorizer>, ConfigError> {
    let key = "authorizer.class.name";
    match text.text(key) {
        None => return Ok(None),
        Some(class) if class == STANDARD_AUTHORIZER => {}
        Some(value) => {
            let key = key.to_owned();
            return Err(ConfigError::NotSupported { key, value });
        }
    }
    let value = |key| {
        text.entries
            .get(key)
            .map_or("", |value: &String| value.trim())
    };
    let allows_everyone = value(ALLOW_EVERYONE).eq_ignore_ascii_case("true");
    let authorizer = Authorizer::new(value(SUPER_USERS), allows_everyone);
    let cause = format!("{SUPER_USERS} must have the form User:alice;User:bob");
    authorizer.map(Some).ok_or(ConfigError::Security { cause })
}

impl BrokerConfig {
    /// Rejects a `security.inter.broker.protocol` that would leave replication on another listener.
    pub(super) fn check_inter_broker_protocol(&self) -> Result<(), ConfigError> {
        let key = "security.inter.broker.protocol";
        let Some(name) = self.entries.get(key).map(|name| name.trim().to_uppercase()) else {
            return Ok(());
        };
        let used = self.security.protocols.get(&self.inter_broker_listener());
        let replicates = self.roles.broker && !self.is_alone();
        if replicates && name != "PLAINTEXT" && used.is_none_or(|used| used.name() != name) {
            let cause =
                format!("{key} is {name}, but the inter-broker listener has another protocol");
            return Err(ConfigError::Security { cause });
        }
        Ok(())
    }
}
