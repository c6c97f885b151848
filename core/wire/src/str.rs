//! [`Str`], the string of the generated messages.

use alloc::string::String;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;
use core::str::Utf8Error;

use bytes::Bytes;

/// An immutable UTF-8 string that shares the bytes it was decoded from.
///
/// Decoding does not copy strings: each `Str` is a reference-counted slice of the frame. A `Str`
/// therefore keeps its whole frame in memory. [Detach](Str::detach) a string before storing it long
/// term, such as a topic name in the metadata or a group ID.
#[derive(Clone, Default)]
pub struct Str(Bytes);

impl Str {
    /// The empty string; allocates nothing.
    pub const fn new() -> Self {
        Str(Bytes::new())
    }

    /// Wraps a static string without allocating.
    pub const fn from_static(text: &'static str) -> Self {
        Str(Bytes::from_static(text.as_bytes()))
    }

    /// Validates `bytes` as UTF-8 and wraps them without copying.
    pub fn from_utf8(bytes: Bytes) -> Result<Self, Utf8Error> {
        core::str::from_utf8(&bytes)?;
        Ok(Str(bytes))
    }

    /// Borrows the string without revalidating it.
    pub fn as_str(&self) -> &str {
        // SAFETY: every constructor takes a `str` or validates the bytes, and `Bytes` is immutable.
        unsafe { core::str::from_utf8_unchecked(&self.0) }
    }

    /// Copies the string to a new allocation, so that it does not keep its frame in memory.
    #[must_use]
    pub fn detach(&self) -> Self {
        Str(Bytes::copy_from_slice(&self.0))
    }

    /// The text as bytes that share the string's memory.
    pub fn as_bytes_shared(&self) -> &Bytes {
        &self.0
    }
}

impl Deref for Str {
    type Target = str;
    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Str {
    fn as_ref(&self) -> &str {
        self
    }
}

impl Borrow<str> for Str {
    fn borrow(&self) -> &str {
        self
    }
}

impl From<&str> for Str {
    fn from(text: &str) -> Self {
        Str(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<&String> for Str {
    fn from(text: &String) -> Self {
        Str::from(text.as_str())
    }
}

impl From<String> for Str {
    fn from(text: String) -> Self {
        Str(Bytes::from(text.into_bytes()))
    }
}

impl From<Str> for String {
    fn from(text: Str) -> Self {
        String::from(text.as_str())
    }
}

impl From<Str> for Bytes {
    fn from(text: Str) -> Self {
        text.0
    }
}

// Comparison and hashing match `str`, so a map keyed by `Str` supports lookups by `&str`. UTF-8
// strings sort in byte order.
impl PartialEq for Str {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.0.len() == other.0.len() && self.cmp(other).is_eq()
    }
}

impl Eq for Str {}

impl PartialEq<str> for Str {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for Str {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialOrd for Str {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Str {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // An empty string points to no mapped memory. With AVX-512, `memcmp` still issues a masked
        // load there, which is slow. Keys with a topic id have an empty name.
        match self.0.is_empty() || other.0.is_empty() {
            true => self.0.len().cmp(&other.0.len()),
            false => self.0.cmp(&other.0),
        }
    }
}

impl Hash for Str {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Display for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), f)
    }
}

impl fmt::Debug for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_equality_are_those_of_str() {
        let texts = ["", "a", "ab", "b"];
        for (one, other) in texts.iter().flat_map(|one| texts.map(|it| (*one, it))) {
            assert_eq!(Str::from(one).cmp(&Str::from(other)), one.cmp(other));
            assert_eq!(Str::from(one).eq(&Str::from(other)), one == other);
        }
    }
    use alloc::collections::BTreeMap;
    use alloc::format;

    #[test]
    fn map_keyed_by_str_supports_lookup_by_string_slice() {
        let map = BTreeMap::from([(Str::from_static("orders"), 1)]);
        assert_eq!(map.get("orders"), Some(&1));
    }

    #[test]
    fn detached_string_does_not_share_its_frame() {
        let frame = Bytes::from_static(b"a frame with a name");
        let name = Str::from_utf8(frame.slice(15..)).unwrap();
        let detached = name.detach();
        assert_eq!(detached, "name");
        assert_ne!(detached.as_ptr(), name.as_ptr());
        assert_eq!(format!("{detached} {detached:?}"), "name \"name\"");
    }

    #[test]
    fn invalid_utf8_is_rejected() {
        assert!(Str::from_utf8(Bytes::from_static(&[0xff])).is_err());
    }
}
