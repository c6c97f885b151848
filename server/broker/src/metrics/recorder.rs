//! The flight recorder's metrics.

use ottla_core::recorder::Stats;

use super::Exposition;
use crate::recorder::Recorder;

pub(crate) fn write(recorder: &Recorder, out: &mut Exposition) {
    let (streams, written_bytes) = recorder.stats().unwrap_or_default();
    let sum = |of: fn(&Stats) -> u64| streams.iter().map(of).sum::<u64>();
    out.counter(
        "ottla_recorder_inputs",
        "Inputs of the recorded state machines",
        sum(|it| it.inputs),
    );
    out.counter(
        "ottla_recorder_dropped_inputs",
        "Inputs that are missing from the recording",
        sum(|it| it.dropped_inputs),
    );
    out.counter(
        "ottla_recorder_snapshots",
        "Snapshots that the flight recorder has taken",
        sum(|it| it.snapshots),
    );
    out.counter(
        "ottla_recorder_written_bytes",
        "Bytes that the flight recorder has written",
        written_bytes,
    );
    out.gauge(
        "ottla_recorder_oversized_machines",
        "State machines that are too large for ottla.recorder.bytes",
        sum(|it| it.oversized_machines),
    );
}
