//! Workload events.

use std::sync::Arc;

use super::{
    super::{MarkerKind, StepKind, lanes::LaneKey, spans::SpanKind},
    MarkerLabel, ViewBuilder,
};
use crate::event::{Contents, Event, RecordId, TopicPartition, WorkloadEvent};

/// The span key for a member's assignment.
pub(super) const ASSIGNMENT: &str = "holds";

/// An offset commit in flight.
pub(super) struct Commit {
    group: Arc<str>,
    partition: Arc<str>,
    offset: i64,
}

fn name(partition: &TopicPartition) -> Arc<str> {
    partition.to_string().into()
}

fn intact_record(contents: &Contents) -> Option<RecordId> {
    match contents {
        Contents::Whole(record) => Some(*record),
        Contents::Changed { .. } => None,
    }
}

/// Describes an event of the final read or the re-read.
fn describe_final_read(work: &WorkloadEvent, partition: &str) -> String {
    let after = "after the final power loss";
    match work {
        WorkloadEvent::Final {
            offset, contents, ..
        } => format!("final read of {partition}: {contents} at {offset}"),
        WorkloadEvent::FinalEnd { offset, .. } => {
            format!("final read of {partition} ends at {offset}")
        }
        WorkloadEvent::Again {
            offset, contents, ..
        } => format!("{partition} {after}: {contents} at {offset}"),
        WorkloadEvent::AgainEnd { offset, .. } => format!("{partition} {after} ends at {offset}"),
        other => other.to_string(),
    }
}

impl ViewBuilder<'_> {
    pub(super) fn work(&mut self, index: usize, event: &Event, work: &WorkloadEvent) {
        match work {
            WorkloadEvent::Sent { .. }
            | WorkloadEvent::Acknowledged { .. }
            | WorkloadEvent::GaveUp { .. }
            | WorkloadEvent::Read { .. }
            | WorkloadEvent::Positioned { .. } => self.client(index, event, work),
            WorkloadEvent::DeletionAsked { partition, .. }
            | WorkloadEvent::Deleted { partition, .. } => {
                let label = MarkerLabel::new(MarkerKind::Cut, work.to_string());
                self.with_partition(index, event, &name(partition), label);
            }
            WorkloadEvent::TimeAsked { partition, .. }
            | WorkloadEvent::TimeFound { partition, .. }
            | WorkloadEvent::EndAsked { partition, .. }
            | WorkloadEvent::EndFound { partition, .. }
            | WorkloadEvent::FinalSize { partition, .. }
            | WorkloadEvent::FilesRead { partition, .. }
            | WorkloadEvent::ReplicasRead { partition, .. }
            | WorkloadEvent::LeaderKnown { partition, .. }
            | WorkloadEvent::InSyncKnown { partition, .. }
            | WorkloadEvent::Unwanted { partition, .. }
            | WorkloadEvent::ReplicaRotted { partition }
            | WorkloadEvent::DamageLocated { partition, .. }
            | WorkloadEvent::ReplicaCut { partition, .. }
            | WorkloadEvent::UncleanElection { partition, .. }
            | WorkloadEvent::NewsKnown { partition, .. }
            | WorkloadEvent::DamageTold {
                partition: Some(partition),
                ..
            } => {
                let label = MarkerLabel::new(MarkerKind::Final, work.to_string());
                self.with_partition(index, event, &name(partition), label);
            }
            WorkloadEvent::FinalStart { .. }
            | WorkloadEvent::AgainStart { .. }
            | WorkloadEvent::Final { .. }
            | WorkloadEvent::FinalEnd { .. }
            | WorkloadEvent::Again { .. }
            | WorkloadEvent::AgainEnd { .. } => self.final_read(index, event, work),
            WorkloadEvent::Assigned { .. }
            | WorkloadEvent::Took { .. }
            | WorkloadEvent::Gave { .. }
            | WorkloadEvent::CommitAsked { .. }
            | WorkloadEvent::CommitFound { .. }
            | WorkloadEvent::CommitObserved { .. }
            | WorkloadEvent::Resumed { .. }
            | WorkloadEvent::CommitSent { .. } => self.group(index, event, work),
            WorkloadEvent::CommitAcknowledged { commit }
            | WorkloadEvent::CommitFailed { commit, .. } => {
                self.commit_completed(index, event, work, *commit);
            }
            WorkloadEvent::Stuck(_) => {
                self.on_node(
                    index,
                    event,
                    MarkerLabel::new(MarkerKind::Violation, work.to_string()),
                );
            }
            WorkloadEvent::ProducerBegan { .. }
            | WorkloadEvent::Retained { .. }
            | WorkloadEvent::ClocksWrong
            | WorkloadEvent::UnsyncedLost
            | WorkloadEvent::Damaged { .. }
            | WorkloadEvent::Answered { .. }
            | WorkloadEvent::Overfull { .. }
            | WorkloadEvent::NewsAsked { .. }
            | WorkloadEvent::Named { .. }
            | WorkloadEvent::ControllerKnown { .. }
            | WorkloadEvent::MetadataApplied { .. }
            | WorkloadEvent::Quiet(_)
            | WorkloadEvent::LogCut
            | WorkloadEvent::DamageTold {
                partition: None, ..
            } => {
                self.on_node(
                    index,
                    event,
                    MarkerLabel::new(MarkerKind::Position, work.to_string()),
                );
            }
        }
    }

    fn client(&mut self, index: usize, event: &Event, work: &WorkloadEvent) {
        let (kind, partition, step) = match work {
            WorkloadEvent::Sent {
                record, partition, ..
            } => (
                MarkerKind::Sent,
                partition,
                Some((*record, StepKind::Sent, None)),
            ),
            WorkloadEvent::Acknowledged {
                record,
                partition,
                offset,
            } => {
                let step = (*record, StepKind::Acknowledged, *offset);
                (MarkerKind::Acknowledged, partition, Some(step))
            }
            WorkloadEvent::GaveUp {
                record, partition, ..
            } => {
                let step = (*record, StepKind::GaveUp, None);
                (MarkerKind::GaveUp, partition, Some(step))
            }
            WorkloadEvent::Read {
                partition,
                offset,
                contents,
                ..
            } => {
                let step =
                    intact_record(contents).map(|record| (record, StepKind::Read, Some(*offset)));
                (MarkerKind::Read, partition, step)
            }
            WorkloadEvent::Positioned { partition, .. } => (MarkerKind::Position, partition, None),
            _ => return,
        };
        let partition = name(partition);
        let mark = self.with_partition(
            index,
            event,
            &partition,
            MarkerLabel::new(kind, work.to_string()),
        );
        if let Some((record, meaning, offset)) = step {
            self.lives.step(&partition, record, mark, meaning);
            if let Some(offset) = offset {
                self.lives.set_offset(&partition, offset, record);
            }
        }
    }

    fn final_read(&mut self, index: usize, event: &Event, work: &WorkloadEvent) {
        let (partition, contents, found, missing) = match work {
            WorkloadEvent::Final {
                partition,
                contents,
                ..
            } => (partition, Some(contents), StepKind::Found, None),
            WorkloadEvent::Again {
                partition,
                contents,
                ..
            } => (partition, Some(contents), StepKind::FoundAgain, None),
            WorkloadEvent::FinalStart { partition, .. }
            | WorkloadEvent::AgainStart { partition, .. } => {
                (partition, None, StepKind::Found, None)
            }
            WorkloadEvent::FinalEnd { partition, .. } => {
                (partition, None, StepKind::Found, Some(StepKind::Missing))
            }
            WorkloadEvent::AgainEnd { partition, .. } => (
                partition,
                None,
                StepKind::Found,
                Some(StepKind::MissingAgain),
            ),
            _ => return,
        };
        let partition = name(partition);
        let label = MarkerLabel::new(MarkerKind::Final, describe_final_read(work, &partition));
        let mark = self.with_partition(index, event, &partition, label);
        if let Some(record) = contents.and_then(intact_record) {
            self.lives.step(&partition, record, mark, found);
            self.lives.on_final_read(&partition, record);
        }
        if let Some(missing) = missing {
            self.lives.end(&partition, mark, missing);
        }
    }

    fn group(&mut self, index: usize, event: &Event, work: &WorkloadEvent) {
        let (group, kind) = match work {
            WorkloadEvent::Assigned {
                group, partitions, ..
            } => {
                let lane = self.node_lane(event.node);
                self.spans.end(event.at, lane, ASSIGNMENT);
                if !partitions.is_empty() {
                    let names: Vec<String> = partitions.iter().map(ToString::to_string).collect();
                    let label = format!("owns {}", names.join(", "));
                    let kind = SpanKind::Holding;
                    self.spans.begin(event.at, lane, ASSIGNMENT, kind, label);
                }
                (group, MarkerKind::Rebalance)
            }
            WorkloadEvent::CommitSent {
                group,
                commit,
                partition,
                offset,
                ..
            } => {
                let sent = Commit {
                    group: Arc::clone(group),
                    partition: name(partition),
                    offset: *offset,
                };
                self.commits.insert(*commit, sent);
                (group, MarkerKind::Commit)
            }
            WorkloadEvent::Took { group, .. } | WorkloadEvent::Gave { group, .. } => {
                (group, MarkerKind::Rebalance)
            }
            WorkloadEvent::CommitAsked { group, .. }
            | WorkloadEvent::Resumed { group, .. }
            | WorkloadEvent::CommitFound { group, .. } => (group, MarkerKind::Commit),
            _ => return,
        };
        self.with_group(
            index,
            event,
            group,
            MarkerLabel::new(kind, work.to_string()),
        );
    }

    fn commit_completed(&mut self, index: usize, event: &Event, work: &WorkloadEvent, commit: u64) {
        let Some(sent) = self.commits.remove(&commit) else {
            self.on_node(
                index,
                event,
                MarkerLabel::new(MarkerKind::Commit, work.to_string()),
            );
            return;
        };
        let (group, partition, offset) = (sent.group, sent.partition, sent.offset);
        let text = format!("{work}: {group} of {partition} at {offset}");
        let mark = self.with_group(
            index,
            event,
            &group,
            MarkerLabel::new(MarkerKind::Commit, text),
        );
        if matches!(work, WorkloadEvent::CommitAcknowledged { .. }) {
            self.lives.committed(&group, &partition, offset, mark);
        }
    }

    /// Adds a marker to the lanes of the event's node and of a partition.
    fn with_partition(
        &mut self,
        index: usize,
        event: &Event,
        partition: &str,
        label: MarkerLabel,
    ) -> usize {
        let lanes = vec![self.node_lane(event.node), self.partition_lane(partition)];
        self.mark(index, event, lanes, label)
    }

    /// Adds a marker to the lanes of the event's node and of a group.
    fn with_group(
        &mut self,
        index: usize,
        event: &Event,
        group: &Arc<str>,
        label: MarkerLabel,
    ) -> usize {
        let key = LaneKey::Group(group.to_string());
        let lanes = vec![self.node_lane(event.node), self.lanes.number(key)];
        self.mark(index, event, lanes, label)
    }
}
