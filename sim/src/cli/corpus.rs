//! Steers `fuzz` by coverage: keeps the runs that reach a new transition, and mutates them.
//!
//! A campaign must not depend on the number of cores or on which run ends first. Results therefore
//! enter the corpus in the order of their runs, and run N chooses only among the runs up to
//! N - [`LAG`].

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    io::ErrorKind,
    path::Path,
};

use serde::{Deserialize, Serialize};

use crate::{
    probes::Transition,
    random::SimRandom,
    scenario::{MARK, ProtocolEvent, Scenario},
};

/// Also the number of runs that can proceed while an earlier one is slow.
const LAG: u64 = 48;

/// One run in this many is a mutation. It is coprime with the share of clusters.
const MUTATED_ONE_IN: u64 = 3;

/// A mutation starts from one of this many newest entries. Old ones reach only common transitions.
const PARENTS_MAX: usize = 16;

/// A scenario without `chaos`, and the seed with which it reached a new transition.
#[derive(Deserialize, Serialize)]
struct Entry {
    #[serde(skip)]
    nth: u64,
    scenario: Scenario,
    seed: u64,
    /// The new transitions and coverage marks.
    reached: BTreeSet<String>,
    /// The cost of the run. Unlike CPU time, it is the same on every machine.
    events: u64,
}

#[derive(Default)]
pub(super) struct Corpus {
    entries: Vec<Entry>,
    /// How many of them are from earlier campaigns.
    loaded: usize,
    reached: BTreeSet<String>,
    /// The number of runs whose results have entered.
    merged: u64,
    /// Results that wait for earlier ones.
    early: BTreeMap<u64, Entry>,
}

impl Corpus {
    /// Continues an earlier campaign's corpus. It is empty if the file does not exist.
    pub(super) fn load(file: &Path) -> Result<Self, Box<dyn Error>> {
        let entries: Vec<Entry> = match fs::read(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        for entry in &entries {
            Scenario::from_toml(&entry.scenario.to_toml())?;
        }
        Ok(Self {
            reached: entries.iter().flat_map(|it| it.reached.clone()).collect(),
            loaded: entries.len(),
            entries,
            ..Self::default()
        })
    }

    /// Replaces the file in one step, so that an interruption leaves a whole corpus.
    pub(super) fn save(&self, file: &Path) -> Result<(), String> {
        let partial = file.with_added_extension("partial");
        let write = || {
            fs::write(&partial, serde_json::to_vec(&self.entries)?)?;
            fs::rename(&partial, file)
        };
        write().map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Whether [`Corpus::mutation`] has all the results that it needs for this run.
    pub(super) fn is_ready_for(&self, nth: u64) -> bool {
        !is_mutated(nth) || self.merged + LAG > nth
    }

    /// The scenario and the seed of run `nth`, unless that run is a new seed. The parent's seed is
    /// kept, so that the histories agree up to the mutation.
    pub(super) fn mutation(&self, nth: u64, random: &mut SimRandom) -> Option<(Scenario, u64)> {
        let known = self.entries.partition_point(|entry| entry.nth + LAG <= nth);
        let first = if self.loaded > 0 && random.chance(1, 2) {
            0
        } else {
            known.saturating_sub(PARENTS_MAX)
        };
        let parents = &self.entries[first..known];
        if !is_mutated(nth) || parents.is_empty() {
            return None;
        }
        // Of two, the one that has found more for its cost.
        let drawn = [(); 2].map(|()| &parents[random.index(parents.len())]);
        let parent = drawn
            .into_iter()
            .min_by_key(|it| it.events / it.reached.len().max(1) as u64)?;
        let events = Vec::from_iter(parent.reached.iter().flat_map(|it| events_of(it)));
        let mut scenario = parent.scenario.mutated(&events, random);
        if random.chance(1, 2) {
            scenario = scenario.mutated(&[], random);
        }
        Some((scenario, parent.seed))
    }

    /// Adds the result of run `nth`. A failed run passes no transitions, so it is not mutated.
    pub(super) fn add(
        &mut self,
        nth: u64,
        scenario: Scenario,
        seed: u64,
        transitions: BTreeSet<String>,
        events: u64,
    ) {
        self.early.insert(
            nth,
            Entry {
                nth,
                scenario,
                seed,
                reached: transitions,
                events,
            },
        );
        while let Some(mut entry) = self.early.remove(&self.merged) {
            entry.reached.retain(|it| self.reached.insert(it.clone()));
            if !entry.reached.is_empty() {
                entry.scenario = entry.scenario.with_generated_faults(entry.seed);
                self.entries.push(entry);
            }
            self.merged += 1;
        }
    }
}

fn is_mutated(nth: u64) -> bool {
    nth >= LAG && nth.is_multiple_of(MUTATED_ONE_IN)
}

/// The events at which a fault meets this transition or coverage mark.
fn events_of(reached: &str) -> Vec<ProtocolEvent> {
    let Some(Transition {
        machine,
        state,
        input,
    }) = Transition::parse(reached)
    else {
        return Vec::from_iter(format!("{MARK}:{reached}").parse());
    };
    let names = state.split('/').chain([input]);
    names
        .filter_map(|name| format!("{machine}:{name}").parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn corpus(order: impl Iterator<Item = u64>) -> Corpus {
        let mut corpus = Corpus::default();
        for nth in order {
            // Runs 0 and 2 each reach something new.
            let input = ["Tick", "Response"][usize::from(nth >= 2)];
            corpus.add(
                nth,
                Scenario::generate(nth),
                nth,
                [format!("broker idle {input}")].into(),
                1 + nth,
            );
        }
        corpus
    }

    #[test]
    fn mutations_aim_at_new_marks_and_transitions() {
        let events = |it| Vec::from_iter(events_of(it).iter().map(ToString::to_string));
        assert_eq!(events("TORN_TAIL_CUT"), ["mark:TORN_TAIL_CUT"]);
        assert_eq!(events("broker idle Tick"), ["broker:idle", "broker:Tick"]);
    }

    #[test]
    fn saved_corpus_is_mutated_and_not_found_again() {
        let file = std::env::temp_dir().join(format!("ottla-corpus-{}", std::process::id()));
        assert!(Corpus::load(&file).unwrap().entries.is_empty());
        corpus(0..3).save(&file).unwrap();
        let mut loaded = Corpus::load(&file).unwrap();
        loaded.add(
            0,
            Scenario::generate(9),
            9,
            ["broker idle Tick".to_owned()].into(),
            1,
        );
        assert_eq!(
            Vec::from_iter(loaded.entries.iter().map(|it| it.seed)),
            [0, 2]
        );
        assert_eq!(
            loaded.entries[1].scenario,
            Scenario::generate(2).with_generated_faults(2)
        );
        assert!(
            loaded
                .mutation(LAG, &mut SimRandom::new(1, "test"))
                .is_some()
        );
        fs::write(&file, "another file").unwrap();
        assert!(Corpus::load(&file).is_err());
        fs::remove_file(file).unwrap();
    }

    #[test]
    fn mutations_come_from_runs_with_new_transitions_in_any_order_of_results() {
        let mutations = |corpus: &Corpus| -> Vec<_> {
            let mutation = |nth| corpus.mutation(nth, &mut SimRandom::new(nth, "test"));
            (0..LAG * 2).filter_map(mutation).collect()
        };
        let in_order = mutations(&corpus(0..LAG));
        assert_eq!(in_order, mutations(&corpus((0..LAG).rev())));
        assert_eq!(in_order.len() as u64, LAG / MUTATED_ONE_IN);
        let seeds: BTreeSet<u64> = in_order.iter().map(|(_, seed)| *seed).collect();
        assert_eq!(seeds, [0, 2].into());
        let of_cheaper = in_order.iter().filter(|it| it.1 == 0).count();
        assert!(of_cheaper > in_order.len() / 2);
        assert!(!corpus(1..LAG).is_ready_for(LAG) && corpus(0..1).is_ready_for(LAG));
    }
}
