//! Renders a trace view as text: the violations, one record's trace, or one lane.

use super::{
    Marker, TraceView, ViolationView,
    lanes::Lane,
    record_trace::{RecordKey, Step},
};
use crate::event::{RecordId, Recording};

/// Formats virtual nanoseconds as seconds.
pub(super) fn seconds(at: u64) -> String {
    format!("{}.{:06}", at / 1_000_000_000, at % 1_000_000_000 / 1_000)
}

fn line(recording: &Recording, mark: &Marker) -> String {
    let (at, node) = (seconds(mark.at), recording.name(mark.node));
    format!("{at:>12} {node:<12} {}", mark.text)
}

impl TraceView {
    /// Describes each violation: the guarantee, the observation, and a command for further detail.
    /// `again` is the command that repeats the run.
    #[must_use]
    pub fn violations(&self, recording: &Recording, again: &str) -> Vec<String> {
        let count = self.verdicts.len();
        let mut lines = Vec::new();
        for (index, verdict) in self.verdicts.iter().enumerate() {
            let ViolationView {
                invariant,
                promise,
                seen,
                ..
            } = verdict;
            lines.push(format!("VIOLATION {} of {count}: {invariant}", index + 1));
            lines.push(format!("  promised: {promise}"));
            if let Some(mark) = verdict.promised_at {
                lines.push(format!("  {}", line(recording, &self.marks[mark])));
            }
            lines.push(format!("  seen: {seen}"));
            if let Some(mark) = verdict.seen_at {
                lines.push(format!("  {}", line(recording, &self.marks[mark])));
            }
            if let Some(record) = &verdict.record {
                lines.push(format!("  record trace: {again} --record '{record}'"));
            }
        }
        lines
    }

    /// The trace of a record. `p1001#17` matches in every partition, and `p1001#17@events-0` in
    /// one.
    pub fn record_trace(&self, recording: &Recording, query: &str) -> Result<Vec<String>, String> {
        let found: Vec<(&RecordKey, &[Step])> = match parse(query) {
            None => {
                return Err(format!(
                    "\"{query}\" is not a record ID; expected one such as p1001#17 or p1001#17@events-0"
                ));
            }
            Some((record, partition)) => self
                .lives
                .iter()
                .filter(|(key, _)| key.record == record)
                .filter(|(key, _)| partition.is_none_or(|query| *key.partition == *query))
                .collect(),
        };
        if found.is_empty() {
            let first = self.lives.iter().next();
            let hint = first.map_or("there is none".to_owned(), |(key, _)| {
                format!("the first is {key}")
            });
            return Err(format!("there is no record {query} in this run; {hint}"));
        }
        let mut lines = Vec::new();
        for (key, steps) in found {
            lines.push(format!("trace of {} in {}", key.record, key.partition));
            lines.extend(steps.iter().map(|step| {
                let mark = &self.marks[step.mark];
                let (at, node) = (seconds(mark.at), recording.name(mark.node));
                let (label, explanation) = step.meaning.labels();
                format!(
                    "{at:>12} {node:<12} {label:<13} {} ({explanation})",
                    mark.text
                )
            }));
        }
        Ok(lines)
    }

    /// The events of one lane. A partition name without a node selects all of its replicas.
    pub fn lane(&self, recording: &Recording, name: &str) -> Result<Vec<String>, String> {
        let is_selected = |lane: &Lane| lane.name == name || lane.is_replica_of(name);
        if !self.lanes.iter().any(is_selected) {
            let names: Vec<&str> = self.lanes.iter().map(|lane| &*lane.name).collect();
            let names = names.join(", ");
            return Err(format!(
                "there is no lane \"{name}\"; expected one of {names}"
            ));
        }
        let marks = self.marks.iter();
        let marks = marks.filter(|mark| mark.lanes.iter().any(|at| is_selected(&self.lanes[*at])));
        Ok(marks.map(|mark| line(recording, mark)).collect())
    }
}

fn parse(query: &str) -> Option<(RecordId, Option<&str>)> {
    let (record, partition) = match query.split_once('@') {
        Some((record, partition)) => (record, Some(partition)),
        None => (query, None),
    };
    let (producer, sequence) = record.strip_prefix('p')?.split_once('#')?;
    let record = RecordId {
        producer: producer.parse().ok()?,
        sequence: sequence.parse().ok()?,
    };
    Some((record, partition))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_id_parses_with_and_without_a_partition() {
        let record = RecordId {
            producer: 1001,
            sequence: 17,
        };
        assert_eq!(parse("p1001#17"), Some((record, None)));
        assert_eq!(parse("p1001#17@a-b-0"), Some((record, Some("a-b-0"))));
        assert_eq!(parse("1001#17"), None);
        assert_eq!(parse("p1001"), None);
    }
}
