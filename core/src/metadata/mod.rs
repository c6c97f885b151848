//! The cluster metadata: the state that results from replaying `__cluster_metadata` (KIP-500).
//!
//! [`MetadataImage`] holds that state. It changes only through [`MetadataImage::replay`], in place,
//! so the cost of a change does not depend on the size of the cluster. A replay records what it
//! changed in a [`MetadataDelta`], so that a broker opens, deletes and reconfigures only those
//! partitions. It also returns an [`Undo`], so that the controller can apply uncommitted records
//! and revert them if they fail.
//!
//! [`MetadataImage::to_records`] returns the shortest list of records that reproduces the image,
//! which is the content of a snapshot (KIP-630).

mod brokers;
mod copies;
mod delta;
pub mod features;
mod image;
#[doc(hidden)]
pub mod incarnation;
mod isr_history;
mod lost_from;
mod partition_config;
pub mod reconcile;
pub(crate) mod redact;
mod replay;
mod security;
mod snapshot;
pub mod throttles;
pub(crate) mod tiering;
mod topics;
mod transaction;
mod unseen_elections;

#[cfg(test)]
mod tests;

pub use brokers::{BrokerRegistration, Endpoint, SupportedVersions};
pub use delta::{MetadataDelta, TopicChange};
pub use image::{ConfigMap, ConfigResource, MetadataImage, ResourceType};
pub use isr_history::IsrHistory;
pub use partition_config::partition_config;
pub use replay::{ReplayError, Undo};
pub use security::QuotaEntity;
pub(crate) use security::quota_record;
pub use snapshot::record_version;
pub(crate) use topics::unclean_election_field;
pub use topics::{PartitionImage, TopicImage};
pub use transaction::TransactionBuffer;

pub use crate::security::acl_index::Acls;
