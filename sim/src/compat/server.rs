//! Deprecated names of `server`.

use tokio::sync::Mutex;

use crate::server::Server;

impl Server {
    #[deprecated(note = "use `lifecycle_lock`")]
    #[doc(hidden)]
    #[must_use]
    pub fn faults(&self) -> &Mutex<()> {
        self.lifecycle_lock()
    }

    #[deprecated(note = "use `record_truncations`")]
    #[doc(hidden)]
    pub fn note_cuts(&self) {
        self.record_truncations();
    }

    #[deprecated(note = "use `has_offline_log_dir`")]
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_a_directory(&self) -> bool {
        self.has_offline_log_dir()
    }

    #[deprecated(note = "use `observe_metadata`")]
    #[doc(hidden)]
    pub fn look(&self) {
        self.observe_metadata();
    }
}
