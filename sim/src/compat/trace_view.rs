//! Deprecated names of `trace_view`.

use crate::{
    event::Recording,
    trace_view::{StepKind, TraceView},
};

#[deprecated(note = "use `trace_view`")]
#[doc(hidden)]
pub mod picture {
    use crate::trace_view;
    pub use crate::trace_view::{Lane, LaneKind, RecordKey, Span, SpanKind, Step, page};

    #[deprecated(note = "use `trace_view::TraceView`")]
    #[doc(hidden)]
    pub type Picture = trace_view::TraceView;

    #[deprecated(note = "use `trace_view::TraceViewOptions`")]
    #[doc(hidden)]
    pub type PictureOptions = trace_view::TraceViewOptions;

    #[deprecated(note = "use `trace_view::Marker`")]
    #[doc(hidden)]
    pub type Mark = trace_view::Marker;

    #[deprecated(note = "use `trace_view::MarkerKind`")]
    #[doc(hidden)]
    pub type Kind = trace_view::MarkerKind;

    #[deprecated(note = "use `trace_view::StepKind`")]
    #[doc(hidden)]
    pub type Meaning = trace_view::StepKind;

    #[deprecated(note = "use `trace_view::ViolationView`")]
    #[doc(hidden)]
    pub type Verdict = trace_view::ViolationView;
}

impl TraceView {
    #[deprecated(note = "use `record_trace`")]
    #[doc(hidden)]
    pub fn life(&self, recording: &Recording, wanted: &str) -> Result<Vec<String>, String> {
        self.record_trace(recording, wanted)
    }
}

impl StepKind {
    #[deprecated(note = "use `labels`")]
    #[doc(hidden)]
    #[must_use]
    pub fn words(self) -> (&'static str, &'static str) {
        self.labels()
    }
}
