//! A Kafka client properties file, as `--command-config` names it.

use std::fmt;

use ottla_core::{
    config::{Entries, properties},
    security::{
        jaas::{self, JaasFile, LoginModule},
        jvm::{Jvm, Layer},
        sasl::Mechanism,
    },
};
use ottla_io::{
    Io,
    tls::{Tls, TlsSettings},
};

use super::{Connector, Login, SecurityError};

/// Names a JAAS file, whose `KafkaClient` section applies without `sasl.jaas.config`.
const JAAS_FILE: &str = "java.security.auth.login.config";

/// The keys that take effect, besides [`TlsSettings::KEYS`].
const KEYS: [&str; 23] = [
    JAAS_FILE,
    "bootstrap.servers",
    "client.id",
    "default.api.timeout.ms",
    "request.timeout.ms",
    "sasl.jaas.config",
    "sasl.kerberos.service.name",
    "sasl.login.callback.handler.class",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.method",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "socket.connection.setup.timeout.ms",
];

/// Client settings by Kafka's keys. The common librdkafka keys for credentials also work.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClientProperties {
    entries: Entries,
    jvm: Box<Jvm>,
}

impl fmt::Debug for ClientProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries.keys()).finish()
    }
}

impl ClientProperties {
    /// Parses a properties file.
    ///
    /// # Errors
    /// If the file is malformed.
    pub fn parse(file: &[u8]) -> Result<Self, SecurityError> {
        let entries = properties::parse(file).map_err(|error| SecurityError(error.to_string()))?;
        Ok(Self {
            entries,
            ..Self::default()
        })
    }

    /// Reads the file of `--command-config`, if any, and applies `KEY=VALUE` overrides. As for
    /// Kafka's scripts, the JVM's options, such as `KAFKA_OPTS`, may name a JAAS file and a trust
    /// store.
    ///
    /// # Errors
    /// If the file cannot be read, or an override has no `=`.
    pub fn load(
        file: Option<(&std::path::Path, std::io::Result<Vec<u8>>)>,
        overrides: &[String],
    ) -> Result<Self, SecurityError> {
        let mut properties = Self::default();
        if let Some((path, contents)) = file {
            let in_file = |cause: String| SecurityError(format!("{}: {cause}", path.display()));
            let contents = contents.map_err(|error| in_file(error.to_string()))?;
            properties = Self::parse(&contents).map_err(|error| in_file(error.0))?;
        }
        *properties.jvm = Jvm::read(&ottla_io::jvm::Process);
        for given in overrides {
            let pair = given.split_once('=');
            let (key, value) = pair.ok_or_else(|| SecurityError("-X needs KEY=VALUE".into()))?;
            properties.set(key.trim(), value);
        }
        Ok(properties)
    }

    /// Adds the entries of `defaults` whose keys are not set.
    #[must_use]
    pub fn with_defaults(self, mut defaults: Self) -> Self {
        defaults.entries.extend(self.entries);
        if *self.jvm != Jvm::default() {
            defaults.jvm = self.jvm;
        }
        defaults
    }

    /// Sets or replaces a value.
    pub fn set(&mut self, key: &str, value: &str) {
        self.entries.insert(key.to_owned(), value.to_owned());
    }

    /// A value, without surrounding white space.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        let trust_store = self.jvm.trust_store(&|key| self.entries.get(key).cloned());
        let implied = trust_store.into_iter().flatten().find(|it| it.0 == key);
        implied
            .map(|it| it.1)
            .or(self.entries.get(key).map(|value| value.trim()))
    }

    /// A warning that names the keys without effect, if there are any. The broken-off line of a
    /// JAAS entry also looks like a key, but only its value is secret.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let keys = self.entries.keys().map(String::as_str);
        let unused = keys.filter(|key| !KEYS.contains(key) && !TlsSettings::KEYS.contains(key));
        let unused: Vec<_> = unused.map(properties::displayable_key).collect();
        (!unused.is_empty()).then(|| format!("properties without effect: {}", unused.join(", ")))
    }

    /// Reads the stores, and builds the connector for `security.protocol`.
    ///
    /// # Errors
    /// If a setting is missing or invalid, or a store cannot be read.
    pub async fn connector<I: Io>(&self, io: &I) -> Result<Connector, SecurityError> {
        let has_providers = self.get("config.providers").is_some();
        if let Some((key, _)) = self
            .entries
            .iter()
            .find(|it| has_providers && it.1.contains("${"))
        {
            return Err(SecurityError(format!(
                "{key} has a placeholder, but clients have no config providers; pass the value with -X"
            )));
        }
        let get = |key: &str| self.get(key).map(str::to_owned);
        let invalid = |key, values| SecurityError(format!("{key} must be {values}"));
        let protocol = self.get("security.protocol").map(str::to_ascii_uppercase);
        let (has_tls, has_sasl) = match protocol.as_deref() {
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (true, false),
            Some("SASL_PLAINTEXT") => (false, true),
            Some("SASL_SSL") => (true, true),
            Some(_) => {
                let values = "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL";
                return Err(invalid("security.protocol", values));
            }
        };
        let (mut tls, mut login) = (None, None);
        if has_tls {
            self.jvm.check(Layer::Tls).map_err(SecurityError)?;
            tls = Some(Tls::new(&TlsSettings::new(&get)?.read(io.disk()).await?)?);
        }
        if has_sasl {
            let name = self.get("sasl.mechanism").or(self.get("sasl.mechanisms"));
            let values = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI";
            let mechanism = name.map_or(Some(Mechanism::Gssapi), Mechanism::parse);
            let mechanism = mechanism.ok_or_else(|| invalid("sasl.mechanism", values))?;
            let mut module = self.login_module(io, mechanism).await?;
            let completed = self.jvm.complete_login(mechanism, &mut module, &get);
            completed.map_err(SecurityError)?;
            login = Some(Login::new(io, mechanism, Some(&module), &get).await?);
        }
        Ok(Connector::new(tls, login))
    }

    async fn login_module<I: Io>(
        &self,
        io: &I,
        mechanism: Mechanism,
    ) -> Result<LoginModule, SecurityError> {
        if let Some(entry) = self.get("sasl.jaas.config") {
            let module = jaas::parse_entry(entry);
            return module.map_err(|it| SecurityError(format!("sasl.jaas.config: {it}")));
        }
        let files = match self.get(JAAS_FILE) {
            Some(path) => vec![(path.to_owned(), JAAS_FILE.to_owned())],
            None => self.jvm.jaas_files().map_err(SecurityError)?,
        };
        let mut sections = JaasFile::new();
        for (path, _) in files {
            let failed = |cause: String| SecurityError(format!("the JAAS file {path}: {cause}"));
            let bytes = ottla_io::read_credential_file(io.disk(), path.as_ref()).await;
            let bytes = bytes.map_err(|error| failed(error.to_string()))?;
            self.jvm
                .add_jaas_file(&mut sections, &bytes)
                .map_err(failed)?;
        }
        let (modules, empty) = (
            sections.remove("KafkaClient").unwrap_or_default(),
            LoginModule::of(mechanism),
        );
        let own = modules.iter().find(|module| module.class == empty.class);
        Ok(own.or(modules.first()).cloned().unwrap_or(empty))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connector(file: String) -> Result<Connector, SecurityError> {
        let properties = ClientProperties::parse(file.as_bytes()).unwrap();
        ottla_io::real::run(|io| async move { properties.connector(&io).await }).unwrap()
    }

    const PLAIN: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test prepares a real file")]
    fn login_comes_from_the_client_section_of_a_jaas_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let properties = format!("{PLAIN}{JAAS_FILE}={}", file.path().display());
        for section in ["KafkaServer", "KafkaClient"] {
            let entry = "a.PlainLoginModule required username=ann password=secret;";
            std::fs::write(&file, format!("{section} {{ {entry} }};")).unwrap();
            assert_eq!(
                connector(properties.clone()).is_ok(),
                section == "KafkaClient"
            );
        }
    }

    #[test]
    fn placeholder_is_not_sent_as_a_password() {
        let login = "config.providers=env\nsasl.username=ann\nsasl.password=${env:PASSWORD}";
        let error = connector(format!("{PLAIN}{login}")).unwrap_err();
        assert!(
            error.0.starts_with("sasl.password has a placeholder"),
            "{error}"
        );
    }
}
