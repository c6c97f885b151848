//! Tests that apply to all messages and record batches.

mod differential;
mod gaps;
mod interop;
mod pieces;
mod records;
mod roundtrip;

/// Deterministic pseudo-random bytes.
fn noise(seed: u64, len: usize) -> alloc::vec::Vec<u8> {
    use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    (0..len).map(|_| rng.random()).collect()
}
