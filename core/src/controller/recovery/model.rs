//! Checks the choice against a model of three replicas, of which any one may be restored.

use alloc::{collections::BTreeSet, vec, vec::Vec};

use proptest::prelude::*;

use super::{
    choice::{Candidate, Knowledge, choose},
    tests::log_from,
};

/// The epoch of each record, the log start offset, and the checkpoint of the high watermark.
type Disk = (Vec<i32>, usize, usize);

#[derive(Clone, Debug, Default)]
struct Cluster {
    disks: [Disk; 3],
    /// The epoch in which each replica outside the ISR left it.
    left: [Option<i32>; 3],
    is_eligible: [bool; 3],
    /// It left the ISR and the ELR before the leader's last heartbeat.
    is_stale: [bool; 3],
    /// Whether a log without records still knows the epoch of its last one.
    keeps_epoch: bool,
    leader: usize,
    epoch: i32,
    rejoin_epoch: Option<i32>,
    expansion_epoch: i32,
    committed: Vec<i32>,
    /// The records that were committed by two replicas or more.
    replicated: Vec<i32>,
}

impl Cluster {
    fn isr(&self) -> impl Iterator<Item = usize> {
        (0..3).filter(|id| self.left[*id].is_none())
    }

    fn step(&mut self, step: u8, id: usize, min_isr: usize) {
        let (is_leader, is_in_sync) = (id == self.leader, self.left[id].is_none());
        let records = self.disks[self.leader].0.clone();
        match step {
            0 | 1 => self.disks[self.leader].0.push(self.epoch),
            2 => self.disks[id].0 = records,
            3 => {
                if !is_in_sync {
                    self.expansion_epoch = self.epoch;
                }
                if !is_in_sync && self.isr().count() == 1 {
                    self.rejoin_epoch = Some(self.epoch);
                }
                (self.disks[id].0, self.left[id], self.is_stale[id]) = (records, None, false);
            }
            4 if !is_leader && is_in_sync => {
                (self.left[id], self.is_eligible[id]) = (Some(self.epoch), true);
            }
            5 | 6 if !is_leader && is_in_sync => {
                if step == 6 {
                    self.left[self.leader] = Some(self.epoch);
                    self.is_eligible[self.leader] = true;
                }
                (self.leader, self.epoch) = (id, self.epoch + 1);
            }
            7 if self.disks[id].0.starts_with(&self.committed) => {
                self.disks[id].1 = self.committed.len();
            }
            8 => {
                self.is_stale = [0, 1, 2].map(|id| self.left[id].is_some() && !self.is_eligible[id])
            }
            11 if self.disks[id].0.starts_with(&self.committed) => {
                self.disks[id].2 = self.committed.len();
            }
            9 | 10 => self.commit(records, min_isr),
            _ => {}
        }
        if self.isr().count() >= min_isr {
            self.is_eligible = [false; 3];
        }
    }

    fn commit(&mut self, mut records: Vec<i32>, min_isr: usize) {
        while !self.isr().all(|id| self.disks[id].0.starts_with(&records)) {
            records.pop();
        }
        if self.isr().count() > 1 {
            self.replicated.clone_from(&records);
        }
        if self.isr().count() >= min_isr {
            self.committed = records;
        }
    }

    /// Whether the logs can leave it open which records are committed.
    fn is_ambiguous(&self, disks: &[Disk; 3], memory: u8, min_isr: usize) -> bool {
        let ignores_stale = memory > 1 && min_isr > 1 && *disks == self.disks;
        let logs = || {
            (0..3)
                .filter(|id| !(ignores_stale && self.is_stale[*id] && disks[*id].1 == 0))
                .map(|id| &disks[id].0)
        };
        let diverge = logs().any(|a| logs().any(|b| a.iter().zip(b).any(|(a, b)| a != b)));
        let is_emptied = |it: &Disk| !self.keeps_epoch && it.1 > 0 && it.1 == it.0.len();
        let has_last_epoch = disks.iter().any(|it| it.0[it.1..].contains(&self.epoch));
        !has_last_epoch && (diverge || disks.iter().any(is_emptied))
    }

    /// A controller that has only Kafka's snapshot knows nothing, a former standby knows the
    /// departures, and the one that removed the members also knows which were complete.
    fn winner(&self, disks: &[Disk; 3], memory: u8, min_isr: usize) -> Option<usize> {
        let logs = disks.each_ref().map(|(records, start, checkpoint)| {
            let mut log = log_from(records, *start);
            log.high_watermark = *start.max(checkpoint) as i64;
            if self.keeps_epoch && log.epochs.is_empty() {
                log.epochs.extend(records.last().map(|it| (*it, log.end)));
            }
            log
        });
        let candidates = [0, 1, 2].map(|id| Candidate {
            id: id as i32,
            knowledge: Knowledge::Log(&logs[id]),
            was_complete: id == self.leader || memory > 1 && !self.is_stale[id],
            is_last_leader: id == self.leader,
            has_last_epoch: logs[id].last_epoch() == Some(self.epoch),
            has_rejoin_epoch: memory > 0
                && self
                    .rejoin_epoch
                    .is_some_and(|it| logs[id].last_epoch() >= Some(it)),
            last_isr_epoch: self.left[id].filter(|_| memory > 0).unwrap_or(self.epoch),
            in_isr_after: (memory > 0).then_some(self.expansion_epoch),
            is_electable: true,
        });
        choose(&candidates, min_isr, None).map(|id| id as usize)
    }
}

/// Two histories have the same metadata and leave the same logs, but commit different records.
/// Each possible leader would lose a record in one of them.
#[test]
fn diverging_tail_of_a_restored_isr_member_allows_no_election() {
    // Node 0 appends in epoch 0. Node 1 appends at that offset in epoch 1, and node 2 copies it.
    let diverge = [(0, 0), (5, 1), (0, 1), (2, 2)];
    let rejoin = [(6, 2), (3, 0), (8, 0), (6, 0)];
    let outcome = |commit: [(u8, usize); 3], restored: usize| {
        let mut cluster = Cluster::default();
        for (step, id) in diverge {
            cluster.step(step, id, 2);
        }
        let backup = cluster.disks[restored].clone();
        for (step, id) in commit.into_iter().chain(rejoin) {
            cluster.step(step, id, 2);
        }
        cluster.disks[restored] = backup;
        assert_eq!(cluster.winner(&cluster.disks, 2, 2), None);
        cluster
    };
    let first = outcome([(6, 0), (2, 2), (9, 0)], 2);
    let second = outcome([(2, 0), (9, 0), (6, 0)], 0);
    assert_eq!((first.disks, first.left), (second.disks, second.left));
    assert_eq!((first.committed, second.committed), (vec![0], vec![1]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn winner_has_every_committed_record_whichever_disk_is_restored(
        steps in prop::collection::vec((0..12_u8, 0..3_usize), 0..40),
        min_isr in 1..=2_usize,
        memory in 0..3_u8,
        keeps_epoch: bool,
    ) {
        let mut cluster = Cluster { keeps_epoch, ..Cluster::default() };
        let mut backups = BTreeSet::new();
        for (step, id) in steps {
            backups.extend(cluster.disks.iter().cloned().enumerate());
            cluster.step(step, id, min_isr);
        }
        let mut outcomes = vec![(cluster.disks.clone(), &cluster.committed)];
        for (id, backup) in backups {
            let mut disks = cluster.disks.clone();
            disks[id] = backup;
            outcomes.push((disks, &cluster.replicated));
        }
        for (disks, kept) in outcomes {
            let winner = cluster.winner(&disks, memory, min_isr);
            let is_right = match winner {
                Some(id) => disks[id].0.starts_with(kept),
                None => cluster.is_ambiguous(&disks, memory, min_isr),
            };
            prop_assert!(is_right, "{winner:?} of {disks:?} in {cluster:?}");
        }
    }
}
