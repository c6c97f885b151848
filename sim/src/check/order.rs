//! Orders violations by time, because the later ones usually follow from the first.

use super::{History, Violation};
use crate::event::WorkloadEvent;

/// Merges what the checkers have `found` in `history` with what was `reported` after so many of its
/// events. The final read is one moment, in which violations keep the order of their invariants.
pub(crate) fn earliest_first(
    history: &History<'_>,
    found: Vec<Violation>,
    reported: Vec<(usize, Violation)>,
) -> Vec<Violation> {
    use WorkloadEvent::{Final, FinalEnd, FinalStart};
    let is_final =
        |it: &&WorkloadEvent| matches!(it, FinalStart { .. } | Final { .. } | FinalEnd { .. });
    let end = history
        .work
        .iter()
        .position(is_final)
        .unwrap_or(history.work.len());
    let found = found
        .into_iter()
        .map(|it| (it.seen.unwrap_or(end).min(end), it));
    let mut all: Vec<_> = reported.into_iter().chain(found).collect();
    all.sort_by_key(|it| it.0);
    all.into_iter().map(|it| it.1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::topic_partition;

    #[test]
    fn cause_precedes_what_the_final_read_reveals() {
        let end = |index| WorkloadEvent::FinalEnd {
            partition: topic_partition(index),
            offset: 0,
        };
        let events = [WorkloadEvent::LogCut, WorkloadEvent::LogCut, end(0), end(1)];
        let named = |name| Violation::new(name, "");
        let found = [
            ("d", Some(3)),
            ("e", None),
            ("f", Some(2)),
            ("a", Some(0)),
            ("c", Some(1)),
        ];
        let found = found.map(|(name, seen)| Violation {
            seen,
            ..named(name)
        });
        let reported = vec![(1, named("b")), (4, named("g"))];
        let all = earliest_first(&History::new(&events), found.into(), reported);
        assert_eq!(
            String::from_iter(all.iter().map(|it| it.invariant)),
            "abcdefg"
        );
    }
}
