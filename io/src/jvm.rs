//! The real host of the settings that Kafka would take from its JVM.

use std::{
    fs::{self, File},
    io::{ErrorKind, Read as _},
};

use ottla_core::{limits::CONFIG_FILE_BYTES_MAX, security::jvm::Host};

/// The variables and files of this process. Reads block.
#[derive(Debug)]
pub struct Process;

impl Host for Process {
    fn variable(&self, name: &str) -> Option<String> {
        Some(std::env::var_os(name)?.to_string_lossy().into())
    }

    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let mut bytes = Vec::new();
        let file = File::open(path).map(|file| file.take(CONFIG_FILE_BYTES_MAX + 1));
        match file.and_then(|mut file| file.read_to_end(&mut bytes)) {
            Ok(len) if len as u64 <= CONFIG_FILE_BYTES_MAX => Ok(Some(bytes)),
            Ok(_) => Err(format!("the file exceeds {CONFIG_FILE_BYTES_MAX} bytes")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn locate(&self, path: &str) -> Option<String> {
        Some(fs::canonicalize(path).ok()?.to_string_lossy().into())
    }
}
