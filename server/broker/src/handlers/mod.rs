//! Request handlers: each takes a typed request and returns a typed response.
//!
//! Each API, or family of small APIs, has one file in the directory for its subject. This module
//! re-exports them all. ApiVersions and Envelope read the API table, so their handlers are in
//! [`crate::dispatch`].
//!
//! Every handler has this signature, and a row in the table of [`crate::dispatch`]:
//!
//! ```ignore
//! pub async fn handle<I: Io>(
//!     broker: &Arc<Broker<I>>,
//!     context: &RequestContext,
//!     request: XRequest,
//! ) -> XResponse
//! ```
//!
//! A connection polls each handler once when its request arrives, in arrival order. Work before the
//! first pending `.await`, such as assigning offsets, therefore happens in request order. Later
//! waits overlap with subsequent requests.
//!
//! The dispatcher has authorized the request, unless its row says `InHandler`.
//!
//! The dispatcher limits the entries of every request and polls the handler of a large request on a
//! separate thread, so a handler may loop over its lists without yielding. One that waits for
//! each entry uses `fan_out`, which bounds the operations in flight.

mod cluster;
mod configs;
mod errors;
mod fan_out;
mod groups;
mod listing;
mod log_dirs;
mod partition_lookup;
mod producers;
mod raft;
mod records;
mod security;
mod topics;

pub(crate) use self::{
    cluster::telemetry,
    groups::{
        consumer_group_heartbeat, describe_server_assigned, server_assigned, share_group_heartbeat,
        share_offsets, share_state, streams_group_heartbeat, txn_offset_commit,
    },
    producers::{add_offsets_to_txn, add_partitions_to_txn, end_txn},
    records::share_fetch,
};
pub use self::{
    cluster::{
        allocate_producer_ids, alter_partition, assign_replicas_to_dirs, broker_heartbeat,
        broker_registration, controller_registration, describe_cluster, metadata,
        unregister_broker, update_features,
    },
    configs::{alter_configs, describe_configs, incremental_alter_configs, list_config_resources},
    groups::{
        delete_groups, describe_groups, find_coordinator, heartbeat, join_group, leave_group,
        list_groups, offset_commit, offset_delete, offset_fetch, sync_group,
    },
    log_dirs::{alter_replica_log_dirs, describe_log_dirs},
    producers::{
        describe_producers, describe_transactions, init_producer_id, list_transactions,
        write_txn_markers,
    },
    raft::{
        add_raft_voter, begin_quorum_epoch, describe_quorum, end_quorum_epoch, fetch_snapshot,
        remove_raft_voter, update_raft_voter, vote,
    },
    records::{delete_records, fetch, list_offsets, offset_for_leader_epoch, produce},
    security::{
        alter_client_quotas, alter_user_scram_credentials, create_acls, delegation_tokens,
        delete_acls, describe_acls, describe_client_quotas, describe_user_scram_credentials, sasl,
    },
    topics::{
        alter_partition_reassignments, create_partitions, create_topics, delete_topics,
        describe_topic_partitions, elect_leaders, list_partition_reassignments,
    },
};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::handlers::*;
