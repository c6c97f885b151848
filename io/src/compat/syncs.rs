//! Former names in [`crate::syncs`].

use crate::syncs::{FileSystem, PendingSync, Syncs};

#[deprecated(note = "use `PendingSync`")]
#[doc(hidden)]
pub type Asked = PendingSync;

impl<F: FileSystem> Syncs<F> {
    #[deprecated(note = "use `submit`")]
    #[doc(hidden)]
    pub fn ask(&self, file: F::File) -> PendingSync {
        self.submit(file)
    }
}
