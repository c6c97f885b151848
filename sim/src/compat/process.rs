//! Deprecated names of `process`.

use crate::process::Process;

impl Process {
    #[deprecated(note = "use `park_if_dead`")]
    #[doc(hidden)]
    pub async fn only_alive(&self) {
        self.park_if_dead().await;
    }
}
