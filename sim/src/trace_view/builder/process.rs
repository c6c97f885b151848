//! Process, power and fault events, and their effect on leadership.

use std::sync::Arc;

use super::{
    super::{MarkerKind, StepKind, spans::SpanKind},
    MarkerLabel, ViewBuilder,
};
use crate::event::{Annotation, Event, EventKind, NodeId, Persisted};

/// The span keys for a node's process and for a replica's role.
const PROCESS: &str = "process";
pub(super) const ROLE: &str = "role";

impl ViewBuilder<'_> {
    pub(super) fn process(&mut self, index: usize, event: &Event, annotation: Option<&Annotation>) {
        let (at, node) = (event.at, event.node);
        let lane = self.node_lane(node);
        let text = event.what.to_string();
        match &event.what {
            EventKind::ProcessStarted(number) => {
                self.ended(at, node);
                let kind = match self.brokers.contains(&node) {
                    true => SpanKind::Starting,
                    false => SpanKind::Up,
                };
                let name = format!("process {number}");
                self.spans.begin(at, lane, PROCESS, kind, name);
            }
            EventKind::ProcessReady => {
                self.spans.begin(at, lane, PROCESS, SpanKind::Up, "serving");
                self.ready(at, node);
            }
            EventKind::ProcessFailed(_) => self.down(at, node, "failed"),
            EventKind::ProcessStopped => self.down(at, node, "stopped"),
            EventKind::ProcessKilled => self.down(at, node, "killed"),
            EventKind::PowerLost { .. } => self.down(at, node, "no power"),
            EventKind::Fault(fault) => self.fault(at, lane, fault),
            _ => {}
        }
        let kind = match &event.what {
            EventKind::ProcessKilled | EventKind::PowerLost { .. } | EventKind::Fault(_) => {
                MarkerKind::Fault
            }
            EventKind::ProcessFailed(_) | EventKind::Violation(_) => MarkerKind::Violation,
            _ => MarkerKind::Process,
        };
        let mark = self.mark(index, event, vec![lane], MarkerLabel::new(kind, text));
        if let Some(Annotation::Survival(writes)) = annotation {
            for (batch, left) in self.files.survived(node, writes) {
                self.batch_steps(&[batch], mark, StepKind::from(left));
                let partition = Arc::clone(&self.files.batch(batch).partition);
                let replica = self.replica_lane(&partition, node);
                let lanes = &mut self.marks[mark].lanes;
                if left != Persisted::All && !lanes.contains(&replica) {
                    lanes.push(replica);
                }
            }
        }
    }

    fn fault(&mut self, at: u64, lane: usize, text: &str) {
        // Fault events have the form "KIND begins", optionally followed by details, or "KIND ends".
        if let Some((kind, details)) = text.split_once(" begins") {
            let label = format!("{kind}{details}");
            self.spans.begin(at, lane, kind, SpanKind::Fault, label);
        } else if let Some((kind, _)) = text.split_once(" ends") {
            self.spans.end(at, lane, kind);
        } else if text == "all healed" {
            self.spans.end_all(at, SpanKind::Fault);
        }
    }

    fn down(&mut self, at: u64, node: NodeId, reason: &str) {
        self.ended(at, node);
        let lane = self.node_lane(node);
        self.spans.begin(at, lane, PROCESS, SpanKind::Down, reason);
    }

    /// Closes the leadership and assignment spans of a process that has exited.
    fn ended(&mut self, at: u64, node: NodeId) {
        self.serving.remove(&node);
        for partition in self.opened.remove(&node).unwrap_or_default().into_keys() {
            let lane = self.replica_lane(&partition, node);
            self.spans.end(at, lane, ROLE);
        }
        let lane = self.node_lane(node);
        self.spans.end(at, lane, super::work::ASSIGNMENT);
    }

    /// Starts a replica's role span when its first segment is opened.
    pub(super) fn opened(&mut self, at: u64, node: NodeId, inode: u64, path: &str) {
        let Some(partition) = self.files.opened(node, inode, path) else {
            return;
        };
        let replicas = self.opened.entry(node).or_default();
        if replicas.contains_key(&partition) {
            return;
        }
        replicas.insert(Arc::clone(&partition), None);
        let lane = self.replica_lane(&partition, node);
        let (kind, label) = match self.serving.contains(&node) {
            true => (SpanKind::Leading, "leader"),
            false => (SpanKind::Recovering, "recovering"),
        };
        self.spans.begin(at, lane, ROLE, kind, label);
    }

    fn ready(&mut self, at: u64, node: NodeId) {
        self.serving.insert(node);
        let replicas = self.opened.get(&node).cloned().unwrap_or_default();
        for (partition, epoch) in replicas {
            let lane = self.replica_lane(&partition, node);
            let label = leader_label(epoch);
            self.spans.begin(at, lane, ROLE, SpanKind::Leading, label);
        }
    }

    /// Updates a replica's leadership span after a write with leader epoch `epoch`.
    pub(super) fn wrote_with(&mut self, at: u64, node: NodeId, partition: &Arc<str>, epoch: i32) {
        let lane = self.replica_lane(partition, node);
        let is_serving = self.serving.contains(&node);
        let replicas = self.opened.entry(node).or_default();
        let before = replicas
            .insert(Arc::clone(partition), Some(epoch))
            .flatten();
        match before {
            Some(before) if before == epoch => {}
            None => self.spans.rename(lane, ROLE, leader_label(Some(epoch))),
            Some(_) if is_serving => {
                let label = leader_label(Some(epoch));
                self.spans.begin(at, lane, ROLE, SpanKind::Leading, label);
            }
            Some(_) => {}
        }
    }
}

fn leader_label(epoch: Option<i32>) -> String {
    epoch.map_or("leader".to_owned(), |epoch| {
        format!("leader, epoch {epoch}")
    })
}
