//! The hash of a run's events.
//!
//! This is 128-bit FNV-1a, implemented here so that a library update cannot change recorded hashes.
//! Values are added through [`std::hash::Hash`], whose derived implementation visits every field in
//! order. Hashed values must not contain pointers, real timestamps or the iteration order of a
//! randomized map.

use std::{
    fmt,
    hash::{Hash, Hasher},
};

const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

/// The running state of an FNV-1a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventHash(u128);

impl Default for EventHash {
    fn default() -> Self {
        Self(OFFSET_BASIS)
    }
}

impl EventHash {
    /// Feeds a value into the hash.
    pub fn add(&mut self, value: &impl Hash) {
        value.hash(self);
    }
}

impl Hasher for EventHash {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul(PRIME);
        }
    }

    fn finish(&self) -> u64 {
        // Fold both halves, so that the 64-bit result depends on every bit.
        (self.0 >> 64) as u64 ^ self.0 as u64
    }
}

impl fmt::Display for EventHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A short digest for events that carry data. It processes eight bytes at a time, so that hashing a
/// run's writes costs less than simulating them.
#[must_use]
pub fn digest(pieces: &[&[u8]]) -> u64 {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut mix = |word: u64| {
        state = (state.rotate_left(23) ^ word).wrapping_mul(0xd6e8_feb8_6659_fd93);
    };
    for piece in pieces {
        let (words, tail) = piece.as_chunks();
        for word in words {
            mix(u64::from_le_bytes(*word));
        }
        for byte in tail {
            mix(u64::from(*byte) | 0x100);
        }
    }
    state ^ (state >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_vectors_of_fnv_1a_128() {
        let of = |bytes: &[u8]| {
            let mut hash = EventHash::default();
            hash.write(bytes);
            hash.to_string()
        };
        assert_eq!(of(b""), "6c62272e07bb014262b821756295c58d");
        assert_eq!(of(b"a"), "d228cb696f1a8caf78912b704e4a8964");
    }

    #[test]
    fn digest_depends_on_every_byte_and_its_position() {
        let zero = digest(&[&[0; 24]]);
        for at in 0..24 {
            let mut bytes = [0; 24];
            bytes[at] = 1;
            assert_ne!(digest(&[&bytes]), zero, "byte {at}");
        }
        assert_ne!(digest(&[&[0; 9]]), digest(&[&[0; 10]]));
    }
}
