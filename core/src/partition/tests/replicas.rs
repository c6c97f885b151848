//! Three replicas, a model controller, and a network that delays and duplicates responses.
//!
//! Invariants:
//! * every later leader has all records acknowledged with acks=all, despite power losses, full
//!   disks, failed syncs and replaced disks;
//! * deleted records stay deleted;
//! * once faults stop, all logs converge and all replicas rejoin the ISR.

use alloc::{boxed::Box, collections::BTreeMap, vec};

use ottla_wire::{Uuid, records::BatchBuilder};
use proptest::prelude::*;

use super::{
    super::*,
    world::{AssignedRole, World},
};
use crate::{
    controller::leadership::Target, log::FileName, metadata::PartitionImage, time::Duration,
};

mod compacted;
mod deleted_prefix;
mod in_sync;
mod losses;
mod responses;

const COUNT: usize = 3;

#[derive(Clone, Debug)]
enum Action {
    /// A node receives a record, and appends it if it considers itself the leader.
    Append(usize, Acks),
    /// The driver executes the next change. `EndSync` completes a sync.
    Change(usize),
    EndSync(usize),
    DiskFull(usize),
    SyncFails(usize),
    /// The node crashes, and the controller fences it until `Return`.
    PowerLoss(usize, usize),
    Return(usize),
    Checkpoint(usize),
    /// A follower's fetch reaches its leader.
    Serve(usize),
    /// An in-flight fetch response arrives. With `true` it will arrive again.
    Deliver(usize, bool),
    /// A leader's ISR change reaches the controller. With `true` the response is lost.
    Propose(usize, bool),
    /// The controller elects this node if it is eligible.
    Elect(usize),
    /// A node receives the current partition metadata.
    SendMetadata(usize),
    /// A node's disk is replaced with an empty one.
    Replace(usize),
    DeleteRecords,
    /// The clock advances by this many seconds.
    Pass(u64),
}

fn action() -> impl Strategy<Value = Action> {
    let node = || 0..COUNT;
    prop_oneof![
        8 => (node(), any::<bool>()).prop_map(|(node, all)| {
            Action::Append(node, if all { Acks::All } else { Acks::None })
        }),
        20 => node().prop_map(Action::Change),
        12 => node().prop_map(Action::EndSync),
        12 => node().prop_map(Action::Serve),
        12 => (0..4_usize, prop::bool::weighted(0.1)).prop_map(|(at, again)| Action::Deliver(at, again)),
        6 => (node(), prop::bool::weighted(0.2)).prop_map(|(at, lost)| Action::Propose(at, lost)),
        5 => node().prop_map(Action::SendMetadata),
        2 => node().prop_map(Action::Elect),
        1 => node().prop_map(Action::DiskFull),
        1 => node().prop_map(Action::SyncFails),
        2 => (node(), 0..200_usize).prop_map(|(node, torn)| Action::PowerLoss(node, torn)),
        4 => node().prop_map(Action::Return),
        1 => node().prop_map(Action::Checkpoint),
        1 => node().prop_map(Action::Replace),
        1 => Just(Action::DeleteRecords),
        2 => (1..40_u64).prop_map(Action::Pass),
    ]
}

struct Replicas {
    nodes: Vec<World>,
    /// The controller's view of the partition, and of which brokers are live.
    image: PartitionImage,
    up: [bool; COUNT],
    min_isr: usize,
    /// The last leader epoch in which a node became leader.
    last_led_epoch: i32,
    responses: Vec<(usize, ReplicaFetch, LeaderLog)>,
    acknowledged: BTreeMap<i64, i64>,
    deleted: i64,
}

impl Replicas {
    fn new(min_isr: usize) -> Self {
        let nodes = (0..COUNT).map(|me| Self::node(me, min_isr, me as u64 * 1_000_000 + 1));
        let ids: Vec<i32> = (0..COUNT as i32).collect();
        let mut replicas = Self {
            nodes: nodes.collect(),
            image: PartitionImage::held_by(&ids),
            up: [true; COUNT],
            min_isr,
            last_led_epoch: -1,
            responses: Vec::new(),
            acknowledged: BTreeMap::new(),
            deleted: 0,
        };
        (0..COUNT).for_each(|node| replicas.send_metadata(node));
        replicas
    }

    /// An empty replica. Its record values start at `next`, so that all records are distinct.
    fn node(me: usize, min_isr: usize, next: u64) -> World {
        let mut node = World::empty(me as i32, FlushPolicy::Synced);
        node.role = AssignedRole::Nothing;
        node.next = next;
        node.config.min_insync_replicas = min_isr;
        node.step(Input::Configure(Box::new(node.config.clone())));
        node
    }

    fn has_current_epoch(&self, node: usize) -> bool {
        self.nodes[node].partition.replication().epoch() == self.image.leader_epoch
            && self.nodes[node].role != AssignedRole::Nothing
    }

    /// The leader, if it has received its current epoch.
    fn leader(&self) -> Option<usize> {
        let leader = usize::try_from(self.image.leader).ok();
        leader.filter(|leader| self.has_current_epoch(*leader))
    }

    fn send_metadata(&mut self, at: usize) {
        if !self.up[at] {
            return;
        }
        let (epoch, leader) = (self.image.leader_epoch, self.image.leader);
        let members = self.image.replicas.iter();
        let members = members.map(|id| (*id, self.image.is_in_sync(*id)));
        let first = !self.has_current_epoch(at);
        let node = &mut self.nodes[at];
        if leader == at as i32 {
            if first && self.last_led_epoch == epoch {
                // The node already led in this epoch, and may have lost records that followers
                // have.
                return self.change(Target::of(&self.image.clone()), |id| id == leader);
            }
            self.last_led_epoch = epoch;
            node.role = AssignedRole::Lead;
            node.config.eligible_leader_replicas = self.image.eligible_leader_replicas.to_vec();
            node.step(Input::Configure(Box::new(node.config.clone())));
            node.step(Input::Lead {
                epoch,
                version: self.image.partition_epoch,
                members: members.collect(),
            });
        } else if first && leader < 0 {
            node.role = AssignedRole::Nothing;
            node.step(Input::Detach { epoch });
        } else if first {
            node.role = AssignedRole::Follow { epoch, leader };
            node.step(Input::Follow { epoch, leader });
        }
    }

    /// Applies `target` as the controller would. Any live node may be elected unless `may_not`
    /// excludes it.
    fn change(&mut self, target: Target<'_>, may_not: impl Fn(i32) -> bool) {
        let up = self.up;
        let may_lead = |id: i32| up[id as usize] && !may_not(id);
        let change = target.change(Some(self.min_isr), may_lead, |_| Uuid::UNASSIGNED_DIR);
        if let Some(change) = change {
            self.image.merge(&change);
        }
        if self.image.leader < 0 {
            // Retry without the exclusion, in case an eligible replica is live.
            let image = self.image.clone();
            let change = Target::of(&image).change(
                Some(self.min_isr),
                |id| up[id as usize],
                |_| Uuid::UNASSIGNED_DIR,
            );
            change.iter().for_each(|change| self.image.merge(change));
        }
    }

    fn propose(&mut self, at: usize, lost: bool) {
        let Some(change) = self.nodes[at].proposal.clone() else {
            return;
        };
        let image = self.image.clone();
        let is_current =
            (change.epoch, change.version) == (image.leader_epoch, image.partition_epoch);
        let all_up = change.isr.iter().all(|(id, _)| self.up[*id as usize]);
        let answer = if !is_current || image.leader != at as i32 {
            IsrAnswer::Outdated
        } else if !all_up {
            IsrAnswer::Refused
        } else {
            let mut target = Target::of(&image);
            target.isr = change.isr.iter().map(|(id, _)| *id).collect();
            self.change(target, |_| false);
            IsrAnswer::Done {
                version: self.image.partition_epoch,
            }
        };
        if !lost {
            self.nodes[at].proposal = None;
            self.nodes[at].step(Input::IsrAnswered { to: change, answer });
        }
    }

    fn serve(&mut self, from: usize) {
        let Some(fetch) = self.nodes[from].fetch else {
            return;
        };
        let leader = &mut self.nodes[fetch.leader as usize];
        let query = FetchQuery {
            offset: fetch.offset,
            max_bytes: 1000,
            at_least_one: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: Some(fetch.epoch),
            last_fetched_epoch: fetch.last_epoch,
            anywhere: false,
        };
        let replica = FetchingReplica {
            id: from as i32,
            log_start: fetch.log_start,
        };
        let found = match leader.partition.fetch_for_replica(&query, replica) {
            Ok(Fetched {
                diverging: Some(end),
                ..
            }) => Found::Parted(end),
            Ok(_) => {
                leader.step(Input::ReplicaFetched {
                    replica: from as i32,
                    durable_end: fetch.offset,
                    last_epoch: fetch.last_epoch,
                    log_start: fetch.log_start,
                    broker_epoch: -1,
                    sent_after: Instant::default(),
                });
                let upto = leader.partition.end_for(Isolation::LogEnd);
                Found::Records(leader.disk.batches(fetch.offset, upto, 2))
            }
            Err(QueryError::OffsetOutOfRange { log_end, .. }) => Found::OutOfRange { log_end },
            // The follower will retry.
            Err(_) => return,
        };
        let offsets = leader.partition.offsets();
        let answer = LeaderLog {
            log_start: offsets.log_start,
            high_watermark: offsets.high_watermark,
            found,
        };
        self.responses.push((from, fetch, answer));
    }

    fn deliver(&mut self, at: usize, again: bool) {
        if at < self.responses.len() {
            let (to, fetch, leader) = match again {
                true => self.responses[at].clone(),
                false => self.responses.remove(at),
            };
            let node = &mut self.nodes[to];
            node.fetch = node.fetch.filter(|pending| *pending != fetch);
            node.step(Input::LeaderAnswered { to: fetch, leader });
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Append(at, acks) => self.nodes[at].append(acks),
            Action::Change(at) => self.nodes[at].change(None),
            Action::EndSync(at) => self.nodes[at].end_sync(true),
            Action::DiskFull(at) => self.nodes[at].change(Some(true)),
            Action::SyncFails(at) => self.nodes[at].end_sync(false),
            Action::PowerLoss(at, torn) => {
                self.nodes[at].crash(torn);
                self.nodes[at].role = AssignedRole::Nothing;
                self.up[at] = false;
                let image = self.image.clone();
                self.change(Target::of(&image).without(at as i32), |_| false);
            }
            Action::Return(at) if !self.up[at] => {
                self.up[at] = true;
                let image = self.image.clone();
                self.change(Target::of(&image), |_| false);
            }
            Action::Return(_) => {}
            Action::Propose(at, lost) => self.propose(at, lost),
            Action::Checkpoint(at) => {
                let node = &mut self.nodes[at];
                node.checkpointed = node.partition.recovery_point();
            }
            Action::Serve(at) => self.serve(at),
            Action::Deliver(at, again) => self.deliver(at, again),
            Action::Elect(at) => {
                let image = self.image.clone();
                if image.is_in_sync(at as i32) && self.up[at] {
                    self.change(Target::of(&image), |id| id != at as i32);
                }
            }
            Action::SendMetadata(at) => self.send_metadata(at),
            Action::Replace(at) => {
                // Losing more disks at once than `min.insync.replicas` tolerates may lose all
                // copies.
                if self.up.contains(&false) || self.image.isr.len() < COUNT || self.min_isr < 2 {
                    return;
                }
                let image = self.image.clone();
                let mut target = Target::of(&image).without(at as i32);
                target.unclean_broker = Some(at as i32);
                self.change(target, |id| id == at as i32);
                self.nodes[at] = Self::node(at, self.min_isr, self.nodes[at].next);
            }
            Action::DeleteRecords => {
                if let Some(leader) = self.leader() {
                    let from = self.nodes[leader].ticket();
                    self.nodes[leader].step(Input::DeleteRecords { from, before: -1 });
                }
            }
            Action::Pass(seconds) => {
                for node in &mut self.nodes {
                    node.now.monotonic = node.now.monotonic.after(Duration::from_secs(seconds));
                    node.step(Input::Timer);
                }
            }
        }
    }

    fn check(&mut self) {
        for node in &mut self.nodes {
            node.check();
            self.acknowledged.append(&mut node.acknowledged);
            self.deleted = self.deleted.max(node.deleted);
        }
        if let Some(leader) = self.leader() {
            let leader = &self.nodes[leader];
            let records = leader.disk.cached_records();
            let start = leader.partition.log().log_start();
            assert!(start >= self.deleted, "deleted records reappeared");
            for (offset, value) in self.acknowledged.range(start..) {
                assert_eq!(records.get(offset), Some(value), "acknowledged at {offset}");
            }
        }
    }

    /// Whether every replica is in the ISR and has committed the leader's whole log.
    fn has_converged(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let end = self.nodes[leader].partition.offsets().log_end;
        let has_all = |node: &World| {
            let offsets = node.partition.offsets();
            (offsets.high_watermark, offsets.log_end) == (end, end)
        };
        self.nodes.iter().all(has_all) && self.image.isr.len() == COUNT
    }

    /// Runs without faults until the replicas converge.
    fn run_until_converged(&mut self) {
        for _ in 0..200 {
            for at in 0..COUNT {
                self.act(Action::Return(at));
                self.send_metadata(at);
                self.nodes[at].run_until_idle();
                self.check();
                self.serve(at);
                self.propose(at, false);
            }
            while !self.responses.is_empty() {
                self.deliver(0, false);
            }
            if self.has_converged() {
                return;
            }
            self.act(Action::Pass(1));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn replicas_keep_acknowledged_records_and_converge(
        actions in proptest::collection::vec(action(), 1..400),
        min_isr in 1..=3_usize,
    ) {
        let mut replicas = Replicas::new(min_isr);
        for action in actions {
            replicas.act(action);
            replicas.check();
        }
        replicas.run_until_converged();
        prop_assert!(replicas.has_converged());
        let leader = &replicas.nodes[replicas.image.leader as usize];
        let end = leader.partition.log().log_end();
        // An unacknowledged `DeleteRecords` may have reached only some replicas.
        let starts = replicas.nodes.iter().map(|node| node.partition.log().log_start());
        let start = starts.max().unwrap_or_default();
        let all = |node: &World| {
            let mut records = node.disk.cached_records();
            records.split_off(&start)
        };
        for node in &replicas.nodes {
            prop_assert_eq!(all(node), all(leader));
            let epochs = |node: &World| -> Vec<_> {
                (start..end).map(|offset| node.partition.epoch_for(offset)).collect()
            };
            prop_assert_eq!(epochs(node), epochs(leader), "epochs of {}", node.me);
        }
    }
}

#[test]
fn follower_truncates_records_that_the_new_leader_lacks() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::None));
    replicas.nodes[0].run_until_idle();
    replicas.act(Action::Elect(1));
    replicas.send_metadata(1);
    replicas.act(Action::Append(1, Acks::None));
    let values = vec![replicas.nodes[1].next as i64];
    replicas.run_until_converged();
    for node in &replicas.nodes {
        let records = node.disk.cached_records();
        assert_eq!(records.into_values().collect::<Vec<_>>(), values);
    }
}

#[test]
fn consumers_are_redirected_only_to_isr_members() {
    let mut leader = World::empty(1, FlushPolicy::Synced);
    leader.step(Input::Lead {
        epoch: 1,
        version: 1,
        members: vec![(1, true), (2, true), (3, false)],
    });
    for _ in 0..2 {
        leader.append(Acks::Leader);
        leader.run_until_idle();
    }
    for (replica, durable_end) in [(2, 2), (3, 1)] {
        leader.step(Input::ReplicaFetched {
            replica,
            durable_end,
            last_epoch: Some(1),
            log_start: 0,
            broker_epoch: -1,
            sent_after: Instant::default(),
        });
    }
    assert_eq!(leader.partition.read_replica_candidates(0), [(2, 2)]);
}

#[test]
fn leader_keeps_its_epoch_entry_after_rolling_back_replicated_records() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::None));
    replicas.nodes[0].run_until_idle();
    replicas.serve(1);
    replicas.deliver(0, false);
    replicas.act(Action::Elect(1));
    replicas.send_metadata(1);
    replicas.act(Action::DiskFull(1));
    let partition = &replicas.nodes[1].partition;
    let end = EpochEnd {
        leader_epoch: 1,
        end_offset: 0,
    };
    assert_eq!(partition.epoch_end_offset(None, 1), Ok(end));
}

#[test]
fn follower_copies_of_rolled_back_records_do_not_advance_the_high_watermark() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::None));
    replicas.nodes[0].run_until_idle();
    // Replica 1 has fetched the record but not written it. Replica 2 has synced it.
    for node in [1, 2] {
        replicas.serve(node);
        replicas.deliver(0, false);
    }
    replicas.nodes[2].run_until_idle();
    replicas.act(Action::Elect(1));
    (0..COUNT).for_each(|node| replicas.send_metadata(node));
    for node in [0, 2] {
        replicas.nodes[node].run_until_idle();
        replicas.serve(node);
    }
    replicas.act(Action::DiskFull(1));
    replicas.act(Action::Append(1, Acks::All));
    replicas.nodes[1].run_until_idle();
    replicas.check();
    replicas.act(Action::Elect(2));
    replicas.send_metadata(2);
    replicas.check();
    assert!(
        replicas.acknowledged.is_empty(),
        "no follower has replicated the record"
    );
}

#[test]
fn proposed_replica_stays_in_the_maximal_isr_until_the_metadata_update() {
    let mut replicas = Replicas::new(1);
    for at in [1, 2] {
        replicas.act(Action::PowerLoss(at, 0));
    }
    replicas.send_metadata(0);
    replicas.act(Action::Return(1));
    replicas.send_metadata(1);
    replicas.serve(1);
    replicas.propose(0, true);
    assert!(replicas.image.is_in_sync(1));
    replicas.act(Action::Append(0, Acks::All));
    replicas.nodes[0].run_until_idle();
    replicas.propose(0, false);
    replicas.check();
    assert!(
        replicas.acknowledged.is_empty(),
        "the record is not replicated"
    );
    replicas.send_metadata(0);
    replicas.deliver(0, false);
    replicas.run_until_converged();
    assert_eq!(replicas.acknowledged.len(), 1);
}

#[test]
fn follower_restarts_at_the_leader_log_start_after_losing_a_batch_that_spans_it() {
    let mut records = BatchBuilder::new();
    (0..10).for_each(|at| records.push(at, None, Some(b"value")).unwrap());
    let mut records = records.build().to_vec();
    records[..8].copy_from_slice(&5_i64.to_be_bytes());
    let records = Bytes::from(records);
    let answer = |node: &mut World, found| {
        let to = node.fetch.take().unwrap();
        let leader = LeaderLog {
            log_start: 7,
            high_watermark: 15,
            found,
        };
        node.step(Input::LeaderAnswered { to, leader });
    };
    for is_full in [false, true] {
        let mut node = World::empty(1, FlushPolicy::Synced);
        node.role = AssignedRole::Follow {
            epoch: 1,
            leader: 0,
        };
        node.step(Input::Follow {
            epoch: 1,
            leader: 0,
        });
        answer(&mut node, Found::OutOfRange { log_end: 15 });
        node.check();
        node.checkpointed = node.partition.recovery_point();
        answer(&mut node, Found::Records(records.clone()));
        let is_log = |effect: &Effect| matches!(effect, Effect::Write { file, .. } if matches!(file, FileName::Log(_)));
        while let Some((_, effect)) = node.queue.front()
            && !is_log(effect)
        {
            match effect {
                Effect::Sync(_) | Effect::SyncDir => node.begin_sync(),
                _ => node.change(None),
            }
            node.end_sync(true);
        }
        node.change(is_full.then_some(true));
        if is_full {
            node.run_until_idle();
            assert_eq!(node.partition.log().segments().count(), 1);
        }
        node.crash(30);
        let log = node.partition.log();
        assert_eq!((log.log_start(), log.log_end()), (7, 7), "full: {is_full}");
        answer(&mut node, Found::Records(records.clone()));
        node.run_until_idle();
        assert_eq!(node.partition.recovery_point(), 15);
    }
}

/// A follower with seven records receives one batch of fifteen from a leader whose log starts at
/// `log_start`.
fn diverged_inside_a_batch(log_start: i64) -> Replicas {
    let mut replicas = Replicas::new(1);
    for _ in 0..7 {
        replicas.act(Action::Append(0, Acks::None));
    }
    replicas.nodes[0].run_until_idle();
    let mut records = BatchBuilder::new();
    (0..15).for_each(|at| records.push(at, None, Some(b"value")).unwrap());
    let mut records = records.build().to_vec();
    // Set the batch's leader epoch.
    records[12..16].copy_from_slice(&5_i32.to_be_bytes());
    let node = &mut replicas.nodes[0];
    let (epoch, leader) = (5, 1);
    node.role = AssignedRole::Follow { epoch, leader };
    node.step(Input::Follow { epoch, leader });
    node.run_until_idle();
    let to = node.fetch.take().unwrap();
    assert_eq!(to.offset, 7);
    let leader = LeaderLog {
        log_start,
        high_watermark: 15,
        found: Found::Records(records.into()),
    };
    node.step(Input::LeaderAnswered { to, leader });
    node.run_until_idle();
    replicas
}

#[test]
fn follower_ending_inside_a_batch_that_spans_the_leader_log_start_restarts() {
    let node = &mut diverged_inside_a_batch(7).nodes[0];
    let log = node.partition.log();
    assert_eq!((log.log_start(), log.log_end()), (7, 15));
    node.crash(0);
    let log = node.partition.log();
    assert_eq!((log.log_start(), log.log_end()), (7, 15));
}

#[test]
fn follower_ending_inside_a_batch_refetches_from_the_leader_log_start() {
    let node = &mut diverged_inside_a_batch(3).nodes[0];
    // This reopens the log.
    node.check();
    let log = node.partition.log();
    assert_eq!((log.log_start(), log.log_end()), (3, 3));
    assert_eq!(node.fetch.take().unwrap().offset, 3);
}

#[test]
fn idle_follower_reports_its_new_log_start_offset_after_retention() {
    let mut replicas = Replicas::new(2);
    replicas.act(Action::Append(0, Acks::All));
    replicas.run_until_converged();
    assert_eq!(
        replicas.nodes[0].partition.read_replica_candidates(0).len(),
        2
    );
    super::run_retention(&mut replicas.nodes[1], 0);
    replicas.nodes[1].run_until_idle();
    assert_eq!(replicas.nodes[1].partition.log().log_start(), 1);
    replicas.serve(1);
    // Otherwise the leader would keep redirecting consumers to a follower without the records
    // (KIP-392).
    let others = replicas.nodes[0].partition.read_replica_candidates(0);
    assert_eq!(others, [(2, 1)]);
}
