//! Invariant: every read of an offset returns the same record, for any consumer at any time.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "Every read of an offset returns the same record, for any consumer at any time.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut first: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    let mut inconsistent = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let (WorkloadEvent::Read {
            partition,
            offset,
            contents,
            ..
        }
        | WorkloadEvent::Final {
            partition,
            offset,
            contents,
            ..
        }) = work
        else {
            continue;
        };
        let first = first.entry(partition).or_default();
        let (before, promised) = *first.entry(offset).or_insert((contents, index));
        if before != contents {
            let detail =
                format!("{partition} at {offset} was read as {before} and later as {contents}");
            inconsistent.push(Finding::new(detail).promised(promised).seen(index));
        }
    }
    inconsistent
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};

    #[test]
    fn offset_read_as_two_different_records_is_reported() {
        assert_eq!(
            count_findings(check, vec![read(0, 0), read(0, 0)], log(&[0])),
            0
        );
        assert_eq!(
            count_findings(check, vec![read(0, 0), read(0, 1)], vec![]),
            1
        );
        assert_eq!(count_findings(check, vec![read(0, 0)], log(&[1])), 1);
    }
}
