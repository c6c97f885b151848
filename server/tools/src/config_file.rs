//! Loads a node's configuration from the real host, for every command that takes a properties file.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use ottla::config::{BrokerConfig, Environment};
use ottla_core::limits::CONFIG_FILE_BYTES_MAX;

pub struct Host;

impl Environment for Host {
    #[expect(
        clippy::disallowed_methods,
        reason = "the configuration is read before an I/O backend exists"
    )]
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut file = File::open(path)?.take(CONFIG_FILE_BYTES_MAX + 1);
        file.read_to_end(&mut bytes)?;
        if file.limit() == 0 {
            return Err(io::Error::other(format!(
                "the file exceeds the limit of {CONFIG_FILE_BYTES_MAX} bytes for configuration"
            )));
        }
        Ok(bytes)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn variable(&self, name: &str) -> Option<OsString> {
        std::env::var_os(name)
    }
}

/// Loads `file` with `overrides`. The error is a message that names the file.
pub fn load(file: Option<&Path>, overrides: &[String]) -> Result<BrokerConfig, String> {
    let Some(path) = file else {
        return BrokerConfig::load(None, overrides, &Host).map_err(|error| error.to_string());
    };
    let in_file = |error: &dyn std::error::Error| format!("{}: {error}", path.display());
    let bytes = Host.read(path).map_err(|error| in_file(&error))?;
    BrokerConfig::load(Some(&bytes), overrides, &Host).map_err(|error| in_file(&error))
}

/// Reads a small configuration file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    Host.read(path)
}
