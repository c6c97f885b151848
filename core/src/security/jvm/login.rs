//! Reads JAAS files as the JVM does, and applies the system properties that affect a login.

use alloc::{
    format,
    string::{String, ToString as _},
    vec::Vec,
};

use super::{Jvm, Layer};
use crate::security::{
    jaas::{self, JaasFile, LoginModule},
    sasl::Mechanism,
};

const JAAS_FILE: &str = "java.security.auth.login.config";
const ALLOWED_MODULES: &str = "org.apache.kafka.allowed.login.modules";
const DISALLOWED_MODULES: &str = "org.apache.kafka.disallowed.login.modules";
const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";
const URL_KEYS: [&str; 2] = [
    "sasl.oauthbearer.jwks.endpoint.url",
    "sasl.oauthbearer.token.endpoint.url",
];

impl Jvm {
    /// The path of each JAAS file, and the setting that names it.
    ///
    /// # Errors
    /// If a setting names no local file.
    pub fn jaas_files(&self) -> Result<Vec<(String, String)>, String> {
        let mut files = Vec::from_iter(self.path(JAAS_FILE)?.zip(Some(self.describe(JAAS_FILE))));
        if self.replaces_defaults(JAAS_FILE) {
            return Ok(files);
        }
        let numbered = |number: u32| {
            self.security
                .get_key_value(&format!("login.config.url.{number}"))
        };
        for (name, property) in (1..).map_while(numbered) {
            let origin = format!("{name} in {}", property.origin);
            let path = self.local_path(property.value.expose());
            files.push((path.map_err(|cause| format!("{origin}: {cause}"))?, origin));
        }
        if files.is_empty() {
            files.extend(
                self.user_jaas_file
                    .clone()
                    .zip(Some("the home directory".into())),
            );
        }
        Ok(files)
    }

    /// Parses a JAAS file, expands the system properties in its values, and adds its sections.
    ///
    /// # Errors
    /// If the file is malformed or repeats a section, or a placeholder has no value.
    pub fn add_jaas_file(&self, sections: &mut JaasFile, bytes: &[u8]) -> Result<(), String> {
        let file = jaas::parse_file(&String::from_utf8_lossy(bytes));
        for (section, mut modules) in file.map_err(|error| error.to_string())? {
            for (key, value) in modules.iter_mut().flat_map(|module| &mut module.options) {
                let expanded = self.expand_option(value.expose());
                *value = expanded
                    .map_err(|it| format!("{key} in {section}: {it}"))?
                    .into();
            }
            if sections.insert(section.clone(), modules).is_some() {
                return Err(format!("another JAAS file also has the section {section}"));
            }
        }
        Ok(())
    }

    fn expand_option(&self, text: &str) -> Result<String, String> {
        match self.expand(text) {
            Ok(value) if value.is_empty() && !text.is_empty() => Err(format!("{text} is empty")),
            Ok(value) => Ok(value),
            Err(name) if jaas::is_placeholder(text) => {
                Err(format!("the system property {name} is not set"))
            }
            // The text may be a literal password.
            Err(_) => Err("a ${...} in the value names no system property".into()),
        }
    }

    /// Checks that the JVM's settings allow a login, and adds the options that they imply. `get`
    /// reads the `sasl.*` keys.
    ///
    /// # Errors
    /// If a property forbids the login, or cannot be applied to it.
    pub fn complete_login(
        &self,
        mechanism: Mechanism,
        module: &mut LoginModule,
        get: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), String> {
        self.check(Layer::Sasl)?;
        let forbidden = |name, what: &str| Err(format!("{} forbids {what}", self.describe(name)));
        let lists = |name| self.lists(name, &module.class);
        match (lists(ALLOWED_MODULES), lists(DISALLOWED_MODULES)) {
            (Some(false), _) => return forbidden(ALLOWED_MODULES, &module.class),
            (None, Some(true)) => return forbidden(DISALLOWED_MODULES, &module.class),
            _ => {}
        }
        let mut implied = Vec::new();
        if mechanism == Mechanism::Gssapi {
            self.check(Layer::Kerberos)?;
            self.realm()?;
            implied.extend(Some("principal").zip(self.get("sun.security.krb5.principal")));
        } else if mechanism == Mechanism::OauthBearer {
            for key in URL_KEYS {
                let url = get(key).unwrap_or_default();
                if !url.is_empty() && self.lists(ALLOWED_URLS, &url) == Some(false) {
                    return forbidden(ALLOWED_URLS, key);
                }
                if url.to_ascii_lowercase().starts_with("https:") {
                    self.check(Layer::Tls)?;
                }
            }
            implied = self
                .trust_store(&|key| module.option(key).map(Into::into))
                .unwrap_or_default();
        }
        module.options.extend(
            implied
                .into_iter()
                .map(|(key, value)| (key.into(), value.into())),
        );
        Ok(())
    }
}
