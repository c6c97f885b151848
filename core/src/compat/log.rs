//! Deprecated names in [`crate::log`] that have been renamed.

use alloc::string::String;

use crate::log::{
    BatchMetadata, FileName, FileSuffix, ProducerEntry, TimePlan,
    index::{Entry, Search},
};

#[deprecated(note = "use `BatchMetadata`")]
#[doc(hidden)]
pub type KeptBatch = BatchMetadata;

#[deprecated(note = "use `FileSuffix`")]
#[doc(hidden)]
pub type Mark = FileSuffix;

impl FileName {
    #[deprecated(note = "use `with_suffix`")]
    #[doc(hidden)]
    #[must_use]
    pub fn marked(self, suffix: FileSuffix) -> String {
        self.with_suffix(suffix)
    }
}

impl ProducerEntry {
    #[deprecated(note = "use `merged_after`")]
    #[doc(hidden)]
    #[must_use]
    pub fn behind(self, before: &Self) -> Self {
        self.merged_after(before)
    }
}

impl TimePlan {
    #[deprecated(note = "use `without_lower_bound`")]
    #[doc(hidden)]
    #[must_use]
    pub fn anew(self) -> Option<Self> {
        self.without_lower_bound()
    }
}

impl<E: Entry> Search<E> {
    #[deprecated(note = "use `next_read`")]
    #[doc(hidden)]
    #[must_use]
    pub fn wants(&self) -> Option<(u64, usize)> {
        self.next_read()
    }

    #[deprecated(note = "use `on_read`")]
    #[doc(hidden)]
    pub fn look(&mut self, bytes: &[u8]) {
        self.on_read(bytes);
    }
}
