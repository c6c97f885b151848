//! A property test that runs random clients, faults and delays against one shard, and checks
//! invariants after every event.
//!
//! The clients behave like Kafka's (join, sync, heartbeat, commit, time out), except that any
//! request may arrive at any time, including stale ones. Appends become durable late, fail, or are
//! lost in a crash. Each invariant is a function of the [`History`] alone, so [`falsified`] can
//! test it with a history that violates it.

mod falsified;

use alloc::{collections::BTreeSet, format, vec};

use proptest::prelude::*;

use super::*;

const GROUPS: [&str; 2] = ["g", "h"];

/// One step of a run. The index selects a client or a group.
#[derive(Clone, Debug)]
enum Event {
    /// The client takes its next protocol step.
    Act(usize),
    /// The client sends JoinGroup, even if it is already a member.
    Rejoin(usize),
    /// The client joins with another subscription.
    Resubscribe(usize, bool),
    /// The client sends LeaveGroup.
    Leave(usize),
    /// The client restarts and loses its member id.
    Restart(usize),
    /// The client commits the next offset.
    Commit(usize),
    /// A non-member commits to the group.
    CommitFromOutside(usize),
    /// A client fetches the group's offset.
    Fetch(usize),
    /// An admin client deletes the group.
    Delete(usize),
    /// This many appends become durable.
    Durable(usize),
    /// The oldest append fails.
    Fail,
    /// This many milliseconds pass.
    Pass(u64),
    /// The broker crashes, and a new shard loads the log.
    Crash,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        30 => (0..6usize).prop_map(Event::Act),
        2 => (0..6usize).prop_map(Event::Rejoin),
        2 => (0..6usize, any::<bool>()).prop_map(|(c, b)| Event::Resubscribe(c, b)),
        1 => (0..6usize).prop_map(Event::Leave),
        1 => (0..6usize).prop_map(Event::Restart),
        6 => (0..6usize).prop_map(Event::Commit),
        1 => (0..2usize).prop_map(Event::CommitFromOutside),
        2 => (0..2usize).prop_map(Event::Fetch),
        1 => (0..2usize).prop_map(Event::Delete),
        12 => (1..4usize).prop_map(Event::Durable),
        1 => Just(Event::Fail),
        6 => (1..6_000u64).prop_map(Event::Pass),
        1 => Just(Event::Crash),
    ]
}

/// A client's position in the protocol.
#[derive(Clone, Debug)]
enum ClientState {
    Nothing,
    Joining(Ticket),
    Joined(JoinResult),
    Syncing(Ticket, JoinResult),
    Member(JoinResult),
}

#[derive(Clone, Debug)]
struct ModelClient {
    group: &'static str,
    instance: Option<Str>,
    member_id: Str,
    topics: &'static [&'static str],
    state: ClientState,
    since: Instant,
}

/// The responses that the clients have observed.
#[derive(Clone, Debug, Default)]
struct History {
    /// Received assignments: group, incarnation, generation, member, and the id of the leader's
    /// decision.
    assigned: Vec<(Str, u32, i32, Str, Str)>,
    /// Generations in JoinGroup responses, in order: group, incarnation and generation.
    generations: Vec<(Str, u32, i32)>,
    /// Acknowledged and fetched offsets, in order.
    offsets: Vec<OffsetEvent>,
}

#[derive(Clone, Debug, PartialEq)]
enum OffsetEvent {
    Acknowledged(Str, i64),
    Read(Str, i64),
    /// The group was deleted, or a deletion may have happened.
    Deleted(Str),
}

/// All assignments of a generation come from the same decision of the leader.
fn one_decision_per_generation(history: &History) -> Result<(), String> {
    let mut decisions: BTreeMap<(Str, u32, i32), Str> = BTreeMap::new();
    for (group, incarnation, generation, member, decision) in &history.assigned {
        let known = decisions
            .entry((group.clone(), *incarnation, *generation))
            .or_insert_with(|| decision.clone());
        if known != decision {
            return Err(format!(
                "{group} {generation}: {member} has {decision}, others {known}"
            ));
        }
    }
    Ok(())
}

/// Generations never decrease within one incarnation of the group and its coordinator.
fn generations_are_monotone(history: &History) -> Result<(), String> {
    let mut last: BTreeMap<(Str, u32), i32> = BTreeMap::new();
    for (group, incarnation, generation) in &history.generations {
        let before = last
            .insert((group.clone(), *incarnation), *generation)
            .unwrap_or(0);
        if *generation < before {
            return Err(format!("{group}: generation {generation} after {before}"));
        }
    }
    Ok(())
}

/// A fetched offset is never below an acknowledged one.
fn acknowledged_commits_stay(history: &History) -> Result<(), String> {
    let mut floor: BTreeMap<Str, i64> = BTreeMap::new();
    for seen in &history.offsets {
        match seen {
            OffsetEvent::Acknowledged(group, offset) => {
                let floor = floor.entry(group.clone()).or_insert(-1);
                *floor = (*floor).max(*offset);
            }
            OffsetEvent::Deleted(group) => {
                floor.remove(group);
            }
            OffsetEvent::Read(group, offset) => {
                let acknowledged = floor.get(group).copied().unwrap_or(-1);
                if *offset < acknowledged {
                    return Err(format!(
                        "{group}: read {offset}, {acknowledged} was acknowledged"
                    ));
                }
            }
        }
    }
    Ok(())
}

type Invariant = fn(&History) -> Result<(), String>;

const INVARIANTS: [Invariant; 3] = [
    one_decision_per_generation,
    generations_are_monotone,
    acknowledged_commits_stay,
];

struct World {
    f: Fixture,
    clients: Vec<ModelClient>,
    history: History,
    /// Waiting commits: ticket, group and offset.
    committing: Vec<(Ticket, Str, i64)>,
    deleting: Vec<(Ticket, Str)>,
    fetching: Vec<(Ticket, Str)>,
    next_offset: i64,
    /// The number of coordinator crashes. A generation that was never durable may repeat after one.
    crashes: u32,
    /// How often each group has been re-created.
    incarnations: BTreeMap<Str, u32>,
    next_decision: u32,
}

impl World {
    fn new() -> Self {
        let mut f = Fixture::new();
        f.is_durable_at_once = false;
        let clients = (0..6)
            .map(|n| ModelClient {
                group: GROUPS[usize::from(n >= 4)],
                instance: (n % 3 == 2).then(|| Str::from(format!("static{n}"))),
                member_id: Str::new(),
                topics: &["t"],
                state: ClientState::Nothing,
                since: Instant(0),
            })
            .collect();
        Self {
            f,
            clients,
            history: History::default(),
            committing: Vec::new(),
            deleting: Vec::new(),
            fetching: Vec::new(),
            next_offset: 0,
            crashes: 0,
            incarnations: BTreeMap::new(),
            next_decision: 0,
        }
    }

    fn apply(&mut self, event: &Event) {
        match event {
            Event::Act(index) => self.act(*index),
            Event::Rejoin(index) => self.join(*index),
            Event::Resubscribe(index, both) => {
                self.clients[*index].topics = if *both { &["t", "u"] } else { &["t"] };
                self.join(*index);
            }
            Event::Leave(index) => {
                let client = self.clients[*index].clone();
                if !client.member_id.is_empty() {
                    let _ = self.f.leave(client.group, &client.member_id);
                }
                self.forget(*index);
            }
            Event::Restart(index) => self.forget(*index),
            Event::Commit(index) => {
                if let ClientState::Member(joined) = self.clients[*index].state.clone() {
                    self.commit(self.clients[*index].group, Some(&joined));
                }
            }
            Event::CommitFromOutside(group) => self.commit(GROUPS[*group], None),
            Event::Fetch(group) => {
                let request = OffsetFetch {
                    group_id: GROUPS[*group].into(),
                    ..OffsetFetch::default()
                };
                let ticket = self.f.send(Request::OffsetFetch(request));
                self.fetching.push((ticket, GROUPS[*group].into()));
            }
            Event::Delete(group) => {
                let ticket = self.f.send(Request::Delete(GROUPS[*group].into()));
                self.deleting.push((ticket, GROUPS[*group].into()));
            }
            Event::Durable(count) => {
                for _ in 0..*count {
                    self.f.commit_one();
                    self.poll_responses();
                }
            }
            Event::Fail => {
                self.f.fail_one(AppendFailure::NotAvailable);
            }
            Event::Pass(ms) => self.f.advance(Duration::from_millis(*ms)),
            Event::Crash => self.crash(),
        }
        self.poll_responses();
    }

    fn forget(&mut self, index: usize) {
        let client = &mut self.clients[index];
        (client.member_id, client.state) = (Str::new(), ClientState::Nothing);
    }

    fn crash(&mut self) {
        self.crashes += 1;
        self.f.crash();
        // Connections close, so clients retry their waiting requests.
        for client in &mut self.clients {
            match &client.state {
                ClientState::Joining(_) => client.state = ClientState::Nothing,
                ClientState::Syncing(_, joined) => {
                    client.state = ClientState::Joined(joined.clone())
                }
                _ => {}
            }
        }
        self.committing.clear();
        self.fetching.clear();
        // A deletion in flight may be partly durable.
        for (_, group) in core::mem::take(&mut self.deleting) {
            self.history.offsets.push(OffsetEvent::Deleted(group));
        }
    }

    fn commit(&mut self, group: &str, by: Option<&JoinResult>) {
        self.next_offset += 1;
        let request = Fixture::commit_request(group, by, self.next_offset);
        let ticket = self.f.send(Request::OffsetCommit(request));
        self.committing
            .push((ticket, group.into(), self.next_offset));
    }

    fn join(&mut self, index: usize) {
        let client = self.clients[index].clone();
        let request = JoinGroup {
            group_instance_id: client.instance.clone(),
            requires_member_id: true,
            can_skip_assignment: index.is_multiple_of(2),
            protocols: alloc::vec![protocol("range", client.topics)],
            ..self.f.join_request(client.group, &client.member_id)
        };
        let ticket = self.f.send(Request::Join(request));
        self.set_state(index, ClientState::Joining(ticket));
    }

    fn set_state(&mut self, index: usize, state: ClientState) {
        self.clients[index].state = state;
        self.clients[index].since = self.f.now.monotonic;
    }

    /// A client's next step.
    fn act(&mut self, index: usize) {
        let client = self.clients[index].clone();
        match client.state {
            ClientState::Nothing => self.join(index),
            ClientState::Joined(joined) => {
                let mut assignments = Vec::new();
                if joined.leader == joined.member_id && !joined.skip_assignment {
                    self.next_decision += 1;
                    let decision = format!("{}", self.next_decision);
                    assignments = joined
                        .members
                        .iter()
                        .map(|m| (m.member_id.clone(), decision.clone()))
                        .collect();
                }
                let assignments: Vec<(&str, &str)> = assignments
                    .iter()
                    .map(|(m, d)| (&**m, d.as_str()))
                    .collect();
                let ticket = self.f.sync(client.group, &joined, &assignments);
                self.set_state(index, ClientState::Syncing(ticket, joined));
            }
            ClientState::Member(joined) => match self.f.heartbeat(client.group, &joined) {
                Ok(()) => {}
                Err(error) => self.on_error(index, error),
            },
            ClientState::Joining(_) | ClientState::Syncing(..) => {}
        }
    }

    fn on_error(&mut self, index: usize, error: GroupError) {
        match error {
            GroupError::UnknownMemberId | GroupError::FencedInstanceId => self.forget(index),
            GroupError::IllegalGeneration
            | GroupError::RebalanceInProgress
            | GroupError::CoordinatorNotAvailable
            | GroupError::MemberIdRequired => self.set_state(index, ClientState::Nothing),
            other => panic!("no client expects {other:?}"),
        }
    }

    /// Delivers the available responses to the clients.
    fn poll_responses(&mut self) {
        let f = &self.f;
        let (history, incarnations) = (&mut self.history, &mut self.incarnations);
        self.committing
            .retain(|(ticket, group, offset)| match f.response(*ticket) {
                Some(_) if f.committed(*ticket).is_ok() => {
                    history
                        .offsets
                        .push(OffsetEvent::Acknowledged(group.clone(), *offset));
                    false
                }
                Some(_) => false,
                None => true,
            });
        self.deleting
            .retain(|(ticket, group)| match f.response(*ticket) {
                Some(Response::Delete(Ok(()))) => {
                    history.offsets.push(OffsetEvent::Deleted(group.clone()));
                    // A member may have joined since, so the group may exist again.
                    *incarnations.entry(group.clone()).or_default() += 1;
                    false
                }
                Some(_) => false,
                None => true,
            });
        // Fetches come last, because they see everything that the append changed.
        self.fetching
            .retain(|(ticket, group)| match f.response(*ticket) {
                Some(Response::OffsetFetch(Ok(topics))) => {
                    let offset = topics.first().map_or(-1, |t| t.partitions[0].offset);
                    history
                        .offsets
                        .push(OffsetEvent::Read(group.clone(), offset));
                    false
                }
                Some(_) => false,
                None => true,
            });
        // The next member re-creates a group that was removed.
        for group in GROUPS.iter().filter(|group| f.state(group).is_none()) {
            *incarnations.entry(Str::from(*group)).or_default() += 1;
        }
        for index in 0..self.clients.len() {
            self.poll_client(index);
        }
    }

    fn poll_client(&mut self, index: usize) {
        let group = Str::from(self.clients[index].group);
        match self.clients[index].state.clone() {
            ClientState::Joining(ticket) if self.f.response(ticket).is_some() => {
                let response = self.f.joined(ticket);
                if let Some(error) = response.error {
                    if error == GroupError::MemberIdRequired {
                        self.clients[index].member_id = response.member_id;
                    }
                    return self.on_error(index, error);
                }
                self.clients[index].member_id = response.member_id.clone();
                let incarnation = self.incarnation_of(&group).wrapping_mul(1_000) + self.crashes;
                self.history
                    .generations
                    .push((group, incarnation, response.generation_id));
                self.set_state(index, ClientState::Joined(response));
            }
            ClientState::Syncing(ticket, joined) if self.f.response(ticket).is_some() => {
                match self.f.synced(ticket) {
                    Ok(decision) => {
                        let incarnation = self.incarnation_of(&group);
                        self.history.assigned.push((
                            group,
                            incarnation,
                            joined.generation_id,
                            joined.member_id.clone(),
                            decision.into(),
                        ));
                        self.set_state(index, ClientState::Member(joined));
                    }
                    Err(error) => self.on_error(index, error),
                }
            }
            _ => {}
        }
    }

    fn incarnation_of(&self, group: &Str) -> u32 {
        self.incarnations.get(group).copied().unwrap_or(0)
    }

    fn check(&mut self) -> Result<(), String> {
        for group in GROUPS {
            let offset = self.f.durable(group);
            self.history
                .offsets
                .push(OffsetEvent::Read(group.into(), offset));
        }
        INVARIANTS
            .iter()
            .try_for_each(|invariant| invariant(&self.history))?;
        self.no_request_hangs()?;
        self.replay_reproduces_state()
    }

    /// Every waiting request completes within the sum of the timeouts.
    fn no_request_hangs(&self) -> Result<(), String> {
        // The extended initial delay, a rebalance that static members block for a session timeout
        // and again for a rebalance timeout, and a new member's five minutes.
        let bound = Duration::from_secs(60 + 10 + 60 + 300);
        for client in &self.clients {
            let waits = matches!(
                client.state,
                ClientState::Joining(_) | ClientState::Syncing(..)
            );
            if waits && self.f.now.monotonic.since(client.since) > bound {
                return Err(format!("{client:?} waits"));
            }
        }
        Ok(())
    }

    /// Replaying the durable log reproduces the shard's durable state.
    fn replay_reproduces_state(&self) -> Result<(), String> {
        let mut loaded = GroupShard::new(self.f.config.clone());
        let mut out = Vec::new();
        for (offset, record) in self.f.log.clone() {
            let input = Input::Loaded {
                record,
                offset,
                producer_id: None,
            };
            loaded.step(self.f.now, input, &mut out);
        }
        let (ours, theirs) = (durable_state(&self.f.shard), durable_state(&loaded));
        if ours == theirs {
            Ok(())
        } else {
            Err(format!("{ours:?} but the log says {theirs:?}"))
        }
    }

    /// Runs well-behaved clients without faults, and checks that every group becomes stable.
    fn converge(&mut self) -> Result<(), String> {
        // Observe each append before a member can re-create a group that it deleted.
        while self.f.commit_one() {
            self.poll_responses();
        }
        self.f.is_durable_at_once = true;
        for _ in 0..400 {
            for index in 0..self.clients.len() {
                self.apply(&Event::Act(index));
            }
            self.apply(&Event::Pass(2_000));
        }
        self.check()?;
        for group in GROUPS {
            if self.f.state(group) != Some(GroupState::Stable) {
                return Err(format!(
                    "{group} is {:?}: {:?}",
                    self.f.state(group),
                    self.clients
                ));
            }
            let here: BTreeSet<Str> = self
                .clients
                .iter()
                .filter(|p| p.group == group)
                .map(|p| p.member_id.clone())
                .collect();
            let members: BTreeSet<Str> = self.f.shard.groups()[group]
                .classic()
                .unwrap()
                .member_ids()
                .into_iter()
                .collect();
            if here != members {
                return Err(format!("{group} has {members:?}, there are {here:?}"));
            }
        }
        if self.committing.is_empty() && self.fetching.is_empty() {
            Ok(())
        } else {
            Err("a commit or a fetch waits".into())
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_under_random_events(
        events in proptest::collection::vec(event(), 1..250),
        removed in any::<u64>(),
    ) {
        let mut world = World::new();
        for (n, event) in events.iter().enumerate() {
            if n % 20 == 19 {
                world.f.compact(|offset| removed.rotate_left((offset as usize + n) as u32) & 1 == 1);
            }
            world.apply(event);
            world.check().map_err(TestCaseError::fail)?;
        }
        world.converge().map_err(TestCaseError::fail)?;
    }
}

/// A JoinGroup re-creates the group immediately after its deletion. The new incarnation may restart
/// at the first generation, although no check saw the group missing.
#[test]
fn group_recreated_right_after_deletion_is_a_new_incarnation() {
    let mut world = World::new();
    for event in [
        Event::Rejoin(1),
        Event::Act(1),
        Event::Pass(3_000),
        Event::Act(0),
        Event::Act(0),
        Event::Resubscribe(1, false),
        Event::Pass(4_236),
        Event::Pass(5_764),
        Event::Act(0),
        Event::Delete(0),
    ] {
        world.apply(&event);
        assert_eq!(world.check(), Ok(()), "after {event:?}");
    }
    assert_eq!(world.f.state("g"), Some(GroupState::Dead));
    assert_eq!(world.converge(), Ok(()));
}
