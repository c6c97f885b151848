//! Computes a partition's leader, ISR and ELR after a change.
//!
//! The leader is elected from the ISR. With eligible leader replicas (ELR, KIP-966) the ISR may
//! become empty. Records are committed only while the ISR has `min.insync.replicas` members, so a
//! replica that left as it shrank below that size has all of them, and may be elected too. If the
//! ELR is also empty, the replicas' logs are compared ([`recovery`](super::recovery)). Any other
//! election is unclean, and needs `unclean.leader.election.enable` or an operator's request.
//!
//! Without ELR, the last member stays in the ISR. If it may have lost records, the leaderless
//! partition is marked as recovering, and its logs are compared too. Apache Kafka's controllers
//! elect the last leader in both cases.

use alloc::vec::Vec;

use ottla_wire::{Uuid, metadata::PartitionChangeRecord};

use crate::{
    marks,
    metadata::{PartitionImage, unclean_election_field},
};

/// The `leader` value of a leaderless partition.
const NO_LEADER: i32 = -1;
/// `LeaderRecoveryState`: the leader was elected uncleanly and has not finished recovery.
const RECOVERING: i8 = 1;
const RECOVERED: i8 = 0;

/// The type of election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Election {
    /// Keep the current leader if possible, otherwise elect the first eligible replica.
    Online,
    /// Elect the first replica if it is eligible.
    Preferred,
    /// Like `Online`, but fall back to a replica that may lack committed records.
    Unclean,
    /// Like `Unclean`, but fall back even to a lost replica. Used only on an operator's request.
    Forced,
}

/// The intended state of a partition, from which its leader is derived.
#[derive(Clone, Debug)]
pub(crate) struct Target<'a> {
    pub(crate) partition: &'a PartitionImage,
    /// The replicas, preferred leader first.
    pub(crate) replicas: Vec<i32>,
    /// The replicas that a reassignment adds.
    pub(crate) adding: Vec<i32>,
    /// The replicas that a reassignment removes when it completes.
    pub(crate) removing: Vec<i32>,
    /// The proposed ISR.
    pub(crate) isr: Vec<i32>,
    /// A broker that may have lost committed records, and must not be in the ELR.
    pub(crate) unclean_broker: Option<i32>,
    /// A broker whose replica has a new directory assignment.
    pub(crate) moved: Option<(i32, Uuid)>,
    /// Whether the leader is recovering from an unclean election.
    pub(crate) recovering: bool,
    pub(crate) election: Election,
}

/// The result of comparing the replicas' logs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Comparison {
    /// The electable replica that has all committed records.
    pub(crate) complete: Option<i32>,
    /// The available replica with the most records.
    pub(crate) longest: Option<i32>,
    /// A running broker has yet to report.
    pub(crate) is_pending: bool,
}

/// The reason why a replica is elected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grounds {
    /// It is in the ISR or the ELR.
    Complete,
    /// Its log won the comparison.
    Recovered,
    /// The user accepts a loss.
    Unclean,
}

impl<'a> Target<'a> {
    /// A target equal to the partition's current state.
    pub(crate) fn of(partition: &'a PartitionImage) -> Self {
        Self {
            partition,
            replicas: partition.replicas.to_vec(),
            adding: partition.adding_replicas.to_vec(),
            removing: partition.removing_replicas.to_vec(),
            isr: partition.isr.to_vec(),
            unclean_broker: None,
            moved: None,
            recovering: partition.recovering,
            election: Election::Online,
        }
    }

    /// Removes a broker from the ISR.
    pub(crate) fn without(mut self, broker: i32) -> Self {
        self.isr.retain(|member| *member != broker);
        self
    }

    /// The directory of a broker's replica, or `None` for a new replica.
    fn directory(&self, id: i32) -> Option<Uuid> {
        let moved = self.moved.filter(|(broker, _)| *broker == id);
        moved.map_or_else(|| self.partition.directory(id), |(_, to)| Some(to))
    }

    pub(crate) fn is_lost(&self, id: i32) -> bool {
        self.directory(id) == Some(Uuid::LOST_DIR)
    }

    /// Like [`Target::comparing_change`], if no broker has reported its log.
    #[cfg(test)]
    pub(crate) fn change(
        self,
        min_isr: Option<usize>,
        may_lead: impl Fn(i32) -> bool,
        directory: impl Fn(i32) -> Uuid,
    ) -> Option<PartitionChangeRecord> {
        self.comparing_change(min_isr, may_lead, directory, |_| Comparison::default())
    }

    /// The record that applies this target, or `None` if nothing changes. `min_isr` is the
    /// effective `min.insync.replicas` if ELR is enabled. `may_lead` returns whether a broker is
    /// active, and `directory` where it puts a new replica.
    pub(crate) fn comparing_change(
        mut self,
        min_isr: Option<usize>,
        may_lead: impl Fn(i32) -> bool,
        directory: impl Fn(i32) -> Uuid,
        compare: impl FnOnce(&Self) -> Comparison,
    ) -> Option<PartitionChangeRecord> {
        let current = self.partition;
        if current.has_unverified_isr() {
            self.isr.clear();
        }
        self.complete_reassignment();
        // An empty ISR means that ELR was enabled. The ELR stays valid until a leader is elected,
        // even if the feature has been disabled since.
        let elr_min_isr = min_isr.or_else(|| current.isr.is_empty().then_some(1));
        let mut eligible = self.eligible(elr_min_isr);
        // Without ELR, the last ISR is kept: only its members may have all committed records.
        let keeps_isr = min_isr.is_none() || current.has_unverified_isr();
        let is_unclean = |id: &i32| self.unclean_broker == Some(*id);
        let is_unverified = current.has_unverified_isr() || current.isr.iter().all(is_unclean);
        let needs_recovery =
            self.isr.is_empty() && eligible.is_empty() && (is_unverified || !keeps_isr);
        let elected = self.elect(needs_recovery, &eligible, may_lead, compare);
        let (leader, grounds) = elected.unwrap_or((NO_LEADER, Grounds::Complete));
        let mut change = PartitionChangeRecord::default();
        if leader != current.leader {
            change.leader = leader;
            if grounds != Grounds::Complete || eligible.contains(&leader) {
                self.isr = Vec::from([leader]);
                eligible.retain(|replica| *replica != leader && grounds == Grounds::Complete);
                self.recovering = grounds == Grounds::Unclean;
            }
            if grounds == Grounds::Unclean {
                let field = unclean_election_field(current.leader_epoch + 1);
                change.unknown_tagged_fields.push(field);
            }
        } else if current.replicas.iter().any(|r| !self.replicas.contains(r)) {
            // Bump the leader epoch, so that a removed replica notices its removal.
            change.leader = current.leader;
        }
        if self.isr.len() >= min_isr.unwrap_or(1) {
            // Records can now be committed without the ELR members.
            eligible.clear();
        }
        if keeps_isr && self.isr.is_empty() {
            self.isr = current.isr.to_vec();
        }
        if leader == NO_LEADER && !self.isr.is_empty() {
            self.recovering = needs_recovery;
        }
        let last_known = self.last_known(elr_min_isr.is_some(), &change);
        change.eligible_leader_replicas = changed(eligible, &current.eligible_leader_replicas);
        change.last_known_elr = changed(last_known, &current.last_known_elr);
        self.add_differences(change, directory)
    }

    fn add_differences(
        self,
        mut change: PartitionChangeRecord,
        directory: impl Fn(i32) -> Uuid,
    ) -> Option<PartitionChangeRecord> {
        let current = self.partition;
        let directories = self.replicas.iter();
        let directories =
            directories.map(|&id| self.directory(id).unwrap_or_else(|| directory(id)));
        let directories: Vec<Uuid> = directories.collect();
        change.isr = changed(self.isr, &current.isr);
        change.directories = changed(directories, &current.directories);
        change.replicas = changed(self.replicas, &current.replicas);
        change.adding_replicas = changed(self.adding, &current.adding_replicas);
        change.removing_replicas = changed(self.removing, &current.removing_replicas);
        if self.recovering != current.recovering {
            change.leader_recovery_state = if self.recovering {
                RECOVERING
            } else {
                RECOVERED
            };
        }
        (change != PartitionChangeRecord::default()).then_some(change)
    }

    /// Completes a reassignment once all adding replicas are in the ISR and the resulting ISR is
    /// not empty. If the replication factor shrinks, all target replicas must be in the ISR,
    /// because a removed replica may have records that they lack (KAFKA-19975).
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let retained = |id: &i32| !self.removing.contains(id);
        let isr: Vec<i32> = self.isr.iter().copied().filter(retained).collect();
        let replicas: Vec<i32> = self.replicas.iter().copied().filter(retained).collect();
        let is_smaller = self.adding.len() < self.removing.len();
        let waits_for = if is_smaller { &replicas } else { &self.adding };
        if isr.is_empty() || waits_for.iter().any(|id| !isr.contains(id)) {
            return;
        }
        self.replicas = replicas;
        self.isr = isr;
        self.adding.clear();
        self.removing.clear();
    }

    /// The new ELR: the replicas outside the ISR that have all committed records.
    fn eligible(&self, min_isr: Option<usize>) -> Vec<i32> {
        if min_isr.is_none_or(|min| self.isr.len() >= min) || self.partition.has_unverified_isr() {
            return Vec::new();
        }
        let current = self.partition;
        let was_complete =
            |id: &&i32| current.is_in_sync(**id) || current.eligible_leader_replicas.contains(id);
        let replicas = self.replicas.iter().filter(was_complete).copied();
        replicas
            .filter(|id| !self.isr.contains(id) && self.unclean_broker != Some(*id))
            .collect()
    }

    fn elect(
        &self,
        needs_recovery: bool,
        eligible: &[i32],
        is_up: impl Fn(i32) -> bool,
        compare: impl FnOnce(&Self) -> Comparison,
    ) -> Option<(i32, Grounds)> {
        let current = self.partition;
        let may_lead = |id: i32| is_up(id) && !self.is_lost(id);
        let preferred = self
            .replicas
            .first()
            .filter(|_| self.election == Election::Preferred);
        let candidates = preferred
            .into_iter()
            .chain([&current.leader])
            .chain(&self.replicas);
        // If no ISR member is available, an ELR member also has all committed records.
        let clean = [&self.isr[..], eligible].into_iter().find_map(|clean| {
            let mut candidates = candidates.clone().copied();
            candidates.find(|id| clean.contains(id) && may_lead(*id))
        });
        if let Some(leader) = clean {
            return Some((leader, Grounds::Complete));
        }
        if !needs_recovery && matches!(self.election, Election::Online | Election::Preferred) {
            return None;
        }
        let logs = compare(self);
        // A reassignment that is cancelled may leave only replicas that were never complete.
        let keeps_replicas = current.replicas.iter().all(|id| self.replicas.contains(id));
        if let Some(leader) = logs.complete.filter(|_| needs_recovery && keeps_replicas) {
            marks::LOGS_COMPARED.reach();
            return Some((leader, Grounds::Recovered));
        }
        let first = |may_lead: &dyn Fn(i32) -> bool| {
            let mut replicas = self.replicas.iter().copied();
            replicas.find(|id| may_lead(*id))
        };
        let fallback = match self.election {
            Election::Online | Election::Preferred => None,
            Election::Unclean if needs_recovery && logs.is_pending => None,
            Election::Unclean => logs.longest.or_else(|| first(&may_lead)),
            Election::Forced => logs
                .longest
                .or_else(|| first(&may_lead))
                .or_else(|| first(&is_up)),
        };
        fallback.map(|leader| (leader, Grounds::Unclean))
    }

    /// The new `last_known_elr`: the last leader, while the partition is leaderless.
    fn last_known(&self, elr_enabled: bool, change: &PartitionChangeRecord) -> Vec<i32> {
        let current = self.partition;
        match (change.leader, current.leader(), &*current.isr) {
            (leader, ..) if !elr_enabled || leader >= 0 => Vec::new(),
            _ if !current.last_known_elr.is_empty() => current.last_known_elr.to_vec(),
            (NO_LEADER, Some(leader), _) => Vec::from([leader]),
            // Before ELR was enabled, the last leader stayed in the ISR instead.
            (_, None, &[leader]) if self.isr.is_empty() => Vec::from([leader]),
            _ => Vec::new(),
        }
    }
}

/// The change that restores part of the ELR after a new `min.insync.replicas` has cleared it.
///
/// A partition with a leader keeps none, because the new value may allow commits without those
/// replicas. A leaderless partition has committed nothing since, so only its ELR members have all
/// records. Only one of them is kept: it may go on to commit records alone, and Apache Kafka's
/// controllers would still trust the others.
pub(crate) fn retained_elr(partition: &PartitionImage) -> Option<PartitionChangeRecord> {
    let eligible = &partition.eligible_leader_replicas;
    let last = &partition.last_known_elr;
    if partition.leader().is_some() || eligible.is_empty() && last.is_empty() {
        return None;
    }
    let mut candidates = last.iter().chain(eligible).copied();
    let replica = candidates.find(|id| eligible.contains(id));
    // The last known leader may be elected only if there is no other candidate, so drop it when an
    // ELR member is dropped.
    let last = match eligible.len() {
        0 | 1 => last.to_vec(),
        _ => Vec::new(),
    };
    Some(PartitionChangeRecord {
        eligible_leader_replicas: Some(replica.into_iter().collect()),
        last_known_elr: Some(last),
        ..Default::default()
    })
}

fn changed<T: PartialEq>(after: Vec<T>, before: &[T]) -> Option<Vec<T>> {
    (after != before).then_some(after)
}

#[cfg(test)]
mod tests {
    use alloc::{boxed::Box, vec};

    use proptest::prelude::*;

    use super::*;

    fn directory(_: i32) -> Uuid {
        Uuid::UNASSIGNED_DIR
    }

    #[test]
    fn next_isr_member_replaces_a_fenced_leader() {
        let partition = PartitionImage::held_by(&[1, 2, 3]);
        let change = Target::of(&partition)
            .without(1)
            .change(None, |id| id != 1, directory);
        let change = change.unwrap();
        assert_eq!((change.leader, change.isr), (2, Some(vec![2, 3])));
    }

    #[test]
    fn without_elr_the_last_isr_member_stays_and_the_partition_is_leaderless() {
        let mut partition = PartitionImage::held_by(&[1, 2]);
        partition.isr = Box::new([1]);
        let change = Target::of(&partition)
            .without(1)
            .change(None, |id| id != 1, directory);
        let change = change.unwrap();
        assert_eq!((change.leader, change.isr), (NO_LEADER, None));
    }

    #[test]
    fn last_leader_from_before_elr_is_remembered_when_it_leaves_the_isr() {
        let mut partition = PartitionImage::held_by(&[1, 2, 3]);
        (partition.leader, partition.isr) = (NO_LEADER, Box::new([2]));
        let mut target = Target::of(&partition).without(2);
        target.unclean_broker = Some(2);
        let change = target.change(Some(1), |_| false, directory).unwrap();
        assert_eq!(change.isr, Some(vec![]));
        assert_eq!(change.last_known_elr, Some(vec![2]));
    }

    #[test]
    fn elr_is_cleared_once_the_new_leader_can_commit_alone() {
        let mut partition = PartitionImage::held_by(&[1, 2, 3]);
        (partition.leader, partition.isr) = (NO_LEADER, Box::new([]));
        partition.eligible_leader_replicas = Box::new([2, 3]);
        for (min_isr, eligible) in [(None, vec![]), (Some(1), vec![]), (Some(2), vec![3])] {
            let change = Target::of(&partition).change(min_isr, |_| true, directory);
            let change = change.unwrap();
            assert_eq!((change.leader, change.isr), (2, Some(vec![2])));
            assert_eq!(change.eligible_leader_replicas, Some(eligible));
        }
    }

    #[test]
    fn elr_member_is_elected_while_the_only_isr_member_is_down() {
        let mut partition = PartitionImage::held_by(&[1, 2, 3]);
        (partition.leader, partition.isr) = (NO_LEADER, Box::new([1]));
        partition.eligible_leader_replicas = Box::new([2]);
        let change = Target::of(&partition).change(Some(2), |id| id != 1, directory);
        let change = change.unwrap();
        assert_eq!((change.leader, change.isr), (2, Some(vec![2])));
        assert_eq!(change.leader_recovery_state, -1, "the election is clean");
    }

    #[test]
    fn unclean_election_marks_the_leader_as_recovering() {
        let mut partition = PartitionImage::held_by(&[1, 2]);
        partition.isr = Box::new([1]);
        let mut target = Target::of(&partition).without(1);
        target.election = Election::Unclean;
        let change = target.change(None, |id| id != 1, directory).unwrap();
        assert_eq!((change.leader, change.isr), (2, Some(vec![2])));
        assert_eq!(change.leader_recovery_state, RECOVERING);
    }

    #[test]
    fn reassignment_completes_when_the_adding_replicas_are_in_the_isr() {
        let mut partition = PartitionImage::held_by(&[1, 2, 3]);
        partition.isr = Box::new([1, 2]);
        partition.adding_replicas = Box::new([3]);
        partition.removing_replicas = Box::new([1]);
        let mut target = Target::of(&partition);
        assert_eq!(target.clone().change(None, |_| true, directory), None);
        target.isr = vec![1, 2, 3];
        let change = target.change(None, |_| true, directory).unwrap();
        assert_eq!(change.replicas, Some(vec![2, 3]));
        assert_eq!((change.leader, change.isr), (2, Some(vec![2, 3])));
        assert_eq!(change.adding_replicas, Some(vec![]));
        assert_eq!(change.removing_replicas, Some(vec![]));
    }

    #[test]
    fn shrinking_reassignment_waits_for_all_target_replicas() {
        let mut partition = PartitionImage::held_by(&[1, 2, 3]);
        partition.isr = Box::new([1, 3]);
        let mut target = Target::of(&partition);
        target.removing = vec![3];
        let waits = target.clone().change(None, |_| true, directory).unwrap();
        assert_eq!((waits.replicas, waits.isr), (None, None));
        target.isr = vec![1, 2, 3];
        let done = target.change(None, |_| true, directory).unwrap();
        assert_eq!(done.replicas, Some(vec![1, 2]));
        assert_eq!(done.isr, Some(vec![1, 2]));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Down(i32),
        /// The broker returns. The flag is whether it may have lost committed records.
        Up(i32, bool),
        /// The leader removes a replica from the ISR. `Join` adds one that has caught up.
        Shrink(i32),
        Join(i32),
        Commit,
        /// An operator sets `min.insync.replicas`.
        SetMinIsr(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let id = || 1..=4;
        prop_oneof![
            3 => id().prop_map(Step::Down),
            3 => (id(), prop::bool::weighted(0.2)).prop_map(|(id, lost)| Step::Up(id, lost)),
            1 => id().prop_map(Step::Shrink),
            3 => id().prop_map(Step::Join),
            3 => Just(Step::Commit),
            1 => (1..=3_usize).prop_map(Step::SetMinIsr),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        /// Each replica is modelled by the number of committed records that it has.
        #[test]
        fn leader_always_has_all_committed_records(
            steps in proptest::collection::vec(step(), 1..60),
            mut min_isr in 1..=3_usize,
        ) {
            let mut partition = PartitionImage::held_by(&[1, 2, 3, 4]);
            let (mut records, mut up) = ([0; 5], [true; 5]);
            let mut committed = 0;
            for step in steps {
                if let Step::SetMinIsr(number) = step {
                    let retained = retained_elr(&partition);
                    partition.eligible_leader_replicas = Box::new([]);
                    partition.last_known_elr = Box::new([]);
                    retained.iter().for_each(|change| partition.merge(change));
                    min_isr = number;
                    continue;
                }
                let mut target = Target::of(&partition);
                let leader = partition.leader();
                match step {
                    Step::Down(id) => {
                        up[id as usize] = false;
                        target = target.without(id);
                    }
                    Step::Up(id, lost) if !up[id as usize] => {
                        up[id as usize] = true;
                        if lost {
                            records[id as usize] = -1;
                            target = target.without(id);
                            target.unclean_broker = Some(id);
                            let may_lead = |replica| replica != id && up[replica as usize];
                            if let Some(change) = target.change(Some(min_isr), may_lead, directory) {
                                partition.merge(&change);
                            }
                            target = Target::of(&partition);
                        }
                    }
                    Step::Shrink(id) if leader.is_some_and(|leader| leader != id) => {
                        target = target.without(id);
                    }
                    Step::Join(id) if leader.is_some() && up[id as usize] && !partition.is_in_sync(id) => {
                        records[id as usize] = committed;
                        target.isr.push(id);
                    }
                    Step::Commit if leader.is_some() && partition.isr.len() >= min_isr => {
                        committed += 1;
                        partition.isr.iter().for_each(|id| records[*id as usize] = committed);
                    }
                    _ => continue,
                }
                let change = target.change(Some(min_isr), |id| up[id as usize], directory);
                if let Some(change) = change {
                    partition.merge(&change);
                }
                if let Some(leader) = partition.leader() {
                    prop_assert!(up[leader as usize] && partition.is_in_sync(leader));
                    prop_assert_eq!(records[leader as usize], committed);
                }
                prop_assert!(partition.isr.iter().all(|id| records[*id as usize] == committed));
                let candidates = partition.isr.iter().chain(&partition.eligible_leader_replicas);
                let waits = candidates.copied().any(|id| up[id as usize]);
                prop_assert!(partition.leader().is_some() || !waits, "a replica could be elected: {partition:?}");
            }
        }
    }
}
