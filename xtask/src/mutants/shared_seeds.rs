//! Finds a failing seed for each mutant that has no scenario, with many mutants active at once.
//!
//! A change of the generator outdates every `first_seed`. Most seeds pass with most mutants, so one
//! run can clear a seed for all of them. The result is only a hint: each mutant is then run alone.

use std::{collections::BTreeMap, ops::RangeInclusive};

use super::{
    combined::VARIABLE,
    file::Mutant,
    runner::{Executable, FuzzOptions, first_failure, fuzz_command, output_of},
    tree::Tree,
};
use crate::process::Failure;

/// A mutant runs this many seeds alone first, which costs about as much as one bisection.
const OWN_SEEDS: u64 = 6;

/// Runs seeds with the mutants of these indexes active, and returns one that fails.
type Run<'a> = dyn Fn(&[usize], RangeInclusive<u64>) -> Result<Option<u64>, Failure> + 'a;

/// Replaces the `first_seed` of the mutants that it no longer catches.
pub(super) fn update_hints(
    tree: &Tree,
    mutants: &mut [Mutant],
    built: &BTreeMap<String, Executable>,
    fuzz: &FuzzOptions,
) -> Result<(), Failure> {
    let run = |active: &[usize], seeds: RangeInclusive<u64>| {
        let numbers = active
            .iter()
            .filter_map(|at| built[&mutants[*at].name].number);
        let numbers = Vec::from_iter(numbers.map(|it| it.to_string())).join(",");
        let (first, range) = (&mutants[active[0]], (*seeds.start(), seeds.count() as u64));
        let mut command = fuzz_command(tree, &built[&first.name], first, range);
        command
            .env(VARIABLE, numbers)
            .args(["--jobs", &fuzz.concurrency().to_string()]);
        Ok(first_failure(&output_of(&mut command)?).map(|it| it.0))
    };
    let run: &Run<'_> = &run;
    let (mut hints, mut pending) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (at, mutant) in mutants.iter().enumerate() {
        let has_trigger =
            mutant.scenario.is_some() || mutant.test.is_some() || mutant.example.is_some();
        if has_trigger || !built.contains_key(&mutant.name) {
            continue;
        }
        if let Some(seed) = mutant.first_seed
            && run(&[at], seed..=seed)?.is_some()
        {
            continue;
        }
        match run(&[at], 1..=OWN_SEEDS)? {
            Some(seed) => hints.push((at, seed)),
            None => pending[usize::from(mutant.cluster)].push(at),
        }
    }
    for group in pending.into_iter().filter(|it| it.len() > 1) {
        let budget = |at: usize| fuzz.seeds.unwrap_or(mutants[at].seeds);
        hints.extend(search(group, &budget, run)?);
    }
    for (at, seed) in hints {
        println!("{}: first_seed = {seed}", mutants[at].name);
        mutants[at].first_seed = Some(seed);
    }
    Ok(())
}

/// Returns the mutants that a seed catches alone, each with that seed.
fn search(
    mut active: Vec<usize>,
    budget: &dyn Fn(usize) -> u64,
    run: &Run<'_>,
) -> Result<Vec<(usize, u64)>, Failure> {
    let (mut found, mut next) = (Vec::new(), OWN_SEEDS + 1);
    while let Some(last) = active.iter().map(|at| budget(*at)).max()
        && next <= last
        && let Some(seed) = run(&active, next..=last)?
    {
        let mut suspects = &active[..];
        while suspects.len() > 1 {
            let (left, right) = suspects.split_at(suspects.len() / 2);
            suspects = run(left, seed..=seed)?.map_or(right, |_| left);
        }
        // The seed runs again for the others, unless it fails only with several mutants together.
        next = seed + 1;
        if let [suspect] = *suspects
            && run(&[suspect], seed..=seed)?.is_some()
        {
            found.push((suspect, seed));
            active.retain(|at| *at != suspect);
            next = seed;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_attributed_only_to_the_mutants_that_fail_it_alone() {
        let causes: [(u64, &[usize]); 5] =
            [(8, &[0, 4]), (9, &[1]), (9, &[3]), (30, &[4]), (31, &[2])];
        let run = |active: &[usize], seeds: RangeInclusive<u64>| {
            let mut within = causes.iter().filter(|it| seeds.contains(&it.0));
            Ok(within
                .find(|it| it.1.iter().all(|at| active.contains(at)))
                .map(|it| it.0))
        };
        let found = search(Vec::from_iter(0..5), &|_| 30, &run).unwrap();
        assert_eq!(found, [(1, 9), (3, 9), (4, 30)]);
    }
}
