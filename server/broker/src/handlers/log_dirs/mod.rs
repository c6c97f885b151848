//! Describing log directories, and moving replicas between them.

pub mod alter_replica_log_dirs;
pub mod describe_log_dirs;
