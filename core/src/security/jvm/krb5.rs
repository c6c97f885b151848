//! Translates Java's Kerberos configuration into a `krb5.conf` for MIT's library.
//!
//! Java also accepts an indented first section, section names in any letter case, single quotes,
//! text after an opening brace, and several KDCs in a line.

use alloc::{format, string::String};

use super::{Host, Jvm};

pub(super) const FILE: &str = "java.security.krb5.conf";
const REALM: &str = "java.security.krb5.realm";
const KDC: &str = "java.security.krb5.kdc";

impl Jvm {
    /// The default realm and its KDCs, if system properties set them.
    pub(super) fn realm(&self) -> Result<Option<(&str, &str)>, String> {
        match (self.get(REALM), self.get(KDC)) {
            (Some(_), None) => Err(format!("{} needs -D{KDC}", self.describe(REALM))),
            (None, Some(_)) => Err(format!("{} needs -D{REALM}", self.describe(KDC))),
            (realm, kdcs) => Ok(realm.zip(kdcs)),
        }
    }

    /// The text of the `krb5.conf`; `None` if the JVM has no Kerberos settings of its own.
    ///
    /// # Errors
    /// If the settings are incomplete, or their file cannot be read.
    pub fn krb5_config(&self, host: &dyn Host) -> Result<Option<String>, String> {
        let (realm, mut config) = (self.realm()?, String::new());
        if let Some((realm, kdcs)) = realm {
            // The library uses the first value of a key.
            config = format!("[libdefaults]\ndefault_realm = {realm}\n[realms]\n{realm} = {{");
            for part in kdcs.split([':', ' ']).filter(|part| !part.is_empty()) {
                let is_port = part.parse::<u16>().is_ok();
                config.extend([if is_port { ":" } else { "\nkdc = " }, part]);
            }
            config.push_str("\n}\n");
        } else if self.get(FILE).is_none() {
            return Ok(None);
        }
        let native = host.variable("KRB5_CONFIG");
        let path = self
            .get(FILE)
            .or(native.as_deref())
            .unwrap_or("/etc/krb5.conf");
        let failed = |cause: &str| format!("{}: {path}: {cause}", self.describe(FILE));
        match host.read(path).map_err(|cause| failed(&cause))? {
            Some(bytes) => translate(&String::from_utf8_lossy(&bytes), &mut config),
            None if realm.is_some() => {}
            None => return Err(failed("no such file")),
        }
        Ok(Some(config))
    }
}

fn translate(text: &str, config: &mut String) {
    let lines = text
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .map(str::trim);
    let mut is_in_section = false;
    for mut line in lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])) {
        if let Some(rest) = line.strip_prefix('{') {
            config.pop();
            config.push_str("{\n");
            line = rest.trim();
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            is_in_section = true;
            config.extend(["[", &name.trim().to_ascii_lowercase(), "]\n"]);
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_in_section) {
            let (key, value) = (key.trim(), unquote(value.trim()));
            if key == "kdc" {
                let kdcs = value.split([' ', '\t', ',']).filter(|it| !it.is_empty());
                config.extend(kdcs.flat_map(|kdc| ["kdc = ", kdc, "\n"]));
            } else {
                config.extend([key, " = ", value, "\n"]);
            }
        } else if is_in_section || line.starts_with("include") {
            config.extend([line, "\n"]);
        }
    }
    // To the library, a key without a value opens a block.
    *config = config.replace(" = \n", " = \"\"\n");
}

fn unquote(value: &str) -> &str {
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or(inside('\'')).unwrap_or(value).trim()
}
