//! What the disk, the network and the object store report to the ground truth.

use std::any::Any;

use bytes::Bytes;
use ottla_core::quorum::ElectionState;
use ottla_io::objects::MemoryStore;
use ottla_wire::messages::ApiKey;

use crate::event::{NodeId, TopicPartition};

/// Checks a run while it goes on. It reads the whole world, so the world knows it only as this.
pub(crate) trait Observer: Any {
    /// A task of `node` has been polled, and holds no lock.
    fn after_poll(&mut self, node: NodeId, changes: Changes);

    /// A node has written or deleted an object, at this virtual time.
    fn on_object_changed(&mut self, store: &MemoryStore, name: &str, by: (NodeId, u64));

    /// An operator has replaced a manifest with `contents`, or deleted it.
    fn on_manifest_restored(&mut self, name: &str, contents: Option<&Bytes>);
}

/// What has happened since the last check.
#[derive(Default)]
pub(crate) struct Changes {
    /// The replicas of the polled node that handled an input.
    pub(crate) stepped: Vec<ottla::storage::TopicPartition>,
    /// The nodes that truncated, renamed or removed a file, or lost power. Each has the name of the
    /// partition's directory, if no other is affected.
    pub(crate) disks: Vec<(NodeId, Option<String>)>,
    /// The nodes that lost power or failed a sync.
    pub(crate) unsynced_losses: Vec<NodeId>,
    /// The path of each file whose durable data was destroyed, and the first offset that needs it.
    pub(crate) damage: Vec<(String, i64)>,
    /// The logs that the polled node has truncated in recovery, with their new ends.
    pub(crate) cuts: Vec<(TopicPartition, i64)>,
    /// The election states that were written, in order.
    pub(crate) elections: Vec<(NodeId, ElectionState)>,
    /// The `recovery-point-offset-checkpoint` files that were written.
    pub(crate) recovery_points: Vec<(NodeId, Vec<u8>)>,
    /// The DeleteRecords responses: the partition's directory name and its new log start offset.
    pub(crate) deletions: Vec<(String, i64)>,
    /// The captured frames that were sent, each with its connection and whether it is a response.
    pub(crate) frames: Vec<(u64, bool, Exchange, Bytes)>,
}

/// The identity of a request, which its response shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exchange {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
}
