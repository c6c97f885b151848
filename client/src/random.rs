//! A small random generator for jitter and for spreading load.
//!
//! Each producer, consumer and connection pool owns one, seeded once from [`ottla_io::Random`]. Its
//! output is then independent of other tasks on the node, so a simulation replays. With the shared
//! generator, values would depend on task order.

use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

/// Gives the same sequence on every platform. No correctness depends on its quality.
#[derive(Clone, Debug)]
pub(crate) struct SmallRng(Xoshiro256PlusPlus);

impl SmallRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    /// A number below `bound`; 0 if `bound` is 0.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_sequence() {
        let mut a = SmallRng::new(7);
        let mut b = SmallRng::new(7);
        let values: Vec<usize> = (0..10).map(|_| a.below(1000)).collect();
        assert_eq!(values, (0..10).map(|_| b.below(1000)).collect::<Vec<_>>());
    }

    #[test]
    fn below_covers_its_range_and_nothing_else() {
        let mut rng = SmallRng::new(1);
        let mut seen = [0; 5];
        for _ in 0..1000 {
            seen[rng.below(5)] += 1;
        }
        assert!(seen.iter().all(|&n| n > 100), "{seen:?}");
        assert_eq!(rng.below(0), 0);
    }
}
