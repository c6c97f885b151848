//! The lanes of a trace view, and their order.

use std::collections::BTreeMap;

use crate::event::{NodeId, Recording};

/// A horizontal band of the timeline, for one node, replica or group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lane {
    /// The label, which `--lane` also accepts.
    pub name: String,
    /// The type of entity that the lane shows.
    pub kind: LaneKind,
}

/// Separates the partition from the node in a lane's name, if the partition has several replicas.
const REPLICA_SEPARATOR: &str = " on ";

impl Lane {
    /// Whether the lane shows one of several replicas of `partition`.
    pub(super) fn is_replica_of(&self, partition: &str) -> bool {
        let names = self.name.split_once(REPLICA_SEPARATOR);
        names.is_some_and(|(own, _)| own == partition)
    }
}

/// The type of entity that a lane shows. The variants are in display order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaneKind {
    /// The harness: events that concern no single node.
    World,
    /// A node that runs the broker.
    Broker,
    /// One replica of a partition of the workload.
    Partition,
    /// A node that runs a client.
    Client,
    /// A consumer group.
    Group,
    /// The client that performs the final read.
    Judge,
    /// One replica of an internal topic's partition.
    Internal,
}

impl LaneKind {
    /// The heading above lanes of this kind.
    #[must_use]
    pub fn heading(self) -> &'static str {
        match self {
            Self::World | Self::Broker => "Nodes",
            Self::Partition => "Partitions",
            Self::Client => "Clients",
            Self::Group => "Groups",
            Self::Judge => "Last reading",
            Self::Internal => "Internal partitions",
        }
    }
}

/// Identifies a lane.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LaneKey {
    Node(NodeId),
    /// One replica of a partition.
    Replica(String, NodeId),
    Group(String),
}

/// Numbers lanes in order of first use, and sorts them at the end.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    numbers: BTreeMap<LaneKey, usize>,
}

impl Lanes {
    pub(super) fn number(&mut self, key: LaneKey) -> usize {
        let next = self.numbers.len();
        *self.numbers.entry(key).or_insert(next)
    }

    /// Returns the sorted lanes, and the sorted position of each lane number.
    pub(super) fn sorted(
        self,
        recording: &Recording,
        is_broker: impl Fn(NodeId) -> bool,
    ) -> (Vec<Lane>, Vec<usize>) {
        let mut replicas: BTreeMap<String, usize> = BTreeMap::new();
        for key in self.numbers.keys() {
            if let LaneKey::Replica(partition, _) = key {
                *replicas.entry(partition.clone()).or_default() += 1;
            }
        }
        let lane = |key: &LaneKey| match key {
            LaneKey::Node(node) => node_lane(recording.name(*node), is_broker(*node)),
            LaneKey::Group(name) => Lane {
                name: name.clone(),
                kind: LaneKind::Group,
            },
            LaneKey::Replica(partition, node) => {
                let alone = replicas.get(partition).is_none_or(|count| *count < 2);
                let name = match alone {
                    true => partition.clone(),
                    false => format!("{partition}{REPLICA_SEPARATOR}{}", recording.name(*node)),
                };
                let kind = match partition.starts_with("__") {
                    true => LaneKind::Internal,
                    false => LaneKind::Partition,
                };
                Lane { name, kind }
            }
        };
        let mut lanes: Vec<(Lane, usize)> = self
            .numbers
            .iter()
            .map(|(key, number)| (lane(key), *number))
            .collect();
        lanes.sort_by_cached_key(|(lane, number)| {
            (lane.kind, natural_sort_key(&lane.name), *number)
        });
        let mut positions = vec![0; lanes.len()];
        for (position, (_, number)) in lanes.iter().enumerate() {
            positions[*number] = position;
        }
        (lanes.into_iter().map(|(lane, _)| lane).collect(), positions)
    }
}

fn node_lane(name: &str, is_broker: bool) -> Lane {
    let kind = match name {
        "world" => LaneKind::World,
        "judge" => LaneKind::Judge,
        _ if is_broker => LaneKind::Broker,
        _ => LaneKind::Client,
    };
    Lane {
        name: name.to_owned(),
        kind,
    }
}

/// A natural sort key: `events-2` before `events-10`, and producers before consumers.
fn natural_sort_key(name: &str) -> (bool, String, u64) {
    let letters = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let number = name[letters.len()..].parse().unwrap_or(0);
    (!name.starts_with("producer"), letters.to_owned(), number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_sorted_by_kind_and_numeric_suffix() {
        let recording = Recording::default();
        let mut lanes = Lanes::default();
        let replica = |name: &str| LaneKey::Replica(name.to_owned(), NodeId(1));
        for key in [
            LaneKey::Group("g".to_owned()),
            replica("__consumer_offsets-0"),
            replica("t-10"),
            replica("t-2"),
            LaneKey::Node(NodeId(1)),
        ] {
            lanes.number(key);
        }
        assert_eq!(lanes.number(replica("t-2")), 3);
        let (sorted, positions) = lanes.sorted(&recording, |node| node == NodeId(1));
        let names: Vec<&str> = sorted.iter().map(|lane| &*lane.name).collect();
        assert_eq!(names, ["?", "t-2", "t-10", "g", "__consumer_offsets-0"]);
        assert_eq!(positions, [3, 4, 2, 1, 0]);
    }

    #[test]
    fn each_replica_has_its_own_lane() {
        let mut lanes = Lanes::default();
        lanes.number(LaneKey::Replica("t-0".to_owned(), NodeId(1)));
        lanes.number(LaneKey::Replica("t-0".to_owned(), NodeId(2)));
        let (sorted, _) = lanes.sorted(&Recording::default(), |_| true);
        assert!(sorted.iter().all(|lane| lane.name == "t-0 on ?"));
        assert_eq!(sorted.len(), 2);
        assert!(sorted[0].is_replica_of("t-0") && !sorted[0].is_replica_of("t"));
    }
}
