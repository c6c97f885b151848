//! The files and environment variables that a configuration may refer to.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

/// Read access to the host while the configuration loads, before an I/O backend exists.
pub trait Environment {
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The absolute path of an existing file or directory, with symbolic links resolved.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    /// The value of an environment variable.
    fn variable(&self, name: &str) -> Option<OsString>;
}

/// A host without files or variables. It keeps simulated nodes independent of the real host.
pub(super) struct Empty;

impl Environment for Empty {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn canonicalize(&self, _: &Path) -> io::Result<PathBuf> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn variable(&self, _: &str) -> Option<OsString> {
        None
    }
}

/// Whether the error means that nothing exists at the path.
pub(super) fn is_absent(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory | InvalidFilename)
}
