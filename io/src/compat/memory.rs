//! Former names of [`crate::cache`] and its items.

use bytes::Bytes;

use crate::cache::{DirectIoCache, FileCache, concat};

#[deprecated(note = "use `cache::DirectIoCache`")]
#[doc(hidden)]
pub type Memory = DirectIoCache;

#[deprecated(note = "use `cache::FileCache`")]
#[doc(hidden)]
pub type Remembered = FileCache;

#[deprecated(note = "use `cache::concat`")]
#[doc(hidden)]
#[must_use]
pub fn joined(first: &Bytes, second: &Bytes) -> Bytes {
    concat(first, second)
}

impl FileCache {
    #[deprecated(note = "use `insert`")]
    #[doc(hidden)]
    pub fn keep(&self, at: u64, bytes: Bytes) {
        self.insert(at, bytes);
    }

    #[deprecated(note = "use `schedule_read_ahead`")]
    #[doc(hidden)]
    pub fn expect(
        &self,
        at: u64,
        len: usize,
        read: impl FnOnce() -> Option<Bytes> + Send + 'static,
    ) -> bool {
        self.schedule_read_ahead(at, len, read)
    }

    #[deprecated(note = "use `invalidate`")]
    #[doc(hidden)]
    pub fn forget(&self, at: u64) {
        self.invalidate(at);
    }
}
