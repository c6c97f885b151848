//! Counts what each invariant has compared during a run. A check that compared nothing has not
//! passed. The counts are no part of the history.

use std::{cell::RefCell, collections::BTreeMap};

/// By the invariant's name. No count is zero.
pub(crate) type Comparisons = BTreeMap<&'static str, u64>;

thread_local! {
    // Each run has its own thread.
    static COUNTS: RefCell<Comparisons> = const { RefCell::new(BTreeMap::new()) };
}

/// Call this after the exemptions, where the next step could report a violation.
pub(crate) fn count(invariant: &'static str) {
    add(invariant, 1);
}

pub(crate) fn add(invariant: &'static str, comparisons: usize) {
    if comparisons > 0 {
        COUNTS.with_borrow_mut(|it| *it.entry(invariant).or_default() += comparisons as u64);
    }
}

pub(crate) fn take() -> Comparisons {
    COUNTS.take()
}
