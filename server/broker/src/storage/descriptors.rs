//! The one budget of a node's file descriptors.
//!
//! | use | share | when that is used up |
//! | --- | --- | --- |
//! | outbound connections, journals, checkpoints, reads in flight | the backend's reserve | |
//! | operations that open files ([`Slot`](super::files::Slot)) | a sixteenth, with two each | they wait |
//! | open partition files | up to half, of what connections leave | the least used is closed |
//! | accepted connections | all the rest but unsynced segments and a few files | they wait |

use ottla_core::limits::{OPEN_FILES_MAX, OPEN_FILES_MIN, SYNC_THREADS_MAX};

/// The partition files that may stay open at any number of connections, besides unsynced segments.
const FILES_MIN: usize = 64;

/// The connections that are accepted at any limit.
const CONNECTIONS_MIN: usize = 64;

/// The slots for which the backend's reserve is large enough.
const RESERVED_SLOTS: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) slots: usize,
    files_max: usize,
    /// What partition files and accepted connections share.
    shared: usize,
}

impl Budget {
    /// The budget of a process with `limit` descriptors, of which `available` are neither open nor
    /// reserved.
    pub(super) fn new(limit: usize, available: usize) -> Self {
        let half = (limit / 2).max(OPEN_FILES_MIN);
        let slots = (half / 8).min(SYNC_THREADS_MAX);
        Self {
            slots,
            files_max: half.min(OPEN_FILES_MAX),
            shared: available.saturating_sub(2 * slots.saturating_sub(RESERVED_SLOTS)),
        }
    }

    /// A configured number of files, which connections do not reduce.
    pub(super) fn fixed(files: usize) -> Self {
        Self {
            slots: (files / 8).clamp(1, SYNC_THREADS_MAX),
            files_max: files.max(1),
            shared: usize::MAX,
        }
    }

    /// The partition files that may be open beside this many connections.
    pub(super) fn files(&self, connections: usize) -> usize {
        let left = self.shared.saturating_sub(connections);
        self.files_max.min(left.max(FILES_MIN))
    }

    /// Whether one more connection fits. Unsynced segments cannot be closed for it.
    pub(super) fn admits(&self, connections: usize, unsynced: usize) -> bool {
        connections < CONNECTIONS_MIN || connections + unsynced + FILES_MIN < self.shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_slots_and_all_admitted_connections_fit_the_limit() {
        for limit in [1024, 4096, 11_000, 1 << 20] {
            let (open, reserve) = (20, 256);
            let budget = Budget::new(limit, limit - open - reserve);
            for unsynced in [0, budget.files(0) * 3 / 4] {
                let connections = (0..).find(|it| !budget.admits(*it, unsynced)).unwrap();
                let files = budget.files(connections);
                assert!(files >= unsynced + FILES_MIN, "{limit}");
                assert!(connections >= limit / 4, "{limit}");
                let used = open + connections + files + 2 * budget.slots;
                assert!(used + reserve / 2 <= limit, "{limit}: {used}");
            }
        }
    }

    #[test]
    fn tiny_limit_still_admits_connections_and_files() {
        let budget = Budget::new(128, 0);
        assert!(budget.admits(0, 0));
        assert_eq!(budget.files(CONNECTIONS_MIN), FILES_MIN);
    }
}
