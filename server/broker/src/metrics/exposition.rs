//! Writes the OpenMetrics text format. A scrape of a large node has a hundred thousand lines, so
//! callers encode each label set once and use it for several families.

use std::fmt::{Display, Write as _};

use ottla_core::telemetry::push_label;

use crate::histogram::Latencies;

/// The text of one scrape.
#[derive(Debug, Default)]
pub struct Exposition {
    pub(super) text: String,
    /// The items that each limit has excluded.
    omitted: Vec<(&'static str, usize)>,
}

/// Encodes a label set. Any text is safe as a value.
pub(crate) fn labels(pairs: &[(&str, &str)]) -> String {
    let mut labels = String::new();
    for (name, value) in pairs {
        push_label(&mut labels, name, value);
    }
    labels
}

impl Exposition {
    /// Adds a gauge with one series.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.gauges(name, help).add("", value);
    }

    /// Adds a counter with one series. Its name gets the suffix `_total`.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.counters(name, help).add("", value);
    }

    /// Adds a gauge whose value is 1, and whose labels are the information.
    pub fn info(&mut self, name: &str, help: &str, pairs: &[(&str, &str)]) {
        self.gauges(name, help).add(&labels(pairs), 1);
    }

    /// Ends the text.
    #[must_use]
    pub fn finish(mut self) -> String {
        let omitted = std::mem::take(&mut self.omitted);
        let help = "Items that this scrape omits because of a limit";
        let mut family = self.gauges("ottla_metrics_omitted", help);
        for (limit, count) in omitted {
            family.add(&labels(&[("limit", limit)]), count);
        }
        self.text + "# EOF\n"
    }

    pub(super) fn append(&mut self, other: Self) {
        self.text.push_str(&other.text);
        self.omitted.extend(other.omitted);
    }

    pub(super) fn omit(&mut self, limit: &'static str, count: usize) {
        self.omitted.push((limit, count));
    }

    pub(super) fn gauges(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, "gauge", help, "")
    }

    pub(super) fn counters(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, "counter", help, "_total")
    }

    pub(super) fn histograms(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, "histogram", help, "")
    }

    fn family(&mut self, name: &str, kind: &str, help: &str, suffix: &str) -> Family<'_> {
        let _ = writeln!(self.text, "# HELP {name} {help}.\n# TYPE {name} {kind}");
        Family {
            text: &mut self.text,
            name: format!("{name}{suffix}"),
        }
    }
}

/// The series of one metric.
pub(super) struct Family<'a> {
    text: &'a mut String,
    name: String,
}

impl Family<'_> {
    /// Adds a series. `labels` is a result of [`labels`].
    pub(super) fn add(&mut self, labels: &str, value: impl Display) {
        self.line("", labels, &value);
    }

    pub(super) fn add_histogram(&mut self, labels: &str, latencies: &Latencies) {
        let (name, mut total) = (&self.name, 0);
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, count) in latencies.buckets() {
            let bound: &dyn Display = bound.as_ref().map_or(&"+Inf", |it| it);
            let _ = writeln!(
                self.text,
                "{name}_bucket{{le=\"{bound}\"{comma}{labels}}} {count}"
            );
            total = count;
        }
        self.line("_sum", labels, &latencies.sum_seconds());
        self.line("_count", labels, &total);
    }

    fn line(&mut self, suffix: &str, labels: &str, value: &dyn Display) {
        let name = &self.name;
        let _ = match labels.is_empty() {
            true => writeln!(self.text, "{name}{suffix} {value}"),
            false => writeln!(self.text, "{name}{suffix}{{{labels}}} {value}"),
        };
    }
}
