//! Cluster discovery and features, and the requests that nodes send to the active controller.

pub mod allocate_producer_ids;
pub mod alter_partition;
pub mod assign_replicas_to_dirs;
pub mod broker_heartbeat;
pub mod broker_registration;
pub mod controller_registration;
pub mod describe_cluster;
pub mod metadata;
pub(crate) mod telemetry;
pub mod unregister_broker;
pub mod update_features;
