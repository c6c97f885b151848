//! The security settings that Kafka would take from its JVM.
//!
//! | module | job |
//! | --- | --- |
//! | `options` | finds the system properties in variables and argument files |
//! | `policy` | rejects the security properties that Ottla cannot apply |
//! | `login` | finds and expands JAAS files, and completes a login module |
//! | `krb5` | translates Java's Kerberos configuration for MIT's library |
//!
//! Any property may hold a password, so errors quote only names, paths and algorithms.

mod krb5;
mod login;
mod options;
mod policy;
#[cfg(test)]
mod tests;

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

pub use self::policy::Layer;
use super::Secret;
use crate::config::properties;

/// The system property that names the default trust store.
pub const TRUST_STORE: &str = "javax.net.ssl.trustStore";

/// The keys that give a listener, a client or a login module its own trust store.
const OWN_TRUST_KEYS: [&str; 3] = [
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.ca.location",
];

/// Kafka's keys, and the system properties that stand in for them.
const TRUST_PROPERTIES: [(&str, &str); 3] = [
    ("ssl.truststore.location", TRUST_STORE),
    (
        "ssl.truststore.password",
        "javax.net.ssl.trustStorePassword",
    ),
    ("ssl.truststore.type", "javax.net.ssl.trustStoreType"),
];

/// The variables and files of the machine.
pub trait Host {
    /// The value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;

    /// The contents of a file; `None` if it does not exist.
    ///
    /// # Errors
    /// If the file cannot be read.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String>;

    /// The absolute path of a file or directory; `None` if it does not exist.
    fn locate(&self, path: &str) -> Option<String>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Property {
    value: Secret,
    /// The variable or file that sets it.
    origin: String,
}

/// The properties of the JVM that Kafka's start script would run on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jvm {
    system: BTreeMap<String, Property>,
    /// The contents of `java.security` files.
    security: BTreeMap<String, Property>,
    /// `~/.java.login.config`, if it exists.
    user_jaas_file: Option<String>,
    /// Why the properties are incomplete. That matters only with TLS or SASL.
    failure: Option<String>,
}

impl Jvm {
    /// Reads the properties. [`Jvm::check`] reports a failure.
    #[must_use]
    pub fn read(host: &dyn Host) -> Self {
        let mut jvm = Self::default();
        for (name, value) in [
            ("file.separator", Some("/".into())),
            ("path.separator", Some(":".into())),
            ("java.io.tmpdir", Some("/tmp".into())),
            ("java.home", host.variable("JAVA_HOME")),
            ("user.dir", host.locate(".")),
            ("user.home", host.variable("HOME")),
            ("user.name", host.variable("USER")),
        ] {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                jvm.set(name, &value, "the environment");
            }
        }
        let read = jvm.read_options(host);
        jvm.failure = read.and_then(|()| jvm.read_security_files(host)).err();
        for (name, path) in [
            (TRUST_STORE, "${java.home}/lib/security/jssecacerts"),
            (krb5::FILE, "${java.home}/conf/security/krb5.conf"),
        ] {
            if let (None, Some(path)) = (jvm.get(name), jvm.existing(host, path)) {
                jvm.set(name, &path, "JAVA_HOME");
            }
        }
        jvm.user_jaas_file = jvm.existing(host, "${user.home}/.java.login.config");
        jvm
    }

    fn read_security_files(&mut self, host: &dyn Host) -> Result<(), String> {
        let name = "java.security.properties";
        let installed = self.existing(host, "${java.home}/conf/security/java.security");
        let installed = installed.filter(|_| !self.replaces_defaults(name));
        let installed = installed.map(|path| (path, "JAVA_HOME".into()));
        let named = self.path(name)?.map(|path| (path, self.describe(name)));
        for (path, source) in installed.into_iter().chain(named) {
            let origin = format!("{path} ({source})");
            let bytes = read_file(host, &path).map_err(|cause| format!("{source}: {cause}"))?;
            let entries = properties::parse(&bytes).map_err(|it| format!("{origin}: {it}"))?;
            for (name, value) in entries {
                let (value, origin) = (value.trim().into(), origin.clone());
                self.security.insert(name, Property { value, origin });
            }
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str, origin: &str) {
        let (value, origin) = (value.into(), origin.into());
        self.system.insert(name.into(), Property { value, origin });
    }

    /// The value of a system property.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        Some(self.system.get(name)?.value.expose())
    }

    /// A system property and where it is set, for a message.
    #[must_use]
    pub fn describe(&self, name: &str) -> String {
        match self.system.get(name) {
            Some(property) => format!("-D{name} in {}", property.origin),
            None => format!("-D{name}"),
        }
    }

    /// Whether a property that lists items has `item`; `None` if it is not set.
    #[must_use]
    pub fn lists(&self, name: &str, item: &str) -> Option<bool> {
        Some(items(self.get(name)?).any(|it| it == item))
    }

    /// The path with its placeholders expanded, if that file exists.
    #[must_use]
    pub fn existing(&self, host: &dyn Host, path: &str) -> Option<String> {
        self.expand(path)
            .ok()
            .filter(|it| host.locate(it).is_some())
    }

    /// The `ssl.truststore.*` entries to add to the configuration that `get` reads. `None` if that
    /// has its own trust store.
    pub fn trust_store(
        &self,
        get: &dyn Fn(&str) -> Option<String>,
    ) -> Option<Vec<(&'static str, &str)>> {
        let is_set = |key| get(key).is_some_and(|value| !value.trim().is_empty());
        let entry = |(key, name)| {
            self.get(TRUST_STORE)?;
            Some((key, self.get(name).filter(|value| !value.is_empty())?))
        };
        let entries = TRUST_PROPERTIES.into_iter().filter_map(entry);
        (!OWN_TRUST_KEYS.into_iter().any(is_set)).then(|| entries.collect())
    }

    /// Whether the property has the form `-Dname==file`.
    fn replaces_defaults(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.starts_with('='))
    }

    /// The file that a system property names.
    fn path(&self, name: &str) -> Result<Option<String>, String> {
        let path = self
            .get(name)
            .map(|it| self.local_path(it.trim_start_matches('=')));
        path.transpose()
            .map_err(|cause| format!("{}: {cause}", self.describe(name)))
    }

    fn local_path(&self, location: &str) -> Result<String, String> {
        let location = self.expand(location);
        let location = location.map_err(|name| format!("the system property {name} is not set"))?;
        match file_url_path(&location) {
            Some(path) => Ok(path),
            None if location.contains("://") => Err("only a local file is supported".into()),
            None => Ok(location),
        }
    }

    /// Replaces each `${name}` with that system property, once. `${{...}}` and an unclosed `${` are
    /// literal text. The error is the name of a property that is not set.
    fn expand<'a>(&self, mut text: &'a str) -> Result<String, &'a str> {
        let mut expanded = String::new();
        while let Some((before, opened)) = text.split_once("${") {
            let is_literal = opened.starts_with('{');
            let Some((name, rest)) = opened.split_once(if is_literal { "}}" } else { "}" }) else {
                break;
            };
            expanded.push_str(before);
            expanded.push_str(match name {
                _ if is_literal => &text[before.len()..text.len() - rest.len()],
                "/" => "/",
                _ => self.get(name).ok_or(name)?,
            });
            text = rest;
        }
        Ok(expanded + text)
    }
}

/// The path of a `file:` URL, without its percent encoding.
#[must_use]
pub fn file_url_path(url: &str) -> Option<String> {
    let (_, path) = url
        .split_once(':')
        .filter(|it| it.0.eq_ignore_ascii_case("file"))?;
    let path = path.strip_prefix("//localhost").unwrap_or(path);
    let mut parts = path.strip_prefix("//").unwrap_or(path).split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let escaped = part
            .get(..2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(escaped.unwrap_or(b'%'));
        bytes.extend(part.bytes().skip(escaped.map_or(0, |_| 2)));
    }
    Some(String::from_utf8_lossy(&bytes).into())
}

/// Reads a file that must exist.
///
/// # Errors
/// With the path and the cause.
pub fn read_file(host: &dyn Host, path: &str) -> Result<Vec<u8>, String> {
    let bytes = host
        .read(path)
        .map_err(|cause| format!("{path}: {cause}"))?;
    bytes.ok_or_else(|| format!("{path}: no such file"))
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.trim_matches('"')
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}
