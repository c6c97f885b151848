//! The metadata log's progress, and the elections and ISR changes in it.

use std::sync::atomic::Ordering;

use ottla_io::Io;

use super::Exposition;
use crate::metadata::Metadata;

pub(crate) fn write<I: Io>(metadata: &Metadata<I>, out: &mut Exposition) {
    let (cache, raft) = (&metadata.cache, &metadata.raft);
    let node_id = cache.node_id().to_string();
    let identity = [("node_id", &*node_id), ("cluster_id", cache.cluster_id())];
    out.info(
        "ottla_node_info",
        "The ids of this node and its cluster",
        &identity,
    );
    let log = raft.log().log_status();
    let committed = match log.lag {
        0 => log.offsets.high_watermark,
        lag => log.offsets.log_end + lag,
    };
    let applied = cache.applied_offset();
    let leader = raft.quorum().map(|quorum| *quorum.leader().borrow());
    let (epoch, leader) = match leader {
        Some(leader) => (leader.epoch, leader.id.unwrap_or(-1)),
        None => (raft.leader_epoch(), cache.node_id()),
    };
    for (name, help, value) in [
        (
            "ottla_metadata_applied_offset",
            "Offset of the last metadata record that this node has applied",
            applied,
        ),
        (
            "ottla_metadata_lag_records",
            "Metadata records that this node knows to be committed and has not applied",
            (committed - applied - 1).max(0),
        ),
        (
            "ottla_quorum_epoch",
            "Epoch of the metadata quorum, which each election raises",
            epoch.into(),
        ),
        (
            "ottla_quorum_leader",
            "Node id of the active controller, or -1",
            leader.into(),
        ),
    ] {
        out.gauge(name, help, value);
    }
    let counts = &metadata.changes.counts;
    for (name, help, count) in [
        (
            "ottla_isr_shrinks",
            "Changes that removed a replica from the ISR of a partition that this broker leads",
            &counts.isr_shrinks,
        ),
        (
            "ottla_isr_expands",
            "Changes that added a replica to such an ISR",
            &counts.isr_expands,
        ),
        (
            "ottla_leader_elections",
            "Elections that made this broker the leader of a partition",
            &counts.elections,
        ),
        (
            "ottla_unclean_leader_elections",
            "Those of them in which it was in neither the ISR nor the ELR",
            &counts.unclean_elections,
        ),
    ] {
        out.counter(name, help, count.load(Ordering::Relaxed));
    }
}
