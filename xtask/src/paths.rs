//! Where third-party clients and tools are installed.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::process::{Failure, root};

/// The directories of the interop clients' sources and installations.
#[derive(Clone, Debug)]
pub(crate) struct InteropPaths {
    pub(crate) sources: PathBuf,
    pub(crate) installed: PathBuf,
}

impl InteropPaths {
    pub(crate) fn new() -> Result<Self, Failure> {
        let installed = root().join("target/interop");
        fs::create_dir_all(&installed)
            .map_err(|error| Failure::Start(installed.display().to_string(), error))?;
        Ok(Self {
            sources: root().join("xtask/interop"),
            installed,
        })
    }

    /// The directory for broker data and installed clients.
    pub(crate) fn installed(&self) -> &Path {
        &self.installed
    }

    /// The directory of the interop suites' sources.
    pub(crate) fn sources(&self) -> &Path {
        &self.sources
    }

    /// The script that runs Kafka's tools.
    pub(crate) fn kafka(&self) -> PathBuf {
        self.sources.join("kafka")
    }
}
