//! Topic and partition administration, and automatic topic creation.

pub mod alter_partition_reassignments;
pub(super) mod auto_topic_creation;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_topics;
pub mod describe_topic_partitions;
pub mod elect_leaders;
pub(super) mod internal_topics;
pub mod list_partition_reassignments;
