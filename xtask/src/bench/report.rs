//! Benchmark results: samples, their medians, and the table.

use std::{fmt::Write as _, process::Command};

use serde::Serialize;

use super::{
    contenders::Contender,
    plot,
    rows::{Row, Unit},
    usage::Usage,
};
use crate::process::root;

/// Maximum length of a failure message in the table, in characters.
const FAILURE_CHARS_MAX: usize = 100;

/// One run of a workload on one broker.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Sample {
    /// The main result, in the row's unit.
    pub(super) figure: f64,
    /// Additional named results in the same unit.
    pub(super) also: Vec<(&'static str, f64)>,
    /// The broker's resource use during the run.
    #[serde(flatten)]
    pub(super) used: Usage,
    /// CPU time of the clients during the run.
    pub(super) clients_cpu_seconds: f64,
    /// The broker's peak resident memory.
    pub(super) peak_mib: f64,
    /// The highest latency in each second of a latency row, in milliseconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) timeline: Vec<f64>,
    /// The broker's profile, if profiling was enabled.
    #[serde(skip)]
    pub(super) profile: Option<String>,
}

/// All samples of one broker in a row.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Column {
    pub(super) contender: Contender,
    pub(super) samples: Vec<Sample>,
    /// The reason that this broker's runs were skipped or aborted.
    pub(super) failed: Option<String>,
}

impl Column {
    pub(super) fn new(contender: Contender) -> Self {
        Self {
            contender,
            samples: Vec::new(),
            failed: None,
        }
    }

    fn median(&self, of: impl Fn(&Sample) -> f64) -> f64 {
        median(self.samples.iter().map(of).collect())
    }

    /// Formats the median, minimum and maximum of the main result.
    fn figure(&self, unit: Unit) -> String {
        let (mut min, mut max) = (f64::MAX, 0.0f64);
        for sample in &self.samples {
            (min, max) = (min.min(sample.figure), max.max(sample.figure));
        }
        let middle = self.median(|sample| sample.figure);
        let format_value = |value: f64| match unit {
            // Record counts are shown exactly.
            Unit::Records => format!("{value:.0}"),
            _ => format_short(value),
        };
        let mut text = format!(
            "{} ({}..{})",
            format_value(middle),
            format_value(min),
            format_value(max)
        );
        let first = self.samples.first().map(|sample| &sample.also[..]);
        for (at, (name, _)) in first.unwrap_or_default().iter().enumerate() {
            let value = self.median(|sample| sample.also[at].1);
            let _ = write!(text, ", {name} {}", format_value(value));
        }
        let _ = write!(text, " {}", unit.name());
        text
    }
}

/// The results of one row.
#[derive(Debug, Serialize)]
pub(super) struct Measured {
    id: &'static str,
    name: &'static str,
    target: &'static str,
    #[serde(skip)]
    unit: Unit,
    columns: Vec<Column>,
    /// Baselines: the client without a broker, and the raw device.
    alone: Vec<(&'static str, f64)>,
    /// Bytes of records in one sample.
    moved_bytes: Option<f64>,
    /// Ottla's profile for this row, if profiling was enabled.
    pub(super) profile: Option<String>,
}

impl Measured {
    pub(super) fn new(
        row: &Row,
        columns: Vec<Column>,
        alone: Vec<(&'static str, f64)>,
        moved_bytes: Option<f64>,
    ) -> Self {
        Self {
            id: row.id,
            name: row.name,
            target: row.target,
            unit: row.unit(),
            columns,
            alone,
            moved_bytes,
            profile: None,
        }
    }

    /// The factor by which Ottla is better: the median of the per-pair ratios. `None` if that is
    /// not finite, as when only Ottla's result is zero.
    fn ratio(&self, other: &Column) -> Option<f64> {
        let own = self
            .columns
            .iter()
            .find(|c| c.contender == Contender::Ottla)?;
        let pairs = own.samples.iter().zip(&other.samples);
        let ratios = pairs.map(|(own, other)| self.unit.times_better(own.figure, other.figure));
        Some(median(ratios.collect())).filter(|ratio| ratio.is_finite())
    }

    /// Formats this row as table lines.
    pub(super) fn lines(&self) -> String {
        let mut text = String::new();
        let (id, name, target) = (self.id, self.name, self.target);
        for (at, column) in self.columns.iter().enumerate() {
            let label = match at {
                0 => format!("{id} | {name}: {target}"),
                _ => " | ".to_owned(),
            };
            if let Some(reason) = &column.failed {
                let reason: String = reason
                    .replace(['\n', '|'], " ")
                    .chars()
                    .take(FAILURE_CHARS_MAX)
                    .collect();
                let title = column.contender.title();
                let _ = writeln!(text, "| {label} | {title} | not run: {reason} | | | | | |");
                continue;
            }
            let gigabytes = self.moved_bytes.map(|bytes| bytes / 1e9);
            let per_gigabyte = |of: fn(&Sample) -> f64| {
                gigabytes.map_or_else(String::new, |gb| format!("{:.2}", column.median(of) / gb))
            };
            let ratio = match column.contender {
                Contender::Ottla => None,
                _ => self.ratio(column),
            };
            let _ = writeln!(
                text,
                "| {label} | {} | {} | {} | {} | {} | {:.0} | {} |",
                column.contender.title(),
                column.figure(self.unit),
                per_gigabyte(|sample| sample.used.cpu_seconds),
                per_gigabyte(|sample| sample.clients_cpu_seconds),
                per_gigabyte(|sample| sample.used.written_bytes / 1e9),
                column.median(|sample| sample.peak_mib),
                ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            );
        }
        for (baseline, alone) in &self.alone {
            let (alone, unit) = (format_short(*alone), self.unit.name());
            let _ = writeln!(text, "| | | {baseline} | {alone} {unit} | | | | | |");
        }
        text
    }
}

/// The results of a whole run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    machine: String,
    commit: String,
    command: String,
    pairs: usize,
    rows: Vec<Measured>,
}

impl Report {
    pub(super) fn new(machine: String, arguments: &[String], pairs: usize) -> Self {
        // Omit `--json`, which does not affect the results.
        let mut command = "cargo xtask bench".to_owned();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--json" => drop(arguments.next()),
                argument => {
                    let _ = write!(command, " {argument}");
                }
            }
        }
        Self {
            machine,
            commit: commit(),
            command,
            pairs,
            rows: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, row: Measured) {
        self.rows.push(row);
    }

    pub(super) fn table(&self) -> String {
        let mut text = "| row | workload and Ottla's target | broker | median (min..max) | CPU s/GB | clients' CPU s/GB | GB written/GB | peak MiB | Ottla is better by |\n\
                        | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n"
            .to_owned();
        for row in &self.rows {
            text.push_str(&row.lines());
        }
        text
    }

    /// Formats the Markdown page that `--write` saves.
    pub(super) fn page(&self) -> String {
        format!(
            "# Ottla compared with other brokers\n\
             Generated by `{}` at commit {} (`KLITE` names the klite binary). {}.\n\n\
             Only the default rows warm up Kafka's JVM; docs/performance.md has the method.\n\n\
             Each workload runs {} times on each broker, in alternating order.\n\
             Each broker uses its defaults, so Ottla syncs before it acknowledges acks=all and before a\n\
             consumer sees a record. The client is librdkafka's `rdkafka_performance` (2.16.0). Java rows\n\
             use Kafka's own tools, and the end-to-end row uses its latency tool, which reports\n\
             percentiles in whole milliseconds. CPU and bytes written are per GB of records, summed over\n\
             all brokers. Ratios are medians over the pairs. Brokers and clients share the processors:\n\
             if together they saturate the CPU, the client limits the rate as much as the broker does.\n\
             {}\n{}{}",
            self.command,
            self.commit,
            self.machine,
            self.pairs,
            self.scaled(),
            self.table(),
            self.profiles()
        )
    }

    /// A note that the workloads were scaled, or an empty string.
    fn scaled(&self) -> &'static str {
        match self.command.contains("--scale") {
            true => "Workload sizes are multiplied by `--scale`. Latency rows are not scaled.\n",
            false => "",
        }
    }

    /// Formats Ottla's profile for each row.
    fn profiles(&self) -> String {
        let mut text = String::new();
        for row in &self.rows {
            if let Some(profile) = &row.profile {
                if text.is_empty() {
                    text.push_str(
                        "\n## Where Ottla's time goes\n\
                         Shares of the broker's CPU time, from `perf` in an extra run of each row. `[k]` marks the\n\
                         kernel.\n",
                    );
                }
                let _ = write!(text, "\n`{}`\n```\n{profile}```\n", row.id);
            }
        }
        text
    }

    /// Draws the latency rows, if there are any.
    pub(super) fn plot(&self) -> Option<String> {
        let panels = self.rows.iter().map(|row| {
            let runs = row.columns.iter().flat_map(|column| {
                column
                    .samples
                    .iter()
                    .map(|it| (column.contender, &it.timeline[..]))
            });
            (row.id, Vec::from_iter(runs.filter(|it| !it.1.is_empty())))
        });
        let panels = Vec::from_iter(panels.filter(|it| !it.1.is_empty()));
        (!panels.is_empty()).then(|| plot::svg(&panels))
    }

    /// Formats every sample as JSON.
    pub(super) fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }
}

/// Heading of the page's non-generated section, which explains missed targets.
const REASONS: &str = "\n## Why targets are missed\n";
const PROFILES: &str = "\n## Where Ottla's time goes\n";

/// `page` with the reasons section of `before` after its table.
pub(super) fn with_reasons(page: &str, before: &str) -> String {
    let Some(start) = before.find(REASONS) else {
        return page.to_owned();
    };
    let part = &before[start..];
    let end = part[REASONS.len()..].find("\n## ");
    let part = end.map_or(part, |end| &part[..REASONS.len() + end]);
    let at = page.find(PROFILES).unwrap_or(page.len());
    [&page[..at], part, &page[at..]].concat()
}

/// The measured commit, with a note if the tree has uncommitted changes.
fn commit() -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .current_dir(root())
            .args(arguments)
            .output();
        output.map(|o| String::from_utf8_lossy(&o.stdout).trim().to_owned())
    };
    let Ok(commit) = git(&["rev-parse", "--short", "HEAD"]) else {
        return "unknown".to_owned();
    };
    let own = ["status", "--porcelain", "--", ".", ":!docs"];
    match git(&own).is_ok_and(|changed| changed.is_empty()) {
        true => commit,
        false => format!("{commit} with changes"),
    }
}

/// The median, or 0 for no values.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        n if n % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

/// Formats a value with about three significant digits.
pub(super) fn format_short(value: f64) -> String {
    match value {
        v if v >= 1e6 => format!("{:.2} M", v / 1e6),
        v if v >= 1e4 => format!("{:.0} k", v / 1e3),
        v if v >= 100.0 => format!("{v:.0}"),
        v => format!("{v:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::rows, *};

    fn column(contender: Contender, figures: &[f64]) -> Column {
        let sample = |figure: &f64| Sample {
            figure: *figure,
            also: vec![("p99", figure * 2.0)],
            used: Usage {
                cpu_seconds: 1.0,
                written_bytes: 5e8,
            },
            clients_cpu_seconds: 1.5,
            peak_mib: 60.4,
            timeline: Vec::new(),
            profile: None,
        };
        Column {
            contender,
            samples: figures.iter().map(sample).collect(),
            failed: None,
        }
    }

    #[test]
    fn the_reasons_section_survives_a_new_table() {
        let before = format!("# Page\nold\n{REASONS}why\n{PROFILES}old\n");
        let page = format!("# Page\nnew\n{PROFILES}new\n");
        let merged = with_reasons(&page, &before);
        assert_eq!(
            merged,
            format!("# Page\nnew\n{REASONS}why\n{PROFILES}new\n")
        );
        assert_eq!(with_reasons(&page, &page), page);
    }

    #[test]
    fn row_shows_median_range_costs_and_ratio() {
        let row = rows::of("produce-100").expect("it exists");
        let columns = vec![
            column(Contender::Ottla, &[2e6, 1e6, 3e6]),
            column(Contender::Kafka, &[1e6, 1e6, 1e6]),
        ];
        let measured = Measured::new(row, columns, vec![("the client alone", 2.5e6)], Some(5e8));
        let lines = measured.lines();
        let lines: Vec<_> = lines.lines().collect();
        assert!(
            lines[0].ends_with(
                "| Ottla | 2.00 M (1.00 M..3.00 M), p99 4.00 M records/s | 2.00 | 3.00 | 1.00 | 60 |  |"
            ),
            "{}",
            lines[0]
        );
        assert!(
            lines[1].ends_with("| 2.00 | 3.00 | 1.00 | 60 | 2.00 |"),
            "{}",
            lines[1]
        );
        assert_eq!(
            lines[2],
            "| | | the client alone | 2.50 M records/s | | | | | |"
        );
    }

    #[test]
    fn failed_broker_shows_its_reason_and_other_results_remain() {
        let row = rows::of("start").expect("it exists");
        let mut klite = column(Contender::Klite, &[]);
        klite.failed = Some("exited |\nnothing".into());
        let columns = vec![column(Contender::Ottla, &[10.0]), klite];
        let lines = Measured::new(row, columns, Vec::new(), None).lines();
        assert!(lines.contains("| Ottla | 10.00 "), "{lines}");
        assert!(lines.contains("| klite | not run: exited   nothing | | | | | |"));
    }

    #[test]
    fn lower_is_better_for_time_and_memory() {
        let row = rows::of("start").expect("it exists");
        let columns = vec![
            column(Contender::Ottla, &[10.0]),
            column(Contender::Kafka, &[1500.0]),
        ];
        let measured = Measured::new(row, columns, Vec::new(), None);
        let lines = measured.lines();
        assert!(lines.trim_end().ends_with("| 150.00 |"), "{lines}");
    }

    #[test]
    fn zero_lost_records_has_no_ratio_to_a_nonzero_count() {
        let row = rows::of("cluster-power").expect("it exists");
        let against = |lost| {
            let columns = vec![
                column(Contender::Ottla, &[0.0, 0.0]),
                column(Contender::Kafka, &[lost, lost]),
            ];
            Measured::new(row, columns, Vec::new(), None).lines()
        };
        let lines = against(12_598.0);
        assert!(
            lines.contains("| Ottla | 0 (0..0), p99 0 records |"),
            "{lines}"
        );
        let kafka = "| 12598 (12598..12598), p99 25196 records |  |  |  | 60 |  |";
        assert!(lines.trim_end().ends_with(kafka), "{lines}");
        assert!(against(0.0).trim_end().ends_with("| 60 | 1.00 |"));
    }

    #[test]
    fn median_of_an_even_count_is_the_midpoint() {
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
