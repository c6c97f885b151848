//! The text format of a history, with one event per line. It lets the same checkers verify
//! simulated runs and histories from clients of real brokers.

use std::{
    fmt,
    io::{self, BufRead, Write},
};

use serde::{Deserialize, Serialize};

use super::{Event, EventKind, RecordId, WorkloadEvent};
use crate::event::Contents;

/// One line of a history, as JSON. This example is wrapped for display:
///
/// ```text
/// {"at":1500000,"count":2,"work":{"acknowledged":{"record":{"producer":1,"sequence":7},
///  "partition":{"topic":"t","partition":0},"offset":41}}}
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    /// The time in nanoseconds, on a clock that all writers of the history share.
    pub at: u64,
    /// The number of records that the line represents, with consecutive sequence numbers and
    /// offsets.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub count: u32,
    /// The event of the first record.
    pub work: WorkloadEvent,
}

fn one() -> u32 {
    1
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_one(count: &u32) -> bool {
    *count == 1
}

/// A line of a history could not be read or parsed.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    line: usize,
    reason: String,
}

impl Line {
    /// Expands the line into one timed event per record.
    fn events(self) -> impl Iterator<Item = (u64, WorkloadEvent)> {
        let at = self.at;
        (0..self.count).map(move |delta| (at, advance(&self.work, delta)))
    }
}

/// Returns `work` with its sequence number and offset advanced by `delta`.
fn advance(work: &WorkloadEvent, delta: u32) -> WorkloadEvent {
    let mut work = work.clone();
    let next = |record: &mut RecordId| record.sequence += u64::from(delta);
    match &mut work {
        WorkloadEvent::Sent { record, .. } | WorkloadEvent::GaveUp { record, .. } => next(record),
        WorkloadEvent::Acknowledged { record, offset, .. } => {
            next(record);
            *offset = offset.map(|offset| offset + i64::from(delta));
        }
        WorkloadEvent::Read {
            offset, contents, ..
        }
        | WorkloadEvent::Final {
            offset, contents, ..
        } => {
            *offset += i64::from(delta);
            if let Contents::Whole(record) = contents {
                next(record);
            }
        }
        _ => {}
    }
    work
}

/// Parses a history into timed events, in line order.
pub fn read_lines(text: impl BufRead) -> Result<Vec<(u64, WorkloadEvent)>, LineError> {
    let mut events = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line_error = |reason: &dyn fmt::Display| LineError {
            line: number,
            reason: reason.to_string(),
        };
        let line = line.map_err(|error| line_error(&error))?;
        let line: Line = serde_json::from_str(&line).map_err(|error| line_error(&error))?;
        events.extend(line.events());
    }
    Ok(events)
}

/// Writes the workload events of a run, except those that only the simulator can observe.
pub fn write_lines<'a>(
    events: impl IntoIterator<Item = &'a Event>,
    mut to: impl Write,
) -> io::Result<()> {
    for event in events {
        let EventKind::Work(work) = &event.what else {
            continue;
        };
        if work.is_simulator_only() {
            continue;
        }
        let line = Line {
            at: event.at,
            count: 1,
            work: work.clone(),
        };
        serde_json::to_writer(&mut to, &line)?;
        to.write_all(b"\n")?;
    }
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::TopicPartition;

    fn acknowledged(sequence: u64, offset: i64) -> WorkloadEvent {
        WorkloadEvent::Acknowledged {
            record: RecordId {
                producer: 1,
                sequence,
            },
            partition: TopicPartition {
                topic: "t".into(),
                partition: 0,
            },
            offset: Some(offset),
        }
    }

    #[test]
    fn line_with_a_count_expands_to_consecutive_records() {
        let line = Line {
            at: 5,
            count: 3,
            work: acknowledged(7, 41),
        };
        let text = serde_json::to_string(&line).unwrap();
        let read = read_lines(text.as_bytes()).unwrap();
        let expected = [(7, 41), (8, 42), (9, 43)].map(|(s, o)| (5, acknowledged(s, o)));
        assert_eq!(read, expected);
    }

    #[test]
    fn truncated_line_is_rejected_with_its_line_number() {
        let whole = "{\"at\":1,\"work\":\"clocks_wrong\"}\n";
        let text = format!("{whole}{}", &whole[..12]);
        let error = read_lines(text.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with("line 2: EOF while parsing"), "{error}");
    }
}
