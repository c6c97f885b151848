//! Shrinks a scenario that violates an invariant to the smallest one that still violates it.
//!
//! A [`Shrinker`] performs no I/O. It returns a batch of candidates in order of preference, and the
//! caller reports the first one that still fails. The caller may run candidates in any order and in
//! parallel: only the batch order counts, so the result is the same. The same verdicts produce the
//! same batches, so the caller can resume after an interruption by replaying them.
//!
//! Candidates first run with the seed that is known to fail, which is cheap. The remaining ones
//! then run with a few other seeds, because removing a part shifts all later events and the failure
//! may need a different seed to reappear.

mod passes;

use crate::scenario::Scenario;

/// The default number of seeds to try in addition to the known failing seed.
pub const MORE_SEEDS: u64 = 8;

/// The state of the search for a minimal failing scenario.
#[derive(Debug)]
pub struct Shrinker {
    best: Scenario,
    more_seeds: u64,
    /// The current pass, its granularity, and the index of its next candidate.
    pass: usize,
    level: u32,
    cursor: usize,
    /// Whether this round has found a smaller scenario.
    found: bool,
    uses_more_seeds: bool,
    batch: Vec<Scenario>,
    /// The number of distinct candidates in the batch. The other entries repeat them with other
    /// seeds.
    width: usize,
}

impl Shrinker {
    /// Starts from a scenario that violates the invariant with `seed`.
    #[must_use]
    pub fn new(scenario: &Scenario, seed: u64, more_seeds: u64) -> Self {
        let best = Scenario {
            seed: Some(seed),
            ..scenario.clone()
        };
        Self {
            best,
            more_seeds,
            pass: 0,
            level: 0,
            cursor: 0,
            found: false,
            uses_more_seeds: false,
            batch: Vec::new(),
            width: 0,
        }
    }

    /// The smallest failing scenario so far, with its seed.
    #[must_use]
    pub fn best(&self) -> &Scenario {
        &self.best
    }

    /// The name of the current pass, for progress output.
    #[must_use]
    pub fn pass(&self) -> &'static str {
        passes::ALL.get(self.pass).map_or("done", |(name, _)| name)
    }

    /// Returns the next candidates with their seeds, in order of preference, or `None` when
    /// shrinking is complete.
    pub fn candidates(&mut self) -> Option<&[Scenario]> {
        loop {
            let Some((_, pass)) = passes::ALL.get(self.pass) else {
                if !self.next_round() {
                    return None;
                }
                continue;
            };
            let Some(smaller) = pass(&self.best, self.level) else {
                (self.pass, self.level, self.cursor) = (self.pass + 1, 0, 0);
                continue;
            };
            let remaining = smaller.get(self.cursor..).unwrap_or_default();
            if remaining.is_empty() {
                (self.level, self.cursor) = (self.level + 1, 0);
                continue;
            }
            self.width = remaining.len();
            self.batch = self
                .seeds()
                .flat_map(|seed| remaining.iter().map(move |one| (seed, one)))
                .map(|(seed, one)| Scenario {
                    seed: Some(seed),
                    ..one.clone()
                })
                .collect();
            return Some(&self.batch);
        }
    }

    /// Reports the index of the batch's first candidate that still violates the invariant, if any.
    pub fn take(&mut self, first: Option<usize>) {
        match first.and_then(|first| self.batch.get(first).map(|best| (first, best))) {
            Some((first, best)) => {
                self.best = best.clone();
                // Skip the earlier candidates, which did not reproduce the failure. The next round
                // retries them.
                self.cursor += first % self.width.max(1);
                self.found = true;
            }
            None => (self.level, self.cursor) = (self.level + 1, 0),
        }
    }

    fn seeds(&self) -> impl Iterator<Item = u64> + use<> {
        let own = self.best.seed.unwrap_or(1);
        let more = if self.uses_more_seeds {
            self.more_seeds
        } else {
            0
        };
        std::iter::once(own).chain((1..=more).filter(move |seed| *seed != own))
    }

    /// Starts the next round, or returns false if there is none. After progress, the round uses one
    /// seed. Otherwise it uses more seeds, and shrinking ends if that makes no progress either.
    fn next_round(&mut self) -> bool {
        let try_more_seeds = !self.found && !self.uses_more_seeds && self.more_seeds > 0;
        if !self.found && !try_more_seeds {
            return false;
        }
        self.uses_more_seeds = try_more_seeds;
        self.found = false;
        (self.pass, self.level, self.cursor) = (0, 0, 0);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scenario::FaultKind;

    /// Shrinks with a predicate instead of the simulator. Returns the result and the number of
    /// candidates tried.
    fn shrink(seed: u64, fails: impl Fn(&Scenario) -> bool) -> (Scenario, usize) {
        let initial = Scenario::generate(seed).with_generated_faults(seed);
        let mut shrinker = Shrinker::new(&initial, seed, MORE_SEEDS);
        assert!(fails(shrinker.best()), "seed {seed} does not fail");
        let mut tried = BTreeSet::new();
        while let Some(batch) = shrinker.candidates() {
            let first = batch.iter().position(|candidate| {
                tried.insert(candidate.to_toml());
                fails(candidate)
            });
            shrinker.take(first);
        }
        (shrinker.best().clone(), tried.len())
    }

    fn kinds(scenario: &Scenario) -> Vec<FaultKind> {
        scenario.faults.iter().map(|fault| fault.fault).collect()
    }

    /// Counts the broker's power losses.
    fn power_losses(scenario: &Scenario) -> usize {
        let faults = scenario.faults.iter();
        faults
            .filter(|fault| fault.fault == FaultKind::PowerLoss && fault.node == "broker")
            .count()
    }

    fn seed_with_power_losses() -> u64 {
        (1..)
            .find(|seed| {
                let scenario = Scenario::generate(*seed).with_generated_faults(*seed);
                power_losses(&scenario) > 2 && scenario.workload.producers > 1
            })
            .unwrap()
    }

    #[test]
    fn shrinks_to_the_single_required_fault() {
        let (small, tried) = shrink(seed_with_power_losses(), |scenario| {
            power_losses(scenario) > 0 && scenario.workload.producers > 0
        });
        assert_eq!(kinds(&small), [FaultKind::PowerLoss]);
        assert_eq!(small.workload.producers, 1);
        assert_eq!((small.workload.consumers, small.workload.members), (0, 0));
        assert_eq!(small.topics[0].partitions, 1);
        assert!(small.topics[0].config.is_empty() && small.cluster.config.is_empty());
        assert!(small.workload.duration.0.as_millis() <= 1000, "{small:?}");
        assert!(tried < 400, "{tried} candidates");
    }

    #[test]
    fn keeps_two_faults_that_are_both_required() {
        let (small, _) = shrink(seed_with_power_losses(), |scenario| {
            power_losses(scenario) > 1
        });
        assert_eq!(kinds(&small), [FaultKind::PowerLoss; 2]);
    }

    #[test]
    fn shrinks_further_when_the_failure_needs_another_seed() {
        let seed = seed_with_power_losses();
        let (small, _) = shrink(seed, |scenario| {
            power_losses(scenario) > 0
                && (scenario.workload.producers > 1 || scenario.seed == Some(5))
                && scenario.workload.producers > 0
        });
        assert_eq!((small.workload.producers, small.seed), (1, Some(5)));
    }

    #[test]
    fn the_same_verdicts_give_the_same_candidates_in_the_same_order() {
        let run = || {
            shrink(seed_with_power_losses(), |scenario| {
                power_losses(scenario) > 0
            })
        };
        assert_eq!(run(), run());
    }
}
