//! The envelope of manifests and indexes: a version, varints, and a CRC-32C of both.

use bytes::Bytes;
use ottla_wire::{DecodeError, Decoder, Encoder, records::crc32c};

const VERSION: i64 = 1;

/// Why bytes from the store cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Corrupt {
    /// The bytes are truncated or changed.
    #[error("the checksum does not match")]
    Checksum,
    /// A later release has written them.
    #[error("format version {0} is unknown")]
    Version(i64),
    /// The checksum matches, but the contents are impossible.
    #[error("the contents are malformed")]
    Malformed,
}

impl From<DecodeError> for Corrupt {
    fn from(_: DecodeError) -> Self {
        Self::Malformed
    }
}

pub(super) fn encode(numbers: impl IntoIterator<Item = i64>) -> Bytes {
    let mut encoder = Encoder::new();
    encoder.varlong(VERSION);
    numbers.into_iter().for_each(|it| encoder.varlong(it));
    let body = encoder.finish().into_bytes();
    [&body[..], &crc32c(&body).to_be_bytes()].concat().into()
}

/// Reads what [`encode`] has written.
pub(super) struct Numbers(Decoder);

impl Numbers {
    pub(super) fn new(bytes: &Bytes) -> Result<Self, Corrupt> {
        let (body, crc) = bytes.split_last_chunk().ok_or(Corrupt::Checksum)?;
        if crc32c(body) != u32::from_be_bytes(*crc) {
            return Err(Corrupt::Checksum);
        }
        let mut numbers = Self(Decoder::new(bytes.slice(..body.len())));
        match numbers.next()? {
            VERSION => Ok(numbers),
            other => Err(Corrupt::Version(other)),
        }
    }

    pub(super) fn next<T: TryFrom<i64>>(&mut self) -> Result<T, Corrupt> {
        T::try_from(self.0.varlong()?).map_err(|_| Corrupt::Malformed)
    }

    /// Reads a count and then that many items.
    pub(super) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Corrupt>,
    ) -> Result<alloc::vec::Vec<T>, Corrupt> {
        let count: usize = self.next()?;
        let mut items = alloc::vec::Vec::with_capacity(count.min(self.0.remaining()));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(super) fn finish(self) -> Result<(), Corrupt> {
        Ok(self.0.finish()?)
    }
}

/// The text form of the ledger's values: a version, then numbers, separated by spaces.
pub(super) mod words {
    use alloc::{format, string::String, vec::Vec};

    use super::VERSION;

    /// No value has more numbers.
    const NUMBERS_MAX: usize = 128;

    pub(in crate::log::remote) fn join(numbers: &[i64]) -> String {
        let words: Vec<_> = [VERSION]
            .iter()
            .chain(numbers)
            .map(|it| format!("{it}"))
            .collect();
        words.join(" ")
    }

    pub(in crate::log::remote) fn split(text: &str) -> Option<Vec<i64>> {
        let mut numbers = text.split_ascii_whitespace().map(|it| it.parse().ok());
        numbers.next()?.filter(|version| *version == VERSION)?;
        numbers.take(NUMBERS_MAX).collect()
    }
}
