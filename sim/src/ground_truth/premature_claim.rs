//! Invariant: a node claims only what is already true. Each of these claims is harmless until a
//! crash or an election happens to rely on it.

use ottla::{broker::Broker, storage::TopicPartition};
use ottla_core::log::checkpoint::parse_offsets;

use super::{
    Cluster, Finding, Partitions, incomplete_replica::Commits, minority_leader,
    wrong_compaction::Models,
};
use crate::{comparisons, io::SimIo};

pub(super) const NAME: &str = "premature_claim";
pub(super) const PROMISE: &str = "A recovery point and a vote are durable, acknowledged deletions have reached the whole ISR, and the quorum leader commits only through a record of its own epoch.";

/// Checks a `recovery-point-offset-checkpoint` that a node has written.
pub(super) fn on_recovery_points(
    cluster: &mut Cluster,
    (commits, models): (&mut Commits, &Models),
    id: i32,
    file: &[u8],
) {
    let Some(broker) = cluster.running(id) else {
        return;
    };
    for ((topic, index), point) in parse_offsets(file).unwrap_or_default() {
        let log = broker.storage.get(&TopicPartition::new(&*topic, index));
        // The log may have been truncated or deleted since the node collected the offsets.
        let log = log
            .filter(|log| log.is_online())
            .and_then(|log| log.offsets_if_open());
        let dir = format!("{topic}-{index}");
        let is_in_log = log.is_some_and(|log| log.log_start < point && point <= log.log_end)
            && !cluster.losses.is_destroyed(&dir);
        comparisons::add(NAME, is_in_log.into());
        if is_in_log
            && !commits.is_durable(cluster, id, &dir, point)
            && !(models.by_dir.contains_key(&dir) && starts_segment(cluster, id, &dir, point))
        {
            let detail = format!(
                "node {id} has checkpointed {dir} as synced up to offset {point}, which is not durable"
            );
            cluster.report(NAME, id, detail);
        }
    }
}

/// Whether a durable segment starts at `offset`. The one before may end earlier in a compacted log.
fn starts_segment(cluster: &Cluster, id: i32, dir: &str, offset: i64) -> bool {
    let disk = cluster.server(id).map(|server| server.node.disk());
    disk.is_some_and(|disk| disk.any_safe_copy(dir, offset + 1, |it| it.base_offset == offset))
}

/// Checks a DeleteRecords response (KIP-107).
pub(super) fn on_deleted(
    cluster: &mut Cluster,
    (commits, partitions): (&Commits, &Partitions),
    dir: &str,
    start: i64,
) {
    let Some((key, (_, partition))) = partitions
        .iter()
        .find(|(_, (name, _))| name == dir && cluster.losses.is_intact(dir))
    else {
        return;
    };
    for &id in &partition.isr {
        let Some(broker) = cluster.running(id) else {
            continue;
        };
        let mut logs = broker.storage.iter().into_iter();
        let log = logs.find(|log| (log.topic_id(), log.name().partition) == *key);
        let own = log.and_then(|log| log.offsets_if_open());
        let was_wiped =
            commits.is_excused(*key, id) && cluster.server(id).is_some_and(|it| it.wipe.is_some());
        comparisons::add(NAME, (own.is_some() && !was_wiped).into());
        if let Some(own) = own.filter(|own| own.log_start < start && !was_wiped) {
            let detail = format!(
                "the deletion of {dir} up to offset {start} is acknowledged, but the log of ISR member {id} starts at {}",
                own.log_start
            );
            cluster.report(NAME, id, detail);
        }
    }
}

/// Checks a Vote response that grants the vote.
pub(super) fn on_vote(cluster: &Cluster, id: i32, epoch: i32) -> Option<Finding> {
    let voter = cluster.server(id).filter(|_| !cluster.losses.is_damaged)?;
    comparisons::count(NAME);
    (!minority_leader::is_durable(voter, epoch)).then(|| {
        let detail =
            format!("node {id} has granted its vote in epoch {epoch}, which is not durable");
        (NAME, detail)
    })
}

/// Checks a new high watermark of the metadata log (figure 8 of the Raft paper).
pub(super) fn on_metadata_commit(cluster: &mut Cluster, broker: &Broker<SimIo>, end: i64) {
    let (raft, id) = (&broker.metadata.raft, broker.metadata.cache.node_id());
    let leads_others = raft
        .quorum()
        .is_some_and(|quorum| quorum.is_leader() && quorum.voters().iter().count() > 1);
    comparisons::add(NAME, leads_others.into());
    let own = raft.log().offsets().leader_epoch;
    if let Some(epoch) = raft
        .log()
        .epoch_of(end - 1)
        .filter(|it| leads_others && *it < own)
    {
        let detail = format!(
            "the leader of epoch {own} has committed the metadata log up to offset {end}, with a last record of epoch {epoch}"
        );
        cluster.report(NAME, id, detail);
    }
}
