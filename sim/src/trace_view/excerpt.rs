//! Reduces the view of a long run to what led to its first violation, so that a browser opens it.

use std::collections::{BTreeMap, BTreeSet};

use super::{MarkerKind, TraceView, ViolationView};

/// The number of markers and steps of records in a page of a few megabytes.
pub(super) const PAGE_ITEMS_MAX: usize = 60_000;

/// The excerpt reaches this many times further back from the violation than beyond it.
const LOOK_BACK: usize = 20;

impl TraceView {
    /// Keeps the faults, the processes, the violations and their records. Half of `items_max` goes
    /// to the events before the first violation, and half to whole traces of their records. Returns
    /// false if the view stays as it is, because it is small or has no violation.
    pub(super) fn reduce(&mut self, items_max: usize) -> bool {
        let items = self.marks.len() + self.lives.iter().map(|it| it.1.len()).sum::<usize>();
        let Some(first) = self.verdicts.first().filter(|_| items > items_max) else {
            return false;
        };
        let last = first.mark().unwrap_or(self.marks.len());
        let promised = first.promised_at;
        let distance = |mark: usize| {
            let from_last = mark.abs_diff(last) * if mark > last { LOOK_BACK } else { 1 };
            promised.map_or(from_last, |it| from_last.min(mark.abs_diff(it)))
        };
        let mut nearest = Vec::from_iter(0..self.marks.len());
        nearest.sort_by_key(|mark| distance(*mark));
        let mut kept: BTreeSet<usize> = nearest.into_iter().take(items_max / 2).collect();
        let outline = [
            MarkerKind::Fault,
            MarkerKind::Process,
            MarkerKind::Violation,
        ];
        kept.extend((0..self.marks.len()).filter(|it| outline.contains(&self.marks[*it].kind)));
        kept.extend(
            self.verdicts
                .iter()
                .flat_map(|it| [it.promised_at, it.seen_at])
                .flatten(),
        );

        let mut records: BTreeSet<_> = self
            .verdicts
            .iter()
            .filter_map(|it| it.record.clone())
            .collect();
        let mut traces = Vec::from_iter(self.lives.iter());
        traces.sort_by_cached_key(|(_, steps)| steps.iter().map(|it| distance(it.mark)).min());
        let mut steps = 0;
        let traces = traces.into_iter().take_while(|it| {
            steps += it.1.len();
            steps <= items_max / 2
        });
        records.extend(traces.map(|it| it.0.clone()));
        self.lives.steps.retain(|key, _| records.contains(key));
        kept.extend(self.lives.iter().flat_map(|it| it.1).map(|it| it.mark));
        self.keep_markers(&kept.into_iter().zip(0..).collect());
        true
    }

    /// `positions` has the old and the new index of each marker that stays.
    fn keep_markers(&mut self, positions: &BTreeMap<usize, usize>) {
        self.marks = positions.keys().map(|it| self.marks[*it].clone()).collect();
        let of_steps = self
            .lives
            .steps
            .values_mut()
            .flatten()
            .map(|it| &mut it.mark);
        let of_verdicts = self.verdicts.iter_mut().flat_map(
            |ViolationView {
                 promised_at,
                 seen_at,
                 ..
             }| promised_at.iter_mut().chain(seen_at),
        );
        for mark in of_steps.chain(of_verdicts) {
            *mark = positions[mark];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixture, *};

    #[test]
    fn excerpt_keeps_the_evidence_and_the_whole_trace_of_the_lost_record() {
        let recording = fixture::recording();
        let mut view = TraceView::new(&recording, &fixture::violations(&recording), false);
        let evidence = |view: &TraceView| {
            let verdict = &view.verdicts[0];
            let steps = view.lives.of(verdict.record.as_ref().unwrap()).iter();
            let marks = steps
                .map(|it| it.mark)
                .chain(verdict.promised_at)
                .chain(verdict.seen_at);
            Vec::from_iter(marks.map(|it| view.marks[it].clone()))
        };
        let (before, count) = (evidence(&view), view.marks.len());
        assert!(!view.reduce(PAGE_ITEMS_MAX) && view.reduce(2));
        assert!(view.marks.len() < count && before.len() > 3);
        assert_eq!(evidence(&view), before);
    }
}
