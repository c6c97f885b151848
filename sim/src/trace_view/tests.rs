//! Tests of the trace view of the scripted run in `fixture`.

use super::{
    LaneKind, MarkerKind, SpanKind, StepKind, TraceView, fixture, record_trace::RecordKey,
};
use crate::event::Recording;

fn build_view() -> (Recording, TraceView) {
    let recording = fixture::recording();
    let violations = fixture::violations(&recording);
    let view = TraceView::new(&recording, &violations, false);
    (recording, view)
}

fn step_kinds(view: &TraceView, sequence: u64) -> Vec<StepKind> {
    let key = RecordKey {
        partition: "t-0".into(),
        record: fixture::record(sequence),
    };
    let steps = view.lives.of(&key);
    steps.iter().map(|step| step.meaning).collect()
}

#[test]
fn each_node_partition_and_group_has_a_lane() {
    let (_, view) = build_view();
    let lanes: Vec<(LaneKind, &str)> = view
        .lanes
        .iter()
        .map(|lane| (lane.kind, lane.name.split('<').next().unwrap_or("")))
        .collect();
    assert_eq!(
        lanes,
        [
            (LaneKind::World, "world"),
            (LaneKind::Broker, "broker"),
            (LaneKind::Partition, "t-0"),
            (LaneKind::Client, "producer1"),
            (LaneKind::Client, "consumer1"),
            (LaneKind::Group, "readers"),
            (LaneKind::Judge, "judge"),
        ]
    );
}

#[test]
fn surviving_record_is_traced_from_send_to_final_read() {
    let (_, view) = build_view();
    let expected = [
        StepKind::Sent,
        StepKind::Written,
        StepKind::Synced,
        StepKind::Acknowledged,
        StepKind::Read,
        StepKind::Committed,
        StepKind::Found,
    ];
    assert_eq!(step_kinds(&view, 0), expected);
}

#[test]
fn unsynced_record_is_lost_in_the_power_loss_and_missing_from_the_final_read() {
    let (_, view) = build_view();
    let expected = [
        StepKind::Sent,
        StepKind::Written,
        StepKind::Acknowledged,
        StepKind::Lost,
        StepKind::Missing,
    ];
    assert_eq!(step_kinds(&view, 1), expected);
}

#[test]
fn power_loss_appears_in_the_lanes_of_partitions_that_lost_data() {
    let (_, view) = build_view();
    let lost = view
        .marks
        .iter()
        .find(|mark| mark.kind == MarkerKind::Fault);
    let lanes = lost.map(|mark| mark.lanes.clone()).unwrap_or_default();
    let names: Vec<&str> = lanes.iter().map(|lane| &*view.lanes[*lane].name).collect();
    assert_eq!(names, ["broker", "t-0"]);
}

#[test]
fn leader_span_has_the_written_epoch_and_ends_with_the_process() {
    let (_, view) = build_view();
    let spans: Vec<(SpanKind, &str, &str)> = view
        .spans
        .iter()
        .map(|span| (span.kind, &*view.lanes[span.lane].name, &*span.text))
        .collect();
    assert!(spans.contains(&(SpanKind::Leading, "t-0", "leader, epoch 4")));
    assert!(spans.contains(&(SpanKind::Down, "broker", "no power")));
}

#[test]
fn lost_write_shows_the_guarantee_the_acknowledgement_and_the_observation() {
    let (recording, view) = build_view();
    let lost = &view.verdicts[0];
    assert_eq!(lost.invariant, "lost_write");
    assert_eq!(
        lost.record.as_ref().map(ToString::to_string).as_deref(),
        Some("p1#1@t-0")
    );
    let kind = |mark: Option<usize>| mark.map(|mark| view.marks[mark].kind);
    assert_eq!(kind(lost.promised_at), Some(MarkerKind::Acknowledged));
    assert_eq!(kind(lost.seen_at), Some(MarkerKind::Final));
    let lines = view.violations(&recording, "cargo sim replay --seed 1");
    assert!(lines[1].contains("acknowledged with acks=all"), "{lines:?}");
    assert!(
        lines[2].contains("acknowledged p1#1 in t-0 at 1"),
        "{lines:?}"
    );
    let command = "cargo sim replay --seed 1 --record 'p1#1@t-0'";
    assert!(
        lines.iter().any(|line| line.ends_with(command)),
        "{lines:?}"
    );
}

#[test]
fn record_and_lane_print_as_lines_and_unknown_names_get_a_hint() {
    let (recording, view) = build_view();
    let trace = view.record_trace(&recording, "p1#0").unwrap();
    assert_eq!(trace.len(), 8);
    assert!(trace[2].contains("offset 0 written to"), "{trace:?}");
    let lane = view.lane(&recording, "t-0").unwrap();
    assert!(
        lane.iter().all(|line| !line.contains("process")),
        "{lane:?}"
    );
    let error_of = |result: Result<Vec<String>, String>| result.unwrap_err();
    assert!(error_of(view.record_trace(&recording, "p9#9")).contains("p1#0@t-0"));
    assert!(error_of(view.record_trace(&recording, "9")).contains("p1001#17"));
    assert!(error_of(view.lane(&recording, "x")).contains("broker"));
}

/// Asserts nothing: `cargo xtask interop picture` opens the written page in a browser.
#[test]
#[ignore = "writes a page to the path in OTTLA_PICTURE"]
fn write_fixture_page_for_the_browser_test() {
    let file = std::env::var_os("OTTLA_PICTURE").expect("OTTLA_PICTURE is the page to write");
    std::fs::write(file, fixture::page()).unwrap();
}

#[test]
fn marker_kinds_are_listed_once() {
    for (index, kind) in MarkerKind::ALL.iter().enumerate() {
        assert!(MarkerKind::ALL[..index].iter().all(|other| other != kind));
    }
}
