//! Runs the planner on a view of the cluster, and prints the result.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{TopicPartition, Uuid};
use ottla_core::rebalance::{self as planner, Availability, Scope};
use serde_json::{Value, json};

use super::{Rate, view::View};
use crate::{
    tool::{self, Failure, cell, counted, ids},
    units,
};

/// The most moves that are listed before the confirmation. A dry run lists all of them.
const MOVE_ROWS_MAX: usize = 30;

#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// Balance these topics, or all if there are none.
    Balance(&'a [String]),
    /// Empty these brokers.
    Drain(&'a [i32]),
}

/// A change to one partition's replicas.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) name: TopicPartition,
    pub(super) topic_id: Uuid,
    pub(super) from: Vec<i32>,
    pub(super) to: Vec<i32>,
    /// The size of the leader's log; 0 if unknown.
    pub(super) size: u64,
    /// Whether a reassignment to these replicas is in progress.
    pub(super) is_started: bool,
}

impl Move {
    /// The brokers that must copy the partition.
    pub(super) fn added(&self) -> impl Iterator<Item = i32> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.size * self.added().count() as u64
    }
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The brokers without a rack, if others have one.
    rackless: Vec<i32>,
    /// The partitions that are already moving come first.
    pub(super) moves: Vec<Move>,
    /// The partitions whose preferred leader will not be their leader without an election.
    pub(super) elections: Vec<TopicPartition>,
    /// The brokers that get no replicas, and why.
    frozen: BTreeMap<i32, &'static str>,
    /// Each broker's replicas and preferred leaderships, before and after.
    loads: BTreeMap<i32, [(usize, usize); 2]>,
}

impl Plan {
    /// `own` has the partitions that this run has already moved, or is moving.
    pub(super) fn new(
        view: &View,
        goal: Goal<'_>,
        own: &BTreeSet<TopicPartition>,
    ) -> Result<Self, Failure> {
        let (scope, names, leaving) = match goal {
            Goal::Balance(names) => (Scope::Rebalance, names, &[][..]),
            Goal::Drain(leaving) => (Scope::Drain, &[][..], leaving),
        };
        let topics = view.topics.iter();
        let topics = topics
            .filter(|it| names.is_empty() || names.iter().any(|name| it.name == name.as_str()));
        let (mut current, mut originals, mut targets) = (Vec::new(), Vec::new(), Vec::new());
        for (number, topic) in topics.enumerate() {
            for partition in &topic.partitions {
                let name = TopicPartition::new(topic.name.clone(), partition.index);
                let [from, to] = view.replicas(&name, partition);
                let is_in_scope = scope == Scope::Rebalance
                    || own.contains(&name)
                    || from.iter().chain(&to).any(|id| leaving.contains(id));
                // Any other reassignment counts as complete, and is left alone.
                originals.push(if is_in_scope { from } else { to.clone() });
                targets.push(planner::Partition::new(number, to));
                current.push((name, topic.id, partition.leader, is_in_scope));
            }
        }
        if scope == Scope::Rebalance {
            check_live(view, &originals)?;
        }
        let mut plan = Self::default();
        let brokers = plan.add_brokers(view, leaving);
        if brokers.iter().any(|it| it.rack.is_some()) {
            let rackless = brokers.iter().filter(|it| it.rack.is_none());
            plan.rackless = rackless.map(|it| it.id).collect();
        }
        let planned = planner::replan(&brokers, &targets, &originals, scope)
            .map_err(|error| plan.cannot_place(&current[error.partition()].0, error))?;
        let changes = originals.into_iter().zip(targets).zip(planned);
        for (partition, ((from, target), to)) in current.into_iter().zip(changes) {
            let (name, topic_id, leader, is_in_scope) = partition;
            plan.add_load([&from, &to]);
            if is_in_scope && leader != Some(to[0]) {
                plan.elections.push(name.clone());
            }
            let is_moving = is_in_scope && view.moving.contains_key(&name);
            if from != to || is_moving {
                leader.ok_or_else(|| leaderless(&name))?;
                let (size, is_started) = (view.size(&name), is_moving && target.replicas == to);
                plan.moves.push(Move {
                    name,
                    topic_id,
                    from,
                    to,
                    size,
                    is_started,
                });
            }
        }
        plan.moves
            .sort_by_key(|one| !view.moving.contains_key(&one.name));
        Ok(plan)
    }

    fn add_brokers(&mut self, view: &View, leaving: &[i32]) -> Vec<planner::Broker> {
        let nodes = view.survey.nodes.values().filter(|node| node.is_broker());
        let brokers = nodes.map(|node| {
            self.loads.insert(node.id, [(0, 0); 2]);
            let availability = match view.obstacle(node.id) {
                _ if leaving.contains(&node.id) => Availability::Leaving,
                Some(why) => {
                    self.frozen.insert(node.id, why);
                    Availability::Frozen
                }
                None => Availability::Available,
            };
            planner::Broker::new(node.id, node.rack.clone(), availability)
        });
        brokers.collect()
    }

    fn add_load(&mut self, before_and_after: [&[i32]; 2]) {
        for (side, replicas) in before_and_after.into_iter().enumerate() {
            for (position, id) in replicas.iter().enumerate() {
                let (replicas, leaders) = &mut self.loads.entry(*id).or_default()[side];
                (*replicas, *leaders) = (*replicas + 1, *leaders + usize::from(position == 0));
            }
        }
    }

    fn cannot_place(&self, name: &TopicPartition, error: planner::PlanError) -> Failure {
        let mut parts = vec![format!("cannot place {name}: {error}")];
        parts.extend(
            self.frozen
                .iter()
                .map(|(id, why)| format!("broker {id} is {why}")),
        );
        Failure::new(parts.join("; "))
            .hint("add brokers, or remove replicas with `ottla partition reassign`")
    }

    pub(super) fn warn(&self) {
        if !self.rackless.is_empty() {
            tool::warn(&format!(
                "broker {} has no broker.rack, unlike others; the plan counts that as a rack of its \
                 own, and may put several replicas of a partition into one real rack",
                tool::ids(&self.rackless)
            ));
        }
        for (id, why) in &self.frozen {
            tool::warn(&format!(
                "broker {id} gets no replicas, because it is {why}"
            ));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.elections.is_empty()
    }

    pub(super) fn to_json(&self) -> Value {
        let partitions = self.moves.iter().map(|one| {
            json!({"topic": one.name.topic.as_str(), "partition": one.name.partition,
                   "replicas": one.to})
        });
        json!({"version": 1, "partitions": Value::from_iter(partitions)})
    }

    pub(super) fn print(&self, view: &View, rate: Rate, lists_all: bool) -> Result<(), Failure> {
        let change = |before: usize, after: usize| match before == after {
            true => before.to_string(),
            false => format!("{before} -> {after}"),
        };
        let rows = self.loads.iter().map(|(id, [before, after])| {
            let rack = cell(
                view.survey
                    .nodes
                    .get(id)
                    .and_then(|node| node.rack.as_ref()),
            );
            vec![
                id.to_string(),
                rack,
                change(before.0, after.0),
                change(before.1, after.1),
            ]
        });
        let rows: Vec<_> = rows.collect();
        tool::print_table(&["BROKER", "RACK", "REPLICAS", "PREFERRED LEADERS"], &rows)?;
        if self.is_empty() {
            return tool::print("plan: no partition needs to move");
        }
        let shown = if lists_all { usize::MAX } else { MOVE_ROWS_MAX };
        let rows = self.moves.iter().take(shown).map(|one| {
            let note = if one.is_started { "in progress" } else { "" };
            let (name, bytes) = (one.name.to_string(), units::bytes(one.bytes()));
            vec![name, ids(&one.from), ids(&one.to), bytes, note.to_owned()]
        });
        let rows: Vec<_> = rows.collect();
        if !rows.is_empty() {
            tool::print_table(&["PARTITION", "FROM", "TO", "TO COPY", ""], &rows)?;
        }
        if let omitted @ 1.. = self.moves.len() - rows.len() {
            tool::print(&format!("and {omitted} more; --dry-run lists all"))?;
        }
        let copies: usize = self.moves.iter().map(|one| one.added().count()).sum();
        tool::print(&format!(
            "plan: reassign {}, copy {} ({}) {}, and elect {}",
            counted(self.moves.len(), "partition"),
            counted(copies, "replica"),
            units::bytes(self.moves.iter().map(Move::bytes).sum()),
            rate.0.map_or("without a throttle".to_owned(), |rate| {
                format!("at up to {}/s per broker", units::bytes(rate))
            }),
            counted(self.elections.len(), "preferred leader")
        ))
    }
}

fn leaderless(name: &TopicPartition) -> Failure {
    Failure::new(format!("cannot move {name}, because it has no leader"))
        .hint("start a replica, or accept loss with `ottla partition elect --unclean`")
}

fn check_live(view: &View, replicas: &[Vec<i32>]) -> Result<(), Failure> {
    let Some(id) = replicas.iter().flatten().find(|id| !view.is_live(**id)) else {
        return Ok(());
    };
    let hint = format!("start it, or remove it with `ottla cluster decommission {id}`");
    Err(Failure::new(format!("broker {id} has replicas, but is down or fenced")).hint(hint))
}
