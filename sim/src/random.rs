//! Random streams derived from the seed.
//!
//! Each component (a node's disk, the network, the faults, a client) has its own labeled stream. An
//! extra draw in one component does not affect the others, so a run changes little when its
//! scenario is edited or shrunk.
//!
//! The generator is SplitMix64 (Steele, Lea and Flood, 2014). It is implemented here so that the
//! meaning of a seed never changes.

use std::{hash::Hasher, ops::RangeInclusive, time::Duration};

use crate::hash::EventHash;

/// A deterministic stream of random numbers.
#[derive(Clone, Debug)]
pub struct SimRandom {
    state: u64,
}

impl SimRandom {
    /// Creates the stream named `label` for `seed`. Changing a label changes the stream.
    #[must_use]
    pub fn new(seed: u64, label: &str) -> Self {
        let mut hash = EventHash::default();
        hash.write(&seed.to_le_bytes());
        hash.write(label.as_bytes());
        Self {
            state: hash.finish(),
        }
    }

    /// Derives an independent stream from the current state, without advancing this one.
    #[must_use]
    pub fn branch(&self, label: &str) -> Self {
        Self::new(self.state, label)
    }

    /// Returns 64 uniformly distributed bits.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// Fills `bytes` with random data.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            let word = self.next_u64().to_le_bytes();
            chunk.copy_from_slice(&word[..chunk.len()]);
        }
    }

    /// Returns a uniformly distributed number in `range`.
    pub fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = (*range.start(), *range.end());
        let span = high.saturating_sub(low).saturating_add(1);
        // Take the high half of the product. This avoids a modulo, and the bias is below 2^-32 for
        // the spans in use.
        low + ((u128::from(self.next_u64()) * u128::from(span)) >> 64) as u64
    }

    /// Returns an index below `len`, which must not be 0.
    pub fn index(&mut self, len: usize) -> usize {
        self.within(0..=len.saturating_sub(1) as u64) as usize
    }

    /// Returns true with probability `numerator / denominator`.
    pub fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.within(1..=denominator) <= numerator
    }

    /// Returns a duration in `range`, which is in microseconds.
    pub fn micros(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_micros(self.within(range))
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_determined_by_seed_and_label() {
        let draw = |seed, label| SimRandom::new(seed, label).next_u64();
        assert_eq!(draw(1, "disk"), draw(1, "disk"));
        assert_ne!(draw(1, "disk"), draw(1, "net"));
        assert_ne!(draw(1, "disk"), draw(2, "disk"));
    }

    #[test]
    fn branch_depends_on_parent_state_and_does_not_advance_it() {
        let mut random = SimRandom::new(1, "faults");
        let mut untouched = random.clone();
        let first = random.branch("peers").next_u64();
        assert_eq!(first, random.branch("peers").next_u64());
        assert_eq!(random.next_u64(), untouched.next_u64());
        assert_ne!(first, random.branch("peers").next_u64());
    }

    #[test]
    fn within_stays_in_range_and_includes_both_bounds() {
        let mut random = SimRandom::new(3, "range");
        let samples: Vec<u64> = (0..1000).map(|_| random.within(5..=8)).collect();
        assert!(samples.iter().all(|number| (5..=8).contains(number)));
        assert!(samples.contains(&5) && samples.contains(&8));
    }
}
