//! A map from offsets to values that stores each run of equal values once.

use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::Range;

/// Disjoint ranges. Adjacent ones have different values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ranges<V> {
    /// The end and the value of the range that starts at each key.
    runs: BTreeMap<i64, (i64, V)>,
}

impl<V> Default for Ranges<V> {
    fn default() -> Self {
        Self {
            runs: BTreeMap::new(),
        }
    }
}

impl<V: Clone + PartialEq> Ranges<V> {
    pub(super) fn iter(&self) -> impl Iterator<Item = (Range<i64>, &V)> {
        self.runs
            .iter()
            .map(|(start, (end, value))| (*start..*end, value))
    }

    /// The parts of the ranges that are within `bounds`.
    pub(super) fn within(&self, bounds: Range<i64>) -> impl Iterator<Item = (Range<i64>, &V)> {
        let before = self.runs.range(..bounds.start).next_back();
        let runs = before
            .into_iter()
            .chain(self.runs.range(bounds.start..bounds.end.max(bounds.start)));
        let clipped = runs.map(move |(start, (end, value))| {
            (bounds.start.max(*start)..bounds.end.min(*end), value)
        });
        clipped.filter(|(range, _)| !range.is_empty())
    }

    /// The ranges within `bounds` for which `change` returns a value, each with that value.
    pub(super) fn select<T>(
        &self,
        bounds: Range<i64>,
        change: impl Fn(&V) -> Option<T>,
    ) -> Vec<(Range<i64>, T)> {
        self.within(bounds)
            .filter_map(|(range, value)| Some((range, change(value)?)))
            .collect()
    }

    pub(super) fn remove(&mut self, range: Range<i64>) {
        if range.is_empty() {
            return;
        }
        for at in [range.start, range.end] {
            if let Some((_, (end, value))) = self.runs.range_mut(..at).next_back()
                && *end > at
            {
                let rest = (core::mem::replace(end, at), value.clone());
                self.runs.insert(at, rest);
            }
        }
        self.runs.extract_if(range, |_, _| true).for_each(drop);
    }

    pub(super) fn set(&mut self, range: Range<i64>, value: V) {
        if range.is_empty() {
            return;
        }
        self.remove(range.clone());
        let mut end = range.end;
        if let Some((next, _)) = self.runs.get(&end).filter(|(_, next)| *next == value) {
            end = *next;
            self.runs.remove(&range.end);
        }
        match self.runs.range_mut(..range.start).next_back() {
            Some((_, (previous, same))) if *previous == range.start && *same == value => {
                *previous = end
            }
            _ => drop(self.runs.insert(range.start, (end, value))),
        }
    }
}
