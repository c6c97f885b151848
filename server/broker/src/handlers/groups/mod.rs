//! Groups of all types: membership, offsets and administration.

pub(crate) mod consumer_group_heartbeat;
pub mod delete_groups;
pub mod describe_groups;
pub(crate) mod describe_server_assigned;
pub mod find_coordinator;
pub mod heartbeat;
pub mod join_group;
pub mod leave_group;
pub mod list_groups;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub(crate) mod server_assigned;
pub(crate) mod share_group_heartbeat;
pub(crate) mod share_offsets;
pub(crate) mod share_state;
mod shared;
pub(crate) mod streams_group_heartbeat;
pub mod sync_group;
pub(crate) mod txn_offset_commit;
