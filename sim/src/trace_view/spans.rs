//! States with a duration: processes, faults, leadership and assignments.

use std::collections::BTreeMap;

/// An interval in a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The lane's index.
    pub lane: usize,
    /// The start, in virtual nanoseconds.
    pub from: u64,
    /// The end, in virtual nanoseconds.
    pub to: u64,
    /// Determines how the span is drawn.
    pub kind: SpanKind,
    /// The label shown on the span.
    pub text: String,
}

/// The state that a span represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpanKind {
    /// The process is not ready yet.
    Starting,
    /// The process is running.
    Up,
    /// The node has no process.
    Down,
    /// A fault is active.
    Fault,
    /// The replica is in log recovery.
    Recovering,
    /// The replica is leader.
    Leading,
    /// The member owns partitions.
    Holding,
}

impl SpanKind {
    /// All variants. The page's JSON refers to them by index.
    pub const ALL: [Self; 7] = [
        Self::Starting,
        Self::Up,
        Self::Down,
        Self::Fault,
        Self::Recovering,
        Self::Leading,
        Self::Holding,
    ];

    /// The label, which the page's script matches.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Up => "up",
            Self::Down => "down",
            Self::Fault => "fault",
            Self::Recovering => "recovering",
            Self::Leading => "leading",
            Self::Holding => "holding",
        }
    }
}

/// Collects spans. A lane has at most one open span per key.
#[derive(Debug, Default)]
pub(super) struct Spans {
    open: BTreeMap<(usize, String), (u64, SpanKind, String)>,
    done: Vec<Span>,
}

impl Spans {
    /// Opens a span, and closes any open span with the same key.
    pub(super) fn begin(
        &mut self,
        at: u64,
        lane: usize,
        key: &str,
        kind: SpanKind,
        text: impl Into<String>,
    ) {
        self.end(at, lane, key);
        self.open
            .insert((lane, key.to_owned()), (at, kind, text.into()));
    }

    /// Closes a span, if it is open.
    pub(super) fn end(&mut self, at: u64, lane: usize, key: &str) {
        if let Some((from, kind, text)) = self.open.remove(&(lane, key.to_owned())) {
            self.done.push(Span {
                lane,
                from,
                to: at,
                kind,
                text,
            });
        }
    }

    /// Closes all spans of one kind.
    pub(super) fn end_all(&mut self, at: u64, kind: SpanKind) {
        let open: Vec<(usize, String)> = self
            .open
            .iter()
            .filter(|(_, (_, of, _))| *of == kind)
            .map(|(id, _)| id.clone())
            .collect();
        for (lane, key) in open {
            self.end(at, lane, &key);
        }
    }

    /// Changes the label of an open span.
    pub(super) fn rename(&mut self, lane: usize, key: &str, text: String) {
        if let Some((_, _, old)) = self.open.get_mut(&(lane, key.to_owned())) {
            *old = text;
        }
    }

    /// Closes the open spans at `at` and returns all spans.
    pub(super) fn finish(mut self, at: u64) -> Vec<Span> {
        for kind in SpanKind::ALL {
            self.end_all(at, kind);
        }
        self.done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_ends_at_the_next_span_with_its_key_or_at_the_end_of_the_run() {
        let mut spans = Spans::default();
        spans.begin(1, 0, "process", SpanKind::Up, "process 0");
        spans.begin(2, 0, "cut", SpanKind::Fault, "cut");
        spans.begin(5, 0, "process", SpanKind::Down, "killed");
        spans.end_all(7, SpanKind::Fault);
        spans.end(8, 0, "cut");
        let spans = spans.finish(9);
        let actual = spans.iter().map(|span| (&*span.text, span.from, span.to));
        let actual: Vec<_> = actual.collect();
        assert_eq!(
            actual,
            [("process 0", 1, 5), ("cut", 2, 7), ("killed", 5, 9)]
        );
    }
}
