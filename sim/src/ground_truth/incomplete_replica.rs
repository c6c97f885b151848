//! Invariant: every replica that the controller may elect durably holds every committed record, and
//! so does a majority of the voters for the metadata log. A power loss at any instant therefore
//! loses nothing that was acknowledged or shown.
//!
//! A record is committed once any replica's high watermark has passed it. The ISR and the ELR are
//! those of the newest image on any node. What a replica holds is read from its disk.

use std::collections::{BTreeMap, BTreeSet};

use ottla::{broker::Broker, quorum::METADATA_PARTITION_DIR};
use ottla_core::{journal::Token, metadata::PartitionImage};
use ottla_wire::{Uuid, records::HEADER_LEN};

use super::{Cluster, Handle, MetadataHolders, Partitions, losses::topic_of, premature_claim};
use crate::{
    comparisons,
    disk::{DiskDevice, SafeSegment},
    event::batches,
    io::SimIo,
};

pub(super) const NAME: &str = "incomplete_replica";
pub(super) const PROMISE: &str = "Every member of the ISR and the ELR, and a majority of the quorum's voters, durably holds every committed record.";

/// The leader passes a new voter set to its log a moment after the set takes effect, and a
/// truncation restores the previous set.
const VOTER_SETS_KEPT: usize = 3;

/// Stands for the metadata log among the partitions.
const METADATA_KEY: (Uuid, i32) = (Uuid::ZERO, -1);

/// The highest high watermark of a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Committed {
    end: i64,
    /// The leader epoch of the record before `end`, unless that record is deleted.
    epoch: Option<i32>,
}

impl Committed {
    /// Whether a log with this tail had all of `other`.
    fn covers(self, other: Self) -> bool {
        self.end >= other.end && self.epoch >= other.epoch
    }
}

#[derive(Default)]
pub(super) struct Commits {
    partitions: BTreeMap<(Uuid, i32), Committed>,
    /// The earlier high watermarks.
    history: BTreeMap<(Uuid, i32), Vec<Committed>>,
    /// The leader epoch of the last unclean election.
    unclean_epochs: BTreeMap<(Uuid, i32), i32>,
    metadata: Committed,
    /// The last voter sets of the leaders that committed metadata, oldest first.
    voter_sets: Vec<Vec<i32>>,
    /// Replicas whose disk was replaced, until they hold the committed records again.
    excused: BTreeSet<((Uuid, i32), i32)>,
    /// The end of each replica's log when it last had uncommitted records.
    tails: BTreeMap<((Uuid, i32), i32), Committed>,
    /// The tails that were on a replaced disk. A leader may still receive their acknowledgements.
    removed_tails: BTreeMap<((Uuid, i32), i32), Committed>,
    /// The voter whose acknowledged metadata a restore has removed, until it has that again.
    pub(super) restored_voter: Option<i32>,
    /// The disks of clones, by node id. A clone acts as a voter while its original is down.
    pub(super) clones: Vec<(i32, DiskDevice)>,
    /// By node id and inode.
    scans: BTreeMap<(i32, u64), Scan>,
}

impl Commits {
    pub(super) fn on_wiped(&mut self, id: i32) {
        for key in Vec::from_iter(self.partitions.keys().copied()) {
            self.on_replaced(key, id);
        }
        self.on_replaced(METADATA_KEY, id);
    }

    /// A fault has removed or replaced the files of one replica.
    pub(super) fn on_replaced(&mut self, key: (Uuid, i32), id: i32) {
        if self.partitions.contains_key(&key) {
            self.excused.insert((key, id));
        }
        self.scans.retain(|(node, _), _| *node != id);
        self.removed_tails
            .extend(self.tails.get_key_value(&(key, id)));
    }

    /// Whether a replica still lacks the committed records that its replaced disk had.
    pub(super) fn is_excused(&self, key: (Uuid, i32), id: i32) -> bool {
        self.excused.contains(&(key, id))
    }

    /// The end of the longest metadata log on any disk, with its unsynced records.
    pub(super) fn longest_metadata_log(&self, cluster: &Cluster) -> i64 {
        let mut end = self.metadata.end;
        for disk in cluster.servers.iter().map(|it| it.node.disk()) {
            disk.visit_segments(METADATA_PARTITION_DIR, self.metadata.end, |segment| {
                end = batches(segment).fold(end, |end, it| end.max(it.0.next_offset()));
            });
        }
        end
    }

    /// The highest high watermark of a partition.
    pub(super) fn end_of(&self, key: (Uuid, i32)) -> i64 {
        self.partitions.get(&key).map_or(0, |it| it.end)
    }

    /// Whether two other replicas, or one in the ISR or the ELR, hold each partition of node `id`.
    pub(super) fn survive_without(
        &mut self,
        cluster: &Cluster,
        partitions: &Partitions,
        id: i32,
    ) -> bool {
        partitions.iter().all(|(key, (dir, partition))| {
            let committed = self.partitions.get(key).copied().unwrap_or_default();
            let mut others = partition.replicas.to_vec();
            others.retain(|it| *it != id && self.holds(cluster, *it, dir, committed));
            let mut complete = partition
                .isr
                .iter()
                .chain(&partition.eligible_leader_replicas);
            committed.end == 0
                || !partition.has_replica(id)
                || others.len() > 1
                || complete.any(|it| others.contains(it))
        })
    }

    /// Whether enough voters hold the committed metadata without node `id`.
    pub(super) fn metadata_survives_without(
        &mut self,
        cluster: &Cluster,
        id: i32,
        holders: MetadataHolders,
        voted_in: Option<i32>,
    ) -> bool {
        let has_decided = |it: &&i32| {
            cluster
                .server(**it)
                .zip(voted_in)
                .is_none_or(|(voter, epoch)| super::minority_leader::is_durable(voter, epoch))
        };
        let (committed, voters) = (
            self.metadata,
            self.voter_sets.last().cloned().unwrap_or_default(),
        );
        let holds =
            |it: &&i32| **it != id && self.holds(cluster, **it, METADATA_PARTITION_DIR, committed);
        match holders {
            MetadataHolders::None => true,
            MetadataHolders::MajorityAfterVote => {
                voters.iter().filter(holds).filter(has_decided).count() * 2 > voters.len()
            }
            MetadataHolders::One => voters.iter().filter(holds).count() > 0,
            MetadataHolders::Majority => voters.iter().filter(holds).count() * 2 > voters.len(),
        }
    }

    /// Checks the partitions whose high watermark `broker` has advanced.
    pub(super) fn on_step(
        &mut self,
        cluster: &mut Cluster,
        partitions: &Partitions,
        broker: &Broker<SimIo>,
        replicas: &[Handle],
    ) {
        let log_name = broker.metadata.raft.log().name();
        for handle in replicas {
            let is_metadata = handle.name() == log_name;
            let key = match is_metadata {
                true => METADATA_KEY,
                false => (handle.topic_id(), handle.name().partition),
            };
            let committed = match is_metadata {
                true => &mut self.metadata,
                false if partitions.contains_key(&key) => self.partitions.entry(key).or_default(),
                false => continue,
            };
            let offsets = handle.offsets_if_open();
            let (start, end) = offsets.map_or((0, 0), |it| (it.log_start, it.high_watermark));
            if let Some(end) = offsets
                .map(|it| it.log_end)
                .filter(|it| *it > committed.end)
            {
                let (id, epoch) = (broker.metadata.cache.node_id(), handle.epoch_of(end - 1));
                self.tails.insert((key, id), Committed { end, epoch });
            }
            if end <= committed.end {
                // A leader forgets the epochs of deleted records. A follower may have other
                // records at those offsets until its next fetch.
                committed.epoch.take_if(|_| start >= committed.end);
                continue;
            }
            let epoch = handle.epoch_of(end - 1);
            if epoch < self.unclean_epochs.get(&key).copied() {
                // The replica may still have the records that the election gave up.
                continue;
            }
            *committed = Committed { end, epoch };
            if !is_metadata {
                self.history.entry(key).or_default().push(*committed);
                self.check(cluster, partitions, key, None);
                continue;
            }
            let voters = match broker.metadata.raft.quorum() {
                Some(quorum) => quorum.voters().iter().map(|it| it.key.id).collect(),
                None => vec![broker.metadata.cache.node_id()],
            };
            if self.voter_sets.last() != Some(&voters) {
                self.voter_sets.push(voters);
                self.voter_sets
                    .drain(..self.voter_sets.len().saturating_sub(VOTER_SETS_KEPT));
            }
            self.check_metadata(cluster);
            premature_claim::on_metadata_commit(cluster, broker, end);
        }
    }

    /// Returns to the last high watermark whose records an uncleanly elected leader has.
    pub(super) fn rewind(
        &mut self,
        cluster: &Cluster,
        (key, dir): ((Uuid, i32), &str),
        partition: &PartitionImage,
    ) -> i64 {
        let (history, scans) = (self.history.entry(key).or_default(), &mut self.scans);
        let disk = cluster.server(partition.leader).map(|it| it.node.disk());
        let mut is_lost = |it: &mut Committed| {
            it.epoch.is_none()
                || disk.and_then(|disk| cached_epoch(disk, dir, it.end - 1)) != it.epoch
                || !cluster.scenario.defers_syncs(topic_of(dir))
                    && disk
                        .is_some_and(|disk| !disk_holds(scans, (partition.leader, disk), dir, *it))
        };
        while history.pop_if(&mut is_lost).is_some() {}
        let kept = history.last().copied().unwrap_or_default();
        self.partitions.insert(key, kept);
        self.unclean_epochs.insert(key, partition.leader_epoch);
        kept.end
    }

    /// Whether every power loss leaves the log of a replica with at least this end offset.
    pub(super) fn is_durable(&mut self, cluster: &Cluster, id: i32, dir: &str, end: i64) -> bool {
        self.holds(cluster, id, dir, Committed { end, epoch: None })
    }

    /// Checks all ISR and ELR members of a partition, or `only` one.
    pub(super) fn check(
        &mut self,
        cluster: &mut Cluster,
        partitions: &Partitions,
        key: (Uuid, i32),
        only: Option<i32>,
    ) {
        let (Some((dir, partition)), Some(&committed)) =
            (partitions.get(&key), self.partitions.get(&key))
        else {
            return;
        };
        let (isr, elr) = (&partition.isr, &partition.eligible_leader_replicas);
        for &id in isr
            .iter()
            .chain(elr)
            .filter(|id| committed.end > 0 && only.is_none_or(|it| it == **id))
        {
            let is_deferred = cluster.scenario.defers_syncs(topic_of(dir));
            if cluster.losses.rotten.get(dir) == Some(&id)
                || cluster.losses.is_destroyed(dir)
                || is_deferred
                    && (cluster.losses.unsynced.contains_key(&id) || !cluster.losses.is_intact(dir))
            {
                continue;
            }
            comparisons::count(NAME);
            let is_cached = |it: &super::Server| {
                cached_epoch(it.node.disk(), dir, committed.end - 1)
                    .is_some_and(|it| committed.epoch.is_none_or(|epoch| epoch == it))
            };
            let removed = self.removed_tails.get(&(key, id)).copied();
            if self.holds(cluster, id, dir, committed)
                || is_deferred && cluster.server(id).is_some_and(is_cached)
            {
                // Until recovery, torn records look whole: these checks verify no checksum.
                if cluster.running(id).is_none() {
                    continue;
                }
                self.excused.remove(&(key, id));
                if removed.is_some_and(|it| it.end <= committed.end) {
                    self.removed_tails.remove(&(key, id));
                }
            } else if removed.is_some_and(|it| it.covers(committed)) {
                // The replica held these records until its disk was replaced.
            } else if !self.excused.contains(&(key, id)) {
                let end = committed.end;
                let detail = format!(
                    "{dir} is committed up to offset {end}, but broker {id} does not durably hold that; the ISR is {isr:?} and the ELR {elr:?}"
                );
                cluster.report(NAME, id, detail);
            }
        }
    }

    pub(super) fn check_metadata(&mut self, cluster: &mut Cluster) {
        let (committed, sets) = (self.metadata, self.voter_sets.clone());
        self.restored_voter = self
            .restored_voter
            .filter(|id| !self.holds(cluster, *id, METADATA_PARTITION_DIR, committed));
        let mut counts = |id: &&i32| {
            let wipe = cluster.server(**id).and_then(|it| it.wipe);
            let removed = self.removed_tails.get(&(METADATA_KEY, **id));
            wipe.is_some_and(|it| committed.end <= it.metadata_end)
                || removed.is_some_and(|it| it.covers(committed))
                || self.restored_voter == Some(**id)
                || self.holds(cluster, **id, METADATA_PARTITION_DIR, committed)
                || self.clones.iter().any(|(of, disk)| {
                    of == *id
                        && disk_holds(
                            &mut BTreeMap::new(),
                            (*of, disk),
                            METADATA_PARTITION_DIR,
                            committed,
                        )
                })
        };
        let mut has_majority =
            |voters: &Vec<i32>| voters.iter().filter(&mut counts).count() * 2 > voters.len();
        if let Some(voters) = sets.last()
            && !sets.iter().rev().any(&mut has_majority)
        {
            let detail = format!(
                "the metadata log is committed up to offset {}, but no majority of the voters {voters:?} durably holds that",
                committed.end
            );
            cluster.report(NAME, -1, detail);
        }
    }

    fn holds(&mut self, cluster: &Cluster, id: i32, dir: &str, committed: Committed) -> bool {
        let disk = cluster.server(id).map(|server| server.node.disk());
        disk.is_some_and(|disk| disk_holds(&mut self.scans, (id, disk), dir, committed))
    }
}

/// The leader epoch of the record at `offset`, even if it is only in the page cache.
fn cached_epoch(disk: &DiskDevice, dir: &str, offset: i64) -> Option<i32> {
    let mut found = None;
    disk.visit_segments(dir, offset, |segment| {
        found = found.or_else(|| {
            batches(segment)
                .map(|it| it.0)
                .find(|it| it.last_offset() >= offset)
        });
    });
    found
        .filter(|it| it.base_offset <= offset)
        .map(|it| it.partition_leader_epoch)
}

fn disk_holds(
    scans: &mut BTreeMap<(i32, u64), Scan>,
    (id, disk): (i32, &DiskDevice),
    dir: &str,
    committed: Committed,
) -> bool {
    let holds = |segment: SafeSegment<'_>| {
        // Otherwise all committed records are deleted or in a snapshot.
        segment.base_offset >= committed.end || {
            let scan = scans.entry((id, segment.inode)).or_default();
            scan.update(segment.bytes);
            let journal = |position| segment.journaled_at(position);
            scan.with_journal(&segment, committed.end).holds(committed)
                || Scan::after_replay(segment.bytes, journal).holds(committed)
        }
    };
    // Recovery restarts a log that ends below its checkpointed start offset.
    disk.any_safe_copy(dir, committed.end, holds) || disk.has_durable_log_start(dir, committed.end)
}

/// The batches of a segment that were parsed so far. A check parses only what was appended since.
#[derive(Clone, Default)]
struct Scan {
    /// The bytes of the complete batches.
    length: usize,
    /// The position and the header of the last batch. A torn write may have left any part of it.
    last: Option<(usize, [u8; HEADER_LEN])>,
    end: i64,
    /// The first offset of each leader epoch.
    epochs: Vec<(i64, i32)>,
    /// This scan, continued in that revision of the journal.
    journaled: Option<((u64, u64, Token), Box<Self>)>,
}

impl Scan {
    fn update(&mut self, bytes: &[u8]) {
        let is_intact = |(at, start): (usize, [u8; HEADER_LEN])| bytes[at..].starts_with(&start);
        if bytes.len() < self.length || !self.last.is_none_or(is_intact) {
            *self = Self::default();
        }
        self.extend(&bytes[self.length..]);
    }

    /// The scan of the segment after a replay of the journal, up to the offset `end`.
    fn with_journal(&mut self, segment: &SafeSegment<'_>, end: i64) -> &Self {
        let Some(revision) = segment.journal_revision().filter(|_| self.end < end) else {
            return self;
        };
        let kept = self.journaled.take().filter(|it| it.0 == revision);
        let kept = kept.unwrap_or_else(|| (revision, Box::new(self.clone())));
        let scan = &mut self.journaled.insert(kept).1;
        while scan.end < end
            && let Some(bytes) = segment.journaled_at(scan.length)
        {
            let length = scan.length;
            scan.extend(bytes);
            if scan.length == length {
                break;
            }
        }
        scan
    }

    /// Scans a whole segment as recovery leaves it. The journal overwrites a torn batch, whose
    /// header can look valid.
    fn after_replay<'a>(bytes: &'a [u8], journal: impl Fn(usize) -> Option<&'a [u8]>) -> Self {
        let mut scan = Self::default();
        loop {
            let length = scan.length;
            let stored = || Some(batches(bytes.get(length..)?).next()?.1);
            scan.extend(journal(length).or_else(stored).unwrap_or_default());
            if scan.length == length {
                return scan;
            }
        }
    }

    fn holds(&self, committed: Committed) -> bool {
        let epoch = self.epoch_of(committed.end - 1);
        self.end >= committed.end && epoch.zip(committed.epoch).is_none_or(|(a, b)| a == b)
    }

    fn extend(&mut self, bytes: &[u8]) {
        for (header, batch) in batches(bytes) {
            if header.base_offset < self.end || header.next_offset() <= header.base_offset {
                // A torn write has left part of a header.
                break;
            }
            let epoch = header.partition_leader_epoch;
            if self.epochs.last().is_none_or(|(_, last)| *last != epoch) {
                self.epochs.push((header.base_offset, epoch));
            }
            self.journaled = None;
            self.last = batch.first_chunk().map(|start| (self.length, *start));
            (self.length, self.end) = (self.length + batch.len(), header.next_offset());
        }
    }

    fn epoch_of(&self, offset: i64) -> Option<i32> {
        let found = self.epochs.iter().rev().find(|(first, _)| *first <= offset);
        found.map(|(_, epoch)| *epoch)
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;

    use super::*;

    fn segment(epochs: &[i32]) -> Vec<u8> {
        let batch = |(offset, epoch): (i64, &i32)| {
            let mut batch = BatchBuilder::new().base_offset(offset).leader_epoch(*epoch);
            batch.push(0, None, Some(b"record")).unwrap();
            batch.build().to_vec()
        };
        (0..).zip(epochs).flat_map(batch).collect()
    }

    #[test]
    fn scan_follows_appends_truncations_and_rewrites() {
        let mut scan = Scan::default();
        let mut after = |bytes: &[u8]| {
            scan.update(bytes);
            (scan.end, scan.epoch_of(scan.end - 1))
        };
        assert_eq!(after(&segment(&[1])), (1, Some(1)));
        assert_eq!(after(&segment(&[1, 1, 2])), (3, Some(2)));
        assert_eq!(after(&segment(&[1, 1, 3])), (3, Some(3)));
        let torn = segment(&[1, 1]);
        assert_eq!(after(&torn[..torn.len() - 1]), (1, Some(1)));
        let mut without_offset = segment(&[1, 1, 1]);
        let last = without_offset.len() / 3 * 2;
        without_offset[last..last + 8].fill(0);
        assert_eq!(after(&without_offset), (2, Some(1)));
        assert_eq!(after(&[]), (0, None));
    }

    #[test]
    fn journal_replaces_a_torn_batch() {
        let whole = segment(&[1, 2]);
        let (last, committed) = (
            whole.len() / 2,
            Committed {
                end: 2,
                epoch: Some(2),
            },
        );

        // The leader epoch ends at byte 16 of a batch.
        for kept in 0..16 {
            let mut torn = whole.clone();
            torn[last + kept..].fill(0);
            let journal = |position| (position == last).then(|| &whole[last..]);
            assert!(
                Scan::after_replay(&torn, journal).holds(committed),
                "{kept}"
            );
            assert!(
                !Scan::after_replay(&torn, |_| None).holds(committed),
                "{kept}"
            );
        }
    }

    #[test]
    fn scan_reads_a_torn_header_again_once_it_is_rewritten() {
        let mut batch = BatchBuilder::new().leader_epoch(4);
        for _ in 0..3 {
            batch.push(0, None, Some(b"record")).unwrap();
        }
        let whole = batch.build();
        for kept in 0..HEADER_LEN {
            let (mut scan, mut torn) = (Scan::default(), whole.to_vec());
            torn[kept..].fill(0);
            scan.update(&torn);
            scan.update(&whole);
            assert_eq!((scan.end, scan.epoch_of(2)), (3, Some(4)), "{kept}");
        }
    }
}
