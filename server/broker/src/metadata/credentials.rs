//! The stored settings that decide who may connect, before a node has replayed its metadata log.
//!
//! A node replays its log only when a leader says what is committed, and it needs connections to
//! find that leader. Its snapshot may have CAs and users that later records remove. Like the voter
//! set, these records therefore take effect from the local log, committed or not.

use bytes::Bytes;
use ottla_core::{
    config::Entries,
    metadata::{ConfigResource, MetadataDelta, MetadataImage},
};
use ottla_io::Io;
use ottla_wire::metadata::MetadataRecord;

use super::Metadata;
use crate::quorum::{DecodeBatchError, LogRecord, decode_batches};

/// A snapshot's image with the configuration, users and tokens of the log after it.
pub(super) struct LoggedCredentials {
    pub(super) image: MetadataImage,
    /// The offset after the last record in the image.
    pub(super) end: i64,
}

impl LoggedCredentials {
    pub(super) fn add(&mut self, batches: Bytes) -> Result<(), DecodeBatchError> {
        let visit = |offset, record| {
            if let LogRecord::Metadata(record) = record
                && offset >= self.end
                && matches!(
                    record,
                    MetadataRecord::Config(_)
                        | MetadataRecord::UserScramCredential(_)
                        | MetadataRecord::RemoveUserScramCredential(_)
                        | MetadataRecord::DelegationToken(_)
                        | MetadataRecord::RemoveDelegationToken(_)
                )
            {
                // The regular replay reports an inconsistent record.
                let _ = self.image.replay(&record, &mut MetadataDelta::default());
                self.end = offset + 1;
            }
            Ok(())
        };
        decode_batches(batches, visit).map(drop)
    }
}

impl<I: Io> Metadata<I> {
    /// Calls `read` with the latest configuration, users and tokens that this node has.
    pub(crate) fn with_credentials<T>(&self, read: impl FnOnce(&MetadataImage) -> T) -> T {
        let is_loaded = self.is_loaded();
        if let Some(logged) = self
            .cache
            .logged_credentials()
            .as_ref()
            .filter(|_| !is_loaded)
        {
            return read(&logged.image);
        }
        read(&self.cache.image())
    }

    /// This node's latest dynamic configuration.
    pub(crate) fn own_configs(&self) -> Entries {
        let own = ConfigResource::broker(self.cache.node_id());
        self.with_credentials(|image| image.configs(&own).clone())
    }
}
