//! The events of a development cluster, as data for the timeline page.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use ottla_client::TopicPartition;
use ottla_wire::Str;
use serde_json::{Value, json};

use super::{
    conditions::FaultId,
    topology::{COORDINATOR_TOPICS, NodeId},
};

/// The timeline keeps the latest of its events, of its faults and of its spans.
const EVENTS_MAX: usize = 20_000;

/// A lane shows one event of each kind in this time, so that heavy traffic does not displace the
/// earlier events.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(50);

/// A row of the page. The page shows lanes in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Cluster,
    Node(String),
    Partition(TopicPartition),
    Client(Str),
    Group(Str),
    Internal(TopicPartition),
}

/// A kind of event. The discriminant is an index into [`MARK_NAMES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Finding,
    Fault,
    Acknowledged,
    Failed,
    Read,
    Commit,
    Rebalance,
}

/// The names by which the page chooses colours.
const MARK_NAMES: [&str; 7] = [
    "violation",
    "fault",
    "acknowledged",
    "given up",
    "read",
    "commit",
    "rebalance",
];
const SPAN_NAMES: [&str; 5] = ["up", "starting", "down", "fault", "leading"];

/// Something that the report lists.
pub(super) struct Finding {
    pub(super) name: &'static str,
    pub(super) expected: &'static str,
    pub(super) text: String,
    pub(super) at: Duration,
    pub(super) lane: Lane,
}

#[derive(Clone)]
struct Event {
    at: Duration,
    mark: Mark,
    lanes: Vec<Lane>,
    text: String,
}

#[derive(Clone)]
struct Span {
    lane: Lane,
    from: Duration,
    kind: &'static str,
    text: String,
}

#[derive(Default)]
pub(super) struct Timeline {
    traffic: VecDeque<Event>,
    faults: VecDeque<Event>,
    /// When each lane last got traffic of each kind.
    last_traffic: BTreeMap<(Lane, Mark), Duration>,
    /// With their ends.
    spans: VecDeque<(Span, Duration)>,
    /// The state of each node, and the leader of each partition.
    states: BTreeMap<Lane, Span>,
    active_faults: Vec<(FaultId, Span)>,
}

fn push<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == EVENTS_MAX {
        list.pop_front();
    }
    list.push_back(item);
}

impl Lane {
    fn describe(&self) -> Value {
        let (heading, name) = match self {
            Self::Cluster => ("Nodes", "cluster".to_owned()),
            Self::Node(name) => ("Nodes", name.clone()),
            Self::Partition(name) => ("Partitions", name.to_string()),
            Self::Client(name) => ("Clients", name.to_string()),
            Self::Group(name) => ("Groups", name.to_string()),
            Self::Internal(name) => ("Internal partitions", name.to_string()),
        };
        json!({ "name": name, "heading": heading })
    }
}

impl Timeline {
    pub(super) fn add_fault(&mut self, at: Duration, lanes: &[Lane], text: &str) {
        let (mark, lanes, text) = (Mark::Fault, lanes.to_vec(), text.to_owned());
        push(
            &mut self.faults,
            Event {
                at,
                mark,
                lanes,
                text,
            },
        );
    }

    /// Adds an event, unless the first of its lanes has just had one of this kind.
    pub(super) fn add_traffic(
        &mut self,
        at: Duration,
        mark: Mark,
        lanes: &[Lane],
        text: &dyn Fn() -> String,
    ) {
        let key = (lanes[0].clone(), mark);
        if (self.last_traffic.get(&key)).is_some_and(|last| at < *last + TRAFFIC_INTERVAL) {
            return;
        }
        if self.last_traffic.len() >= EVENTS_MAX {
            self.last_traffic.clear();
        }
        self.last_traffic.insert(key, at);
        let (lanes, text) = (lanes.to_vec(), text());
        push(
            &mut self.traffic,
            Event {
                at,
                mark,
                lanes,
                text,
            },
        );
    }

    pub(super) fn begin_fault(&mut self, from: Duration, id: FaultId, lanes: &[Lane], text: &str) {
        let spans = lanes.iter().map(|lane| Span {
            lane: lane.clone(),
            from,
            kind: "fault",
            text: text.to_owned(),
        });
        self.active_faults.extend(spans.map(|span| (id, span)));
    }

    pub(super) fn end_fault(&mut self, at: Duration, id: FaultId) {
        for (_, span) in self.active_faults.extract_if(.., |it| it.0 == id) {
            push(&mut self.spans, (span, at));
        }
    }

    pub(super) fn set_node_state(&mut self, at: Duration, node: &str, state: &'static str) {
        let kind = if state == "paused" { "down" } else { state };
        self.set_state(at, Lane::Node(node.to_owned()), kind, state.to_owned());
    }

    pub(super) fn set_leader(
        &mut self,
        at: Duration,
        partition: TopicPartition,
        leader: Option<NodeId>,
    ) {
        let lane = match COORDINATOR_TOPICS.contains(&partition.topic.as_str()) {
            true => Lane::Internal(partition),
            false => Lane::Partition(partition),
        };
        match leader {
            Some(id) => self.set_state(at, lane, "leading", format!("broker{id} leads")),
            None => self.set_state(at, lane, "down", "no leader".to_owned()),
        }
    }

    fn set_state(&mut self, from: Duration, lane: Lane, kind: &'static str, text: String) {
        match self.states.get(&lane) {
            Some(span) if span.text == text => {}
            None if self.states.len() >= EVENTS_MAX => {}
            _ => {
                let span = Span {
                    lane: lane.clone(),
                    from,
                    kind,
                    text,
                };
                if let Some(ended) = self.states.insert(lane, span) {
                    push(&mut self.spans, (ended, from));
                }
            }
        }
    }

    /// The `lanes`, `marks`, `spans` and `violations` of the page, and the names that they use.
    pub(super) fn to_json(&self, now: Duration, findings: &[Finding]) -> Value {
        let nanos = |at: Duration| at.as_nanos() as u64;
        let found = findings.iter().map(|it| Event {
            at: it.at,
            mark: Mark::Finding,
            lanes: vec![it.lane.clone()],
            text: it.text.clone(),
        });
        let events = found.chain(self.faults.iter().chain(&self.traffic).cloned());
        let mut events: Vec<(usize, Event)> = events.enumerate().collect();
        events.sort_by_key(|(_, it)| it.at);
        let open = self
            .states
            .values()
            .chain(self.active_faults.iter().map(|it| &it.1));
        let spans = self.spans.iter().map(|(span, to)| (span, *to));
        let spans: Vec<_> = spans.chain(open.map(|span| (span, now))).collect();
        let lanes = events.iter().flat_map(|(_, it)| &it.lanes);
        let mut lanes: Vec<&Lane> = lanes.chain(spans.iter().map(|it| &it.0.lane)).collect();
        lanes.sort();
        lanes.dedup();
        let index = |lane: &Lane| lanes.partition_point(|it| *it < lane);
        let column =
            |cell: &dyn Fn(&Event) -> Value| Vec::from_iter(events.iter().map(|it| cell(&it.1)));
        let spans = spans.iter().map(|(span, to)| {
            let kind = SPAN_NAMES.iter().position(|it| *it == span.kind);
            json!([
                index(&span.lane),
                nanos(span.from),
                nanos(*to),
                kind,
                span.text
            ])
        });
        let violations = events.iter().enumerate().filter_map(|(mark, (origin, _))| {
            let Finding {
                name,
                expected,
                text,
                ..
            } = findings.get(*origin)?;
            Some(json!({
                "invariant": name, "promise": expected, "seen": text,
                "promisedAt": null, "seenAt": mark, "record": null,
            }))
        });
        json!({
            "end": nanos(now),
            "kinds": MARK_NAMES,
            "spanKinds": SPAN_NAMES,
            "nodes": ["the cluster"],
            "lives": {},
            "lanes": Vec::from_iter(lanes.iter().map(|it| it.describe())),
            "spans": Vec::from_iter(spans),
            "violations": Vec::from_iter(violations),
            "marks": {
                "at": column(&|it| nanos(it.at).into()),
                "kind": column(&|it| (it.mark as usize).into()),
                "node": column(&|_| 0.into()),
                "lanes": column(&|it| it.lanes.iter().map(index).collect()),
                "text": column(&|it| it.text.as_str().into()),
            },
        })
    }
}
