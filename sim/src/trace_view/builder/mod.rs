//! Builds markers, spans and record traces in one pass over a run's events.

mod disk;
mod process;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Marker, MarkerKind, StepKind, TraceView,
    files::Files,
    lanes::{LaneKey, Lanes},
    record_trace::RecordTraces,
    spans::Spans,
};
use crate::event::{Annotation, Event, EventKind, NodeId, Recording};

/// The state of the pass.
pub(super) struct ViewBuilder<'a> {
    recording: &'a Recording,
    all: bool,
    lanes: Lanes,
    files: Files,
    marks: Vec<Marker>,
    spans: Spans,
    lives: RecordTraces,
    /// The nodes that run the broker.
    brokers: BTreeSet<NodeId>,
    /// The replica whose lane shows a partition's events that name no node.
    default_replicas: BTreeMap<Arc<str>, NodeId>,
    /// The replicas that each node's process has opened, with the leader epoch of their last write.
    opened: BTreeMap<NodeId, BTreeMap<Arc<str>, Option<i32>>>,
    serving: BTreeSet<NodeId>,
    commits: BTreeMap<u64, work::Commit>,
}

/// The kind and text of a marker.
pub(super) struct MarkerLabel {
    kind: MarkerKind,
    text: String,
}

impl MarkerLabel {
    fn new(kind: MarkerKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
        }
    }
}

impl<'a> ViewBuilder<'a> {
    pub(super) fn new(recording: &'a Recording, all: bool) -> Self {
        let mut trace = Self {
            recording,
            all,
            lanes: Lanes::default(),
            files: Files::default(),
            marks: Vec::new(),
            spans: Spans::default(),
            lives: RecordTraces::default(),
            brokers: BTreeSet::new(),
            default_replicas: BTreeMap::new(),
            opened: BTreeMap::new(),
            serving: BTreeSet::new(),
            commits: BTreeMap::new(),
        };
        for event in recording.events() {
            if matches!(event.what, EventKind::ProcessReady) {
                trace.brokers.insert(event.node);
            }
        }
        for (_, node, annotation) in recording.annotations() {
            if let Annotation::Opened { path, .. } = annotation
                && let Some(partition) = super::files::partition_of(path)
            {
                trace
                    .default_replicas
                    .entry(partition.into())
                    .or_insert(*node);
            }
        }
        trace
    }

    pub(super) fn build(mut self) -> TraceView {
        let recording = self.recording;
        self.node_lane(NodeId::WORLD);
        let mut annotations = recording.annotations().iter().peekable();
        for (index, event) in recording.events().iter().enumerate() {
            let mut attached = None;
            while let Some((_, node, annotation)) =
                annotations.next_if(|(before, ..)| *before <= index)
            {
                match annotation {
                    Annotation::Opened { inode, path } => {
                        self.opened(event.at, *node, *inode, path)
                    }
                    // The annotation belongs to the next event.
                    Annotation::Written { .. } | Annotation::Survival(_) => {
                        attached = Some(annotation)
                    }
                }
            }
            self.event(index, event, attached);
        }
        self.finish()
    }

    fn finish(self) -> TraceView {
        let end = self.recording.last_at();
        let brokers = self.brokers;
        let (lanes, positions) = self
            .lanes
            .sorted(self.recording, |node| brokers.contains(&node));
        let (mut marks, mut spans) = (self.marks, self.spans.finish(end));
        for mark in &mut marks {
            for lane in &mut mark.lanes {
                *lane = positions[*lane];
            }
        }
        for span in &mut spans {
            span.lane = positions[span.lane];
        }
        TraceView {
            lanes,
            marks,
            spans,
            lives: self.lives,
            verdicts: Vec::new(),
            end,
        }
    }

    fn event(&mut self, index: usize, event: &Event, attached: Option<&Annotation>) {
        match &event.what {
            EventKind::Work(work) => self.work(index, event, work),
            EventKind::DiskName { .. }
            | EventKind::DiskWrite { .. }
            | EventKind::DiskRead { .. }
            | EventKind::DiskTruncate { .. }
            | EventKind::DiskSyncBegun { .. }
            | EventKind::DiskSync { .. }
            | EventKind::DiskError { .. } => self.disk(index, event, attached),
            EventKind::Connecting(_)
            | EventKind::Connected { .. }
            | EventKind::ConnectFailed(_)
            | EventKind::Ended { .. } => {
                self.on_node(
                    index,
                    event,
                    MarkerLabel::new(MarkerKind::Network, event.what.to_string()),
                );
            }
            EventKind::Sent { .. } | EventKind::Received { .. } => {
                if self.all {
                    self.on_node(
                        index,
                        event,
                        MarkerLabel::new(MarkerKind::Network, event.what.to_string()),
                    );
                }
            }
            _ => self.process(index, event, attached),
        }
    }

    /// Adds a marker to `lanes` and returns its index.
    fn mark(
        &mut self,
        index: usize,
        event: &Event,
        lanes: Vec<usize>,
        label: MarkerLabel,
    ) -> usize {
        self.marks.push(Marker {
            at: event.at,
            event: index,
            node: event.node,
            kind: label.kind,
            lanes,
            text: label.text,
        });
        self.marks.len() - 1
    }

    /// Adds a marker to the lane of the event's node.
    fn on_node(&mut self, index: usize, event: &Event, label: MarkerLabel) -> usize {
        let lane = self.node_lane(event.node);
        self.mark(index, event, vec![lane], label)
    }

    fn node_lane(&mut self, node: NodeId) -> usize {
        self.lanes.number(LaneKey::Node(node))
    }

    fn replica_lane(&mut self, partition: &str, node: NodeId) -> usize {
        let key = LaneKey::Replica(partition.to_owned(), node);
        self.lanes.number(key)
    }

    /// The lane for a partition's events that name no node.
    fn partition_lane(&mut self, partition: &str) -> usize {
        let node = self.default_replicas.get(partition).copied();
        self.replica_lane(partition, node.unwrap_or(NodeId::WORLD))
    }

    /// Adds a step to the trace of every record in `batches`.
    fn batch_steps(&mut self, batches: &[usize], mark: usize, meaning: StepKind) {
        for number in batches {
            let batch = self.files.batch(*number);
            for (_, record) in &batch.records {
                self.lives.step(&batch.partition, *record, mark, meaning);
            }
        }
    }
}
