//! Applies the settings that Kafka would take from its JVM to a node's configuration.

use std::path::Path;

use ottla_core::security::jvm::{self, Jvm, Layer, TRUST_STORE};

use super::{
    BrokerConfig, Environment, SecuritySettings, environment::is_absent, providers::PROVIDERS,
};

const ALLOWED_PROVIDERS: &str = "org.apache.kafka.automatic.config.providers";

struct Host<'a>(&'a dyn Environment);

impl jvm::Host for Host<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        Some(self.0.variable(name)?.to_string_lossy().into())
    }

    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        match self.0.read(Path::new(path)) {
            Err(error) if is_absent(&error) => Ok(None),
            read => read.map(Some).map_err(|error| error.to_string()),
        }
    }

    fn locate(&self, path: &str) -> Option<String> {
        Some(
            self.0
                .canonicalize(Path::new(path))
                .ok()?
                .to_string_lossy()
                .into(),
        )
    }
}

impl BrokerConfig {
    /// Reads the JAAS files and the default trust store. The error names an unusable setting.
    pub(super) fn apply_jvm(
        &mut self,
        environment: &dyn Environment,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let host = Host(environment);
        let jvm = Jvm::read(&host);
        for name in self.get_list(PROVIDERS) {
            let key = format!("{PROVIDERS}.{name}.class");
            let class = self.entries.get(&key);
            if class.and_then(|class| jvm.lists(ALLOWED_PROVIDERS, class.trim())) == Some(false) {
                return Err(format!("{} forbids {key}", jvm.describe(ALLOWED_PROVIDERS)));
            }
        }
        let protocols = self.security.protocols.clone();
        for (name, _) in protocols.iter().filter(|(_, protocol)| protocol.has_tls()) {
            jvm.check(Layer::Tls)?;
            self.add_trust_store(&jvm, name);
        }
        if protocols.values().any(|protocol| protocol.has_sasl()) {
            jvm.check(Layer::Sasl)?;
            for (path, origin) in jvm.jaas_files()? {
                let failed = |cause| format!("the JAAS file of {origin}, {cause}");
                let bytes = jvm::read_file(&host, &path).map_err(failed)?;
                let added = jvm.add_jaas_file(&mut self.security.jaas_file, &bytes);
                added.map_err(|cause| failed(format!("{path}: {cause}")))?;
            }
        } else if let Some((_, origin)) = jvm.jaas_files().unwrap_or_default().first() {
            warnings.push(format!(
                "no listener uses SASL, so the JAAS file of {origin} has no effect"
            ));
        }
        self.security.jvm = jvm.into();
        Ok(())
    }

    /// Gives the JVM's trust store to a listener that has none.
    fn add_trust_store(&mut self, jvm: &Jvm, name: &str) {
        let prefixed = |key: &str| format!("listener.name.{}.{key}", name.to_lowercase());
        let own = |key: &str| self.entries.get(&prefixed(key));
        let get = |key: &str| own(key).or(self.entries.get(key)).cloned();
        let store = jvm.trust_store(&get).unwrap_or_default();
        self.entries.extend(
            store
                .into_iter()
                .map(|(key, value)| (prefixed(key), value.to_owned())),
        );
    }
}

impl SecuritySettings {
    /// Adds its origin to an error about the JVM's trust store, which the file does not name.
    pub(crate) fn explain(&self, cause: String) -> String {
        match self
            .jvm
            .get(TRUST_STORE)
            .is_some_and(|path| cause.contains(path))
        {
            true => format!("{cause} (from {})", self.jvm.describe(TRUST_STORE)),
            false => cause,
        }
    }
}
