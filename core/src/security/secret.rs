//! Text that must not reach a log or an error message.

use alloc::string::String;
use core::fmt;

use pbkdf2::sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// A password, key or token. `Debug` hides it, and comparisons take constant time.
#[derive(Clone, Default)]
pub struct Secret(String);

impl Secret {
    /// The text, for the code that has to send or hash it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Compares digests, so that the time reveals neither a common prefix nor an equal length.
    #[must_use]
    pub fn matches(&self, given: &[u8]) -> bool {
        let (own, given) = (Sha256::digest(&self.0), Sha256::digest(given));
        own.as_slice().ct_eq(given.as_slice()).into()
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.matches(other.0.as_bytes())
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
