//! Invariant: what a replica derives from its log, in memory and in snapshots, equals a replay of
//! the committed batches. A follower's state is otherwise unused until it leads.

use std::collections::BTreeMap;

use ottla::storage::TopicPartition;
use ottla_core::{log::snapshot, partition::Offsets};

use super::{
    CommittedLog, GroundTruth, Handle, Server,
    losses::{history_of, topic_of},
    tiering::Tiers,
};
use crate::comparisons;

pub(super) const NAME: &str = "wrong_replica_state";
pub(super) const PROMISE: &str = "Each replica's producers, open transactions, last stable offset and leader epochs equal a replay of the committed batches. A leader's ISR equals the controller's in the same partition epoch.";

const SNAPSHOT: &str = "invalid_producer_snapshot";
const MAXIMAL_ISR: &str = "incomplete_maximal_isr";

/// A replica in the same leader epoch is compared again after this many records.
const CHECK_INTERVAL: i64 = 100;

impl GroundTruth {
    /// The model of the partition in `dir`, unless it may have lost records since `history`.
    pub(crate) fn committed_log(&self, dir: &str, history: i32) -> Option<&CommittedLog> {
        let (key, _) = self.partitions.iter().find(|it| it.1.0 == dir)?;
        self.logs.get(key).filter(|it| {
            !it.has_gap
                && it.history == history
                && self.cluster.losses.intact_since(dir) == Some(history)
        })
    }

    /// The offsets of a broker's replica, if it is online.
    pub(crate) fn offsets_on(&self, id: i32, topic: &str, index: i32) -> Option<Offsets> {
        let replica = self
            .cluster
            .running(id)?
            .storage
            .get(&TopicPartition::new(topic, index));
        replica.filter(Handle::is_online)?.offsets_if_open()
    }

    /// A replica's log start offset across both tiers, if it knows that.
    pub(crate) fn earliest_on(&self, id: i32, topic: &str, index: i32) -> Option<i64> {
        let storage = &self.cluster.running(id)?.storage;
        let replica = storage.get(&TopicPartition::new(topic, index))?;
        replica.earliest_offset()
    }

    /// The partition epoch on a running broker that neither has a replica nor is assigned one.
    pub(crate) fn epoch_without_replica(&self, id: i32, topic: &str, index: i32) -> Option<i32> {
        let broker = self.cluster.running(id)?;
        if broker
            .storage
            .get(&TopicPartition::new(topic, index))
            .is_some()
        {
            return None;
        }
        let image = broker.metadata.cache.image();
        let partition = image.topic(topic)?.partition(index)?;
        (!partition.has_replica(id)).then_some(partition.partition_epoch)
    }

    /// A partition's leader epoch, unless a running broker still has an earlier one.
    pub(crate) fn agreed_epoch(&self, topic: &str, index: i32) -> Option<i32> {
        let ids = (1..).take(self.cluster.servers.len());
        let mut epochs = ids
            .filter_map(|id| self.offsets_on(id, topic, index))
            .map(|it| it.leader_epoch);
        epochs.next().filter(|first| epochs.all(|it| it == *first))
    }

    /// Whether every running broker knows the current leaders of a topic.
    pub(crate) fn are_leaders_known(&self, topic: &str) -> bool {
        let mut brokers = self.cluster.servers.iter().filter_map(Server::running);
        brokers.all(|broker| {
            let image = broker.metadata.cache.image();
            let mut partitions = self
                .partitions
                .iter()
                .filter(|it| topic_of(&it.1.0) == topic);
            partitions.all(|((_, index), (_, newest))| {
                let own = image.topic(topic).and_then(|it| it.partition(*index));
                own.is_none_or(|it| it.leader_epoch == newest.leader_epoch)
            })
        })
    }

    /// The [agreed](Self::agreed_epoch) leader epoch, and the earliest offset of that leader.
    pub(crate) fn leader_start(&self, topic: &str, index: i32) -> Option<(i32, i64)> {
        let name = TopicPartition::new(topic, index);
        let leader = (1..)
            .take(self.cluster.servers.len())
            .filter_map(|id| self.cluster.running(id)?.storage.get(&name))
            .find(|it| it.maximal_isr().is_some())?;
        Some((self.agreed_epoch(topic, index)?, leader.earliest_offset()?))
    }

    /// Compares every replica now, however little it has changed.
    pub(crate) fn check_all_replicas(&mut self) {
        self.compared.clear();
        for id in (1..).take(self.cluster.servers.len()) {
            for handle in self
                .cluster
                .running(id)
                .iter()
                .flat_map(|it| it.storage.iter())
            {
                self.check_replica(id, &handle);
            }
        }
    }

    /// Updates the model from a replica that has changed, and checks the replica.
    pub(super) fn check_replica(&mut self, id: i32, handle: &Handle) -> Option<()> {
        let key = (handle.topic_id(), handle.name().partition);
        let (dir, partition) = self.partitions.get(&key)?;
        let (log, offsets) = (self.logs.get_mut(&key)?, handle.offsets_if_open()?);
        let history = history_of(&self.cluster.losses, &self.partitions, id, handle)?;
        // An unclean winner can still lose a tail that it had not synced. `incomplete_replica`
        // checks what it had.
        let has_lost_tail = log.is_inherited && partition.leader == id && offsets.log_end < log.end;
        if log.history < history || has_lost_tail {
            log.rewind(history, offsets.log_start..offsets.log_end, |it| {
                handle.epoch_of(it)
            });
        }
        if history > 0 {
            follow_remote(log, &self.tiers, handle, offsets);
        }
        if offsets.high_watermark > log.end {
            log.extend(
                self.cluster.server(id)?.node.disk(),
                dir,
                offsets.high_watermark,
            );
        }
        if let Some(start) = handle
            .earliest_offset()
            .max(self.tiers.log_start(key))
            .filter(|it| *it > log.start)
        {
            super::retention::check_local_deletion(
                &mut self.cluster,
                (id, handle),
                log.within(log.start..start),
                self.models.by_dir.get(dir),
            );
            log.start = start;
        }
        let end = offsets.log_end;
        let is_comparable = !log.has_gap
            && end > 0
            && end == offsets.high_watermark
            && end <= log.end
            && handle.first_lost_offset().is_none();
        let state = (offsets.leader_epoch, end / CHECK_INTERVAL);
        // An empty replica still has to get its producers from tiered storage, and takes no write.
        let is_restoring =
            offsets.log_start == end && (!partition.is_in_sync(id) || handle.awaits_producers());
        if !is_comparable
            || is_restoring
            || !handle.is_online()
            || self.compared.insert((id, key), state) == Some(state)
        {
            return None;
        }
        comparisons::count(NAME);
        let error = compare(
            log,
            handle,
            offsets,
            self.cluster.scenario.expires_producers(),
        )
        .err()?;
        self.cluster.report(
            NAME,
            id,
            format!("{dir} on broker {id} at offset {end} {error}"),
        );
        Some(())
    }

    /// Checks a producer snapshot of a replica or of the object store.
    pub(crate) fn check_snapshot(
        &self,
        dir: &str,
        offset: i64,
        bytes: &[u8],
    ) -> Option<super::Finding> {
        let log = self
            .committed_log(dir, self.served_history(dir)?)
            .filter(|it| offset <= it.end)?;
        // A broker rejects a torn snapshot, and replays the log instead.
        let producers = BTreeMap::from_iter(snapshot::parse(bytes).ok()?);
        comparisons::count(SNAPSHOT);
        let error = log
            .check_producers(
                offset,
                &producers,
                self.cluster.scenario.expires_producers(),
            )
            .err()?;
        Some((
            SNAPSHOT,
            format!("the snapshot of {dir} at offset {offset} {error}"),
        ))
    }

    /// A leader must wait for every member of the controller's ISR, also before it learns of that.
    /// In the same partition epoch, it counts no other replica unless it has proposed one.
    pub(super) fn check_maximal_isr(&mut self, id: i32, handle: &Handle) -> Option<()> {
        let (dir, partition) = self
            .partitions
            .get(&(handle.topic_id(), handle.name().partition))?;
        let (epoch, known, counted) = handle.maximal_isr()?;
        if known == partition.partition_epoch
            && counted.iter().any(|it| !partition.is_in_sync(*it))
            && !handle.has_pending_isr_change()
        {
            let detail = format!(
                "the leader of {dir} counts {counted:?} as in sync, but the ISR is {:?}",
                partition.isr
            );
            self.cluster.report(NAME, id, detail);
        }
        if (id, epoch) != (partition.leader, partition.leader_epoch)
            || known > partition.partition_epoch
        {
            return None;
        }
        comparisons::count(MAXIMAL_ISR);
        let missed = partition.isr.iter().find(|it| !counted.contains(it))?;
        let detail = format!(
            "broker {missed} is in the ISR of {dir}, but the leader's maximal ISR is {counted:?}"
        );
        self.cluster.report(MAXIMAL_ISR, id, detail);
        Some(())
    }
}

/// An unclean leader continues after the remote records that it lacks.
fn follow_remote(log: &mut CommittedLog, tiers: &Tiers, handle: &Handle, offsets: Offsets) {
    let (key, start) = (
        (handle.topic_id(), handle.name().partition),
        offsets.log_start,
    );
    if handle.awaits_producers()
        && let Some((epoch, is_junction)) = tiers.last_batch(key, offsets.leader_epoch, start)
    {
        log.continue_remote(start, epoch, is_junction);
    }
    log.has_gap |= start > log.end;
}

fn compare(
    log: &CommittedLog,
    handle: &Handle,
    offsets: Offsets,
    may_expire: bool,
) -> Result<(), String> {
    let end = offsets.log_end;
    if let Some(producers) = handle.local_producers() {
        log.check_producers(
            end,
            &producers.iter().map(|(id, it)| (id, *it)).collect(),
            may_expire,
        )?;
    }
    if log.is_compacted && end < log.end {
        // A follower never sees the transactions and epochs that its leader has cleaned away.
        return Ok(());
    }
    let stable = log.last_stable(end);
    if stable >= offsets.log_start.max(log.start) && stable != offsets.last_stable {
        return Err(format!(
            "has the last stable offset {} instead of {stable}",
            offsets.last_stable
        ));
    }
    let mut retained = log.within(offsets.log_start.max(log.start)..end);
    if log.is_compacted {
        // Only the last batch is sure to remain.
        retained = &retained[retained.len().saturating_sub(1)..];
    }
    for run in retained.chunk_by(|a, b| a.partition_leader_epoch == b.partition_leader_epoch) {
        for offset in [run[0].base_offset, run[run.len() - 1].last_offset()] {
            let (known, epoch) = (handle.epoch_of(offset), run[0].partition_leader_epoch);
            if known != Some(epoch) {
                return Err(format!(
                    "has leader epoch {known:?} instead of {epoch} for offset {offset}"
                ));
            }
        }
    }
    Ok(())
}
