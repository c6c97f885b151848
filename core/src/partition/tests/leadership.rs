//! The check for a deposed leader, against elections that the leader does not see.

use alloc::{collections::VecDeque, vec};

use proptest::prelude::*;

use super::{
    super::{
        leadership::{LeadershipCheck, Verdict},
        *,
    },
    world::World,
};
use crate::{limits::LOG_END_SYNC_TIMEOUT, time::Duration};

const TICK: Duration = Duration::from_millis(10);

/// Node 1 leads epoch 0. Node 2 is in the ISR, and node 3 is proposed when it fetches.
struct Leader {
    partition: Partition,
    now: Now,
    confirmed_until: Instant,
}

impl Leader {
    fn new() -> Self {
        let World { partition, now, .. } = World::empty(1, FlushPolicy::Synced);
        let mut leader = Self {
            partition,
            now,
            confirmed_until: Instant::default(),
        };
        leader.lead(0);
        leader
    }

    fn step(&mut self, input: Input) {
        self.partition.step(self.now, input, &mut Vec::new());
    }

    fn lead(&mut self, epoch: i32) {
        let members = vec![(1, true), (2, true), (3, false)];
        self.step(Input::Lead {
            epoch,
            version: epoch,
            members,
        });
    }

    fn pass(&mut self, time: Duration) -> Instant {
        self.now.monotonic = self.now.monotonic.after(time);
        self.now.monotonic
    }

    fn on_fetch(&mut self, replica: i32, sent_after: Instant) {
        self.step(Input::ReplicaFetched {
            replica,
            durable_end: 0,
            last_epoch: None,
            log_start: 0,
            broker_epoch: 1,
            sent_after,
        });
    }

    fn begin(&self, is_leased: bool) -> LeadershipCheck {
        LeadershipCheck::new(self.now.monotonic, is_leased, Some(0))
    }

    fn poll(&self, check: &mut LeadershipCheck) -> Result<bool, QueryError> {
        let verdict = check.poll(
            self.now.monotonic,
            self.confirmed_until,
            Ok(&self.partition),
        )?;
        Ok(matches!(verdict, Verdict::Confirmed(_)))
    }
}

#[derive(Clone, Debug)]
enum Action {
    Tick,
    Heartbeat,
    Send(i32),
    Deliver,
    Elect(i32),
    /// The leader learns that it was deposed, and perhaps that it was elected again.
    Learn(bool),
    Read,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => Just(Action::Tick),
        2 => Just(Action::Heartbeat),
        4 => (2..=3).prop_map(Action::Send),
        4 => Just(Action::Deliver),
        1 => (2..=3).prop_map(Action::Elect),
        1 => any::<bool>().prop_map(Action::Learn),
        4 => Just(Action::Read),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn read_that_begins_after_an_election_is_never_confirmed(
        actions in proptest::collection::vec(action(), 1..80),
    ) {
        let mut leader = Leader::new();
        let (mut lease_end, mut successor, mut knows) = (Instant::default(), None, false);
        let (mut network, mut reads) = (VecDeque::new(), Vec::new());
        for action in actions {
            let now = leader.now.monotonic;
            let is_proposing = leader.partition.has_pending_isr_change();
            match action {
                Action::Tick => _ = leader.pass(TICK),
                Action::Heartbeat if successor.is_none() || knows => {
                    lease_end = now.after(3 * TICK);
                    leader.confirmed_until = now.after(TICK);
                }
                Action::Send(id) if successor != Some(id) || knows => network.push_back((id, now)),
                Action::Deliver => {
                    if let Some((id, sent)) = network.pop_front() {
                        leader.on_fetch(id, sent);
                    }
                }
                Action::Elect(id) if is_proposing || now >= leader.confirmed_until => {
                    successor = successor.or(Some(id));
                }
                Action::Learn(leads_again) if successor.is_some() && !knows => {
                    knows = true;
                    match leads_again {
                        true => leader.lead(2),
                        false => leader.step(Input::Detach { epoch: 1 }),
                    }
                }
                Action::Read => reads.push((leader.begin(now < lease_end), successor.is_some())),
                _ => {}
            }
            reads.retain_mut(|(check, is_stale)| {
                let result = leader.poll(check);
                assert!(!*is_stale || result != Ok(true), "a stale read was confirmed");
                result == Ok(false)
            });
        }
    }
}

#[test]
fn pending_isr_change_needs_new_fetches_from_the_maximal_isr_despite_the_lease() {
    let mut leader = Leader::new();
    leader.confirmed_until = Instant(u64::MAX);
    assert_eq!(leader.poll(&mut leader.begin(true)), Ok(true));
    let began = leader.pass(TICK);
    leader.on_fetch(3, began);
    let mut check = leader.begin(true);
    let later = leader.pass(TICK);
    for (replica, sent) in [(2, later), (3, began), (3, later)] {
        assert_eq!(leader.poll(&mut check), Ok(false));
        leader.on_fetch(replica, sent);
    }
    assert_eq!(leader.poll(&mut check), Ok(true));
}

#[test]
fn leased_check_waits_for_either_a_confirmation_or_the_followers() {
    for by_followers in [false, true] {
        let mut leader = Leader::new();
        leader.confirmed_until = leader.pass(TICK);
        let mut check = leader.begin(true);
        assert_eq!(leader.poll(&mut check), Ok(false));
        let later = leader.pass(TICK);
        match by_followers {
            true => [2, 3].into_iter().for_each(|id| leader.on_fetch(id, later)),
            false => leader.confirmed_until = later,
        }
        leader.pass(TICK);
        assert_eq!(leader.poll(&mut check), Ok(true));
    }
}

#[test]
fn only_replica_needs_no_confirmation() {
    let mut leader = Leader::new();
    leader.step(Input::Lead {
        epoch: 0,
        version: 1,
        members: vec![(1, true)],
    });
    assert_eq!(leader.poll(&mut leader.begin(true)), Ok(true));
}

#[test]
fn replica_outside_the_isr_is_a_possible_successor() {
    let mut leader = Leader::new();
    let (mut check, mut leased) = (leader.begin(false), leader.begin(true));
    let later = leader.pass(TICK);
    leader.on_fetch(2, later);
    assert_eq!(leader.poll(&mut check), Ok(false));
    leader.confirmed_until = later;
    assert_eq!(leader.poll(&mut leased), Ok(true));
    leader.on_fetch(3, later);
    assert_eq!(leader.poll(&mut check), Ok(true));
}

#[test]
fn confirmation_does_not_complete_a_check_from_an_earlier_epoch() {
    let mut leader = Leader::new();
    let mut check = LeadershipCheck::new(leader.now.monotonic, true, None);
    assert_eq!(leader.poll(&mut check), Ok(false));
    leader.lead(2);
    leader.confirmed_until = leader.pass(TICK);
    assert_eq!(leader.poll(&mut check), Ok(false));
}

#[test]
fn check_without_lease_or_fetches_times_out() {
    let mut leader = Leader::new();
    let mut check = leader.begin(false);
    assert_eq!(leader.poll(&mut check), Ok(false));
    leader.pass(LOG_END_SYNC_TIMEOUT);
    assert_eq!(leader.poll(&mut check), Err(QueryError::EndUnknown));
}

#[test]
fn replica_without_a_log_is_confirmed_only_as_a_leased_leader() {
    let now = Instant::default();
    for (is_leased, error, is_confirmed) in [
        (true, QueryError::Offline, true),
        (false, QueryError::Offline, false),
        (true, QueryError::Gone, false),
        (true, QueryError::NotLeader { leader_epoch: 1 }, false),
    ] {
        let verdict =
            LeadershipCheck::new(now, is_leased, Some(0)).poll(now, now.after(TICK), Err(error));
        assert_eq!(
            matches!(verdict, Ok(Verdict::Confirmed(_))),
            is_confirmed,
            "{error}"
        );
    }
}

#[test]
fn leader_that_has_deleted_all_records_reports_the_epoch_of_the_last_one() {
    let reported =
        |world: &World| crate::controller::LogSummary::of(&world.partition, false).epochs;
    let mut world = World::new(FlushPolicy::Synced);
    world.append(Acks::All);
    world.run_until_idle();
    world.crash(0);
    let from = world.ticket();
    world.step(Input::DeleteRecords { from, before: -1 });
    world.run_until_idle();
    assert_eq!((world.epoch, reported(&world)), (1, vec![(0, 1)]));
    world.append(Acks::All);
    world.run_until_idle();
    assert_eq!(reported(&world), [(1, 1)]);
}

#[test]
fn proposal_is_adopted_only_if_the_controller_returns_its_isr() {
    let change = IsrChange {
        epoch: 0,
        version: 1,
        isr: [(1, 7), (2, 8), (3, 9)].into(),
    };
    assert_eq!(
        change.accepted_as(2, &[3, 1, 2]),
        IsrAnswer::Done { version: 2 }
    );
    for other in [&[1, 3][..], &[1, 2, 4], &[1, 2, 3, 4]] {
        assert_eq!(change.accepted_as(2, other), IsrAnswer::Outdated);
    }
}

#[test]
fn lower_min_isr_commits_nothing_in_an_epoch_that_has_ended() {
    for (epoch, committed) in [(0, 1), (1, 0)] {
        let mut node = World::empty(1, FlushPolicy::Synced);
        let lead = |epoch| Input::Lead {
            epoch,
            version: epoch,
            members: vec![(1, true), (2, false)],
        };
        node.config.min_insync_replicas = 2;
        node.step(Input::Configure(node.config.clone().into()));
        node.step(lead(0));
        node.append(Acks::Leader);
        node.run_until_idle();
        node.pass(Duration::from_secs(10));
        assert_eq!(node.partition.replication().high_watermark(), 0);

        (node.config.min_insync_replicas, node.config.leader_epoch) = (1, Some(epoch));
        node.step(Input::Configure(node.config.clone().into()));
        assert_eq!(node.partition.replication().high_watermark(), committed);
        node.step(lead(epoch));
        assert_eq!(node.partition.replication().high_watermark(), 1);
    }
}
