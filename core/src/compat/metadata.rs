//! Deprecated names of `metadata`.

use crate::metadata::{BrokerRegistration, MetadataImage};

impl MetadataImage {
    #[deprecated(note = "use `supports_controller_registration`")]
    #[doc(hidden)]
    #[must_use]
    pub fn knows_controllers(&self) -> bool {
        self.supports_controller_registration()
    }

    #[deprecated(note = "use `supports_directory_assignment`")]
    #[doc(hidden)]
    #[must_use]
    pub fn knows_directories(&self) -> bool {
        self.supports_directory_assignment()
    }

    #[deprecated(note = "use `supports_cordoned_directories`")]
    #[doc(hidden)]
    #[must_use]
    pub fn knows_cordoned_directories(&self) -> bool {
        self.supports_cordoned_directories()
    }
}

impl BrokerRegistration {
    #[deprecated(note = "use `accepts_new_replicas`")]
    #[doc(hidden)]
    #[must_use]
    pub fn gets_replicas(&self) -> bool {
        self.accepts_new_replicas()
    }
}
