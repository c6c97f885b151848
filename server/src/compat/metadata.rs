//! Deprecated names in [`crate::metadata`].

use ottla_core::{
    config::{Entries, Layers},
    metadata::{MetadataDelta, MetadataImage},
    partition::PartitionConfig,
};
use ottla_io::Io;

use crate::metadata::{BootstrapSettings, InitialVoters, Metadata};
use crate::quorum::METADATA_PARTITION_DIR;
#[doc(no_inline)]
pub use crate::quorum::{
    ControllerEndpoint, DecodeBatchError, EncodeBatchError, LogRecord, QUORUM_STATE, QuorumState,
    SnapshotError, SnapshotId, decode_batches, list_snapshots,
};

#[deprecated(note = "use `BootstrapSettings`")]
#[doc(hidden)]
pub type Beginning = BootstrapSettings;

#[deprecated(note = "use `InitialVoters`")]
#[doc(hidden)]
pub type FirstVoters = InitialVoters;

#[deprecated(note = "use `METADATA_PARTITION_DIR`")]
#[doc(hidden)]
pub const METADATA_FOLDER: &str = METADATA_PARTITION_DIR;

#[deprecated(note = "use `ottla_core::metadata::partition_config`")]
#[doc(hidden)]
pub fn partition_config(layers: &Layers<'_>, overrides: &Entries) -> PartitionConfig {
    ottla_core::metadata::partition_config(layers, overrides)
}

impl<I: Io> Metadata<I> {
    #[deprecated(note = "use `is_unfenced`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.is_unfenced()
    }

    #[deprecated(note = "use `wait_until_unfenced`")]
    #[doc(hidden)]
    pub async fn admitted(&self) {
        self.wait_until_unfenced().await;
    }

    #[deprecated(note = "use `add_listener`")]
    #[doc(hidden)]
    pub fn follow(
        &self,
        follower: impl Fn(&MetadataImage, &MetadataDelta) + Send + Sync + 'static,
    ) {
        self.add_listener(follower);
    }
}
