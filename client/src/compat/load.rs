//! Deprecated names of the `load` module.

use std::{fmt, time::Duration};

use ottla_io::Io;

// A type alias cannot act as the constructor of a tuple struct.
pub use crate::load::EncodeError as Unfit;
use crate::load::{
    LocalFile, LocalStore, Manifests, OnInvalid, SettingsMismatch, Store, StoreError, Table,
    TableError,
};

#[deprecated(note = "use `OnInvalid`")]
#[doc(hidden)]
pub type OnUnfit = OnInvalid;

#[deprecated(note = "use `SettingsMismatch`")]
#[doc(hidden)]
pub type Differs = SettingsMismatch;

#[deprecated(note = "use `LocalStore`")]
#[doc(hidden)]
pub type Folder<I> = LocalStore<I>;

#[deprecated(note = "use `LocalFile`")]
#[doc(hidden)]
pub type FolderFile<I> = LocalFile<I>;

impl StoreError {
    #[deprecated(note = "use `transient`")]
    #[doc(hidden)]
    pub fn passing(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self::transient(what, why)
    }

    #[deprecated(note = "use `unreachable`")]
    #[doc(hidden)]
    pub fn silence(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self::unreachable(what, why)
    }

    #[deprecated(note = "use `permanent`")]
    #[doc(hidden)]
    pub fn lasting(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self::permanent(what, why)
    }
}

impl<I: Io, S: Store, M: Manifests> Table<I, S, M> {
    #[deprecated(note = "use `catch_up_with_retries`")]
    #[doc(hidden)]
    pub async fn settle(&self, timeout: Duration) -> Result<u64, TableError> {
        self.catch_up_with_retries(timeout).await
    }
}
