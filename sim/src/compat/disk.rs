//! Deprecated names of `disk`.

use std::collections::BTreeMap;

use crate::disk::{DiskDevice, DiskFaults, PowerLossStats};

#[deprecated(note = "use `PowerLossStats`")]
#[doc(hidden)]
pub type Losses = PowerLossStats;

impl DiskDevice {
    #[deprecated(note = "use `disable_syncfs`")]
    #[doc(hidden)]
    pub fn sync_files_alone(&self) {
        self.disable_syncfs();
    }

    #[deprecated(note = "use `has_unsynced_split_header`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_at_a_delicate_moment(&self) -> bool {
        self.has_unsynced_split_header()
    }

    #[deprecated(note = "use `may_have_failed`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.may_have_failed()
    }

    #[deprecated(note = "use `dir_contents`")]
    #[doc(hidden)]
    #[must_use]
    pub fn folder(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        self.dir_contents(name)
    }

    #[deprecated(note = "use `visit_segments`")]
    #[doc(hidden)]
    pub fn show_log(&self, dir: &str, from: i64, visit: impl FnMut(&[u8])) {
        self.visit_segments(dir, from, visit);
    }

    #[deprecated(note = "use `partition_dirs`")]
    #[doc(hidden)]
    #[must_use]
    pub fn log_folders(&self) -> Vec<String> {
        self.partition_dirs()
    }
}

impl DiskFaults {
    #[deprecated(note = "use `merge`")]
    #[doc(hidden)]
    #[must_use]
    pub fn joined(self, other: Self) -> Self {
        self.merge(other)
    }
}
