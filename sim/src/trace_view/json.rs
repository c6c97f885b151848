//! Serializes a trace view as compact, columnar JSON for the page's script.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{MarkerKind, SpanKind, StepKind, TraceView};
use crate::{event::Recording, run::Outcome};

/// The field names are the keys that the page's script reads.
#[derive(Debug, Serialize)]
struct Data<'a> {
    command: &'a str,
    seed: u64,
    hash: &'a str,
    events: u64,
    end: u64,
    acknowledged: u64,
    read: u64,
    faults: &'a BTreeMap<&'static str, u64>,
    nodes: Vec<&'a str>,
    kinds: Vec<&'static str>,
    meanings: Vec<(&'static str, &'static str)>,
    #[serde(rename = "spanKinds")]
    span_kinds: Vec<&'static str>,
    lanes: Vec<LaneData<'a>>,
    marks: MarkerColumns<'a>,
    /// Lane, start, end, kind and label.
    spans: Vec<(usize, u64, u64, usize, &'a str)>,
    /// For each record, alternating marker indices and step kinds.
    lives: BTreeMap<String, Vec<usize>>,
    violations: Vec<ViolationData<'a>>,
}

#[derive(Debug, Serialize)]
struct LaneData<'a> {
    name: &'a str,
    heading: &'static str,
}

#[derive(Debug, Default, Serialize)]
struct MarkerColumns<'a> {
    at: Vec<u64>,
    kind: Vec<usize>,
    node: Vec<u16>,
    lanes: Vec<&'a [usize]>,
    text: Vec<&'a str>,
}

#[derive(Debug, Serialize)]
struct ViolationData<'a> {
    invariant: &'a str,
    promise: &'a str,
    seen: &'a str,
    #[serde(rename = "promisedAt")]
    promised_at: Option<usize>,
    #[serde(rename = "seenAt")]
    seen_at: Option<usize>,
    record: Option<String>,
}

fn index_of<T: PartialEq>(all: &[T], one: &T) -> usize {
    all.iter().position(|other| other == one).unwrap_or(0)
}

/// The page's JSON. It contains no `<`, so it cannot close its `<script>` element.
pub(super) fn data(
    view: &TraceView,
    recording: &Recording,
    outcome: &Outcome,
    command: &str,
) -> String {
    let mut marks = MarkerColumns::default();
    for mark in &view.marks {
        marks.at.push(mark.at);
        marks.kind.push(index_of(&MarkerKind::ALL, &mark.kind));
        marks.node.push(mark.node.0);
        marks.lanes.push(&mark.lanes);
        marks.text.push(&mark.text);
    }
    let nodes = view.marks.iter().map(|mark| mark.node.0).max();
    let nodes = (0..=nodes.unwrap_or(0)).map(|node| recording.name(crate::event::NodeId(node)));
    let lives = view.lives.iter().map(|(key, steps)| {
        let steps = steps.iter();
        let steps = steps.flat_map(|step| [step.mark, index_of(&StepKind::ALL, &step.meaning)]);
        (key.to_string(), steps.collect())
    });
    let data = Data {
        command,
        seed: outcome.seed,
        hash: &outcome.hash,
        events: outcome.events,
        end: view.end,
        acknowledged: outcome.acknowledged,
        read: outcome.read,
        faults: &outcome.faults,
        nodes: nodes.collect(),
        kinds: MarkerKind::ALL.iter().map(|kind| kind.name()).collect(),
        meanings: StepKind::ALL.iter().map(|one| one.labels()).collect(),
        span_kinds: SpanKind::ALL.iter().map(|kind| kind.name()).collect(),
        lanes: lanes(view),
        marks,
        spans: view
            .spans
            .iter()
            .map(|span| {
                let kind = index_of(&SpanKind::ALL, &span.kind);
                (span.lane, span.from, span.to, kind, &*span.text)
            })
            .collect(),
        lives: lives.collect(),
        violations: violations(view),
    };
    // `<` can occur only inside JSON strings, where the escape is equivalent.
    serde_json::to_string(&data)
        .unwrap_or_default()
        .replace('<', "\\u003c")
}

fn lanes(view: &TraceView) -> Vec<LaneData<'_>> {
    let lanes = view.lanes.iter().map(|lane| LaneData {
        name: &lane.name,
        heading: lane.kind.heading(),
    });
    lanes.collect()
}

fn violations(view: &TraceView) -> Vec<ViolationData<'_>> {
    let verdicts = view.verdicts.iter().map(|verdict| ViolationData {
        invariant: verdict.invariant,
        promise: verdict.promise,
        seen: &verdict.seen,
        promised_at: verdict.promised_at,
        seen_at: verdict.seen_at,
        record: verdict.record.as_ref().map(ToString::to_string),
    });
    verdicts.collect()
}
