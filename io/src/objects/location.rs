//! The URL of an object store.

use std::{io, path::PathBuf, sync::Arc};

use super::{FolderStore, ObjectStore};
use crate::Io;

const CLOUD_SCHEMES: [&str; 7] = ["s3", "s3a", "gs", "az", "azure", "abfs", "abfss"];

/// Where objects are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// `file:///PATH`.
    Folder(PathBuf),
    /// A bucket and an optional prefix, such as `s3://BUCKET/PREFIX`.
    Cloud(String),
}

impl Location {
    /// Parses a URL.
    ///
    /// # Errors
    /// If it names no supported store. The text does not repeat the URL, which may hold a secret.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected file:///PATH, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
        let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
        let scheme = scheme.to_ascii_lowercase();
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        match scheme.as_str() {
            "file" if !matches!(host, "" | "localhost") || path.len() < 2 => {
                Err("a file URL needs an absolute path, as in file:///var/lib/ottla-remote")
            }
            "file" => percent_decode(path)
                .map(|it| Self::Folder(it.into()))
                .ok_or("the path has an invalid % escape"),
            _ if !CLOUD_SCHEMES.contains(&scheme.as_str()) || host.is_empty() => Err(EXPECTED),
            _ if host.contains(':') || rest.contains(['?', '#']) => Err(
                "the URL has only a bucket and a prefix; credentials and the endpoint come from the environment",
            ),
            _ => Ok(Self::Cloud(format!("{scheme}://{rest}"))),
        }
    }

    /// Opens the store, without contacting it.
    ///
    /// # Errors
    /// If the environment's settings are invalid, or this build lacks the `cloud` feature.
    pub fn open(&self, io: &impl Io) -> io::Result<Arc<dyn ObjectStore>> {
        match self {
            Self::Folder(path) => Ok(Arc::new(FolderStore::new(io.clone(), path.clone()))),
            #[cfg(feature = "cloud")]
            Self::Cloud(url) => Ok(Arc::new(super::cloud::CloudStore::new(url)?)),
            #[cfg(not(feature = "cloud"))]
            Self::Cloud(_) => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "a bucket needs the `cloud` feature of this library",
            )),
        }
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::Cloud(url) => f.write_str(url),
        }
    }
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
