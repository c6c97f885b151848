//! Invariant: every record that is read is bit for bit what a producer wrote to that partition. The
//! broker reports no corruption unless a fault caused some.

use super::{Finding, History};
use crate::event::{Contents, WorkloadEvent};

pub(super) const PROMISE: &str =
    "Every record that is read is bit for bit what a producer wrote to that partition.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut damaged = false;
    let mut rotted = Vec::new();
    let mut changed = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Read {
                partition,
                offset,
                contents: Contents::Changed { digest },
                ..
            }
            | WorkloadEvent::Final {
                partition,
                offset,
                contents: Contents::Changed { digest },
                ..
            } => {
                let detail = format!(
                    "{partition} at {offset} has bytes that no producer wrote ({digest:016x})"
                );
                changed.push(Finding::new(detail).seen(index));
            }
            WorkloadEvent::Damaged { .. } => damaged = true,
            WorkloadEvent::ReplicaRotted { partition } => rotted.push(partition),
            // By then the operator has removed the replica.
            WorkloadEvent::FinalStart { .. } => rotted.clear(),
            // As in Kafka, only the client verifies a fetched batch.
            WorkloadEvent::DamageTold {
                partition: Some(partition),
                ..
            } if rotted.contains(&partition) => {}
            WorkloadEvent::DamageTold { partition, how } if !damaged => {
                let location = partition
                    .as_ref()
                    .map_or(String::new(), |partition| format!(" in {partition}"));
                let detail = format!("corruption reported{location} that no fault caused: {how}");
                changed.push(Finding::new(detail).seen(index));
            }
            _ => {}
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::{Contents, WorkloadEvent};

    #[test]
    fn changed_bytes_are_reported() {
        assert_eq!(count_findings(check, vec![read(0, 0)], log(&[0])), 0);
        let contents = Contents::Changed { digest: 1 };
        let changed = WorkloadEvent::Read {
            consumer: 1,
            partition: topic_partition(0),
            offset: 0,
            contents,
        };
        assert_eq!(count_findings(check, vec![changed], log(&[0])), 1);
    }
}
