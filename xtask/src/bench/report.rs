//! What was measured: samples, their medians, and the table.

use std::{fmt::Write as _, process::Command};

use serde::Serialize;

use super::{
    contenders::Contender,
    rows::{Row, Unit},
    usage::Usage,
};
use crate::process::root;

/// Letters of a failure that stand in the table.
const WHY_MAX: usize = 100;

/// One load on one broker.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Sample {
    /// In the row's unit.
    pub(super) figure: f64,
    /// Further figures in the same unit, with their names.
    pub(super) also: Vec<(&'static str, f64)>,
    /// What the broker used for it.
    #[serde(flatten)]
    pub(super) used: Usage,
    /// What the clients used.
    pub(super) clients_cpu_seconds: f64,
    /// The most memory the broker ever had.
    pub(super) peak_mib: f64,
    /// Where it spent its time, if that was looked at.
    #[serde(skip)]
    pub(super) profile: Option<String>,
}

/// All samples of one broker in a row.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Column {
    pub(super) contender: Contender,
    pub(super) samples: Vec<Sample>,
    /// Why there are no more.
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

    /// The figure's median, least and most.
    fn figure(&self, unit: Unit) -> String {
        let (mut least, mut most) = (f64::MAX, 0.0f64);
        for sample in &self.samples {
            (least, most) = (least.min(sample.figure), most.max(sample.figure));
        }
        let middle = self.median(|sample| sample.figure);
        let told = |value: f64| match unit {
            // Each of them counts.
            Unit::Records => format!("{value:.0}"),
            _ => short(value),
        };
        let mut text = format!("{} ({}..{})", told(middle), told(least), told(most));
        let first = self.samples.first().map(|sample| &sample.also[..]);
        for (at, (name, _)) in first.unwrap_or_default().iter().enumerate() {
            let value = self.median(|sample| sample.also[at].1);
            let _ = write!(text, ", {name} {}", told(value));
        }
        let _ = write!(text, " {}", unit.name());
        text
    }
}

/// A row, done.
#[derive(Debug, Serialize)]
pub(super) struct Measured {
    id: &'static str,
    name: &'static str,
    target: &'static str,
    #[serde(skip)]
    unit: Unit,
    columns: Vec<Column>,
    /// What the client does without any broker, and the device without both.
    alone: Vec<(&'static str, f64)>,
    /// Bytes of records in one sample.
    moved_bytes: Option<f64>,
    /// Where Ottla spends its time in it, if that was looked at.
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

    /// How many times better Ottla is: the median over the pairs, each of which ran at one time. None if it cannot be
    /// told in numbers, as that of nothing to something.
    fn ratio(&self, other: &Column) -> Option<f64> {
        let own = self
            .columns
            .iter()
            .find(|c| c.contender == Contender::Ottla)?;
        let pairs = own.samples.iter().zip(&other.samples);
        let ratios = pairs.map(|(own, other)| self.unit.times_better(own.figure, other.figure));
        Some(median(ratios.collect())).filter(|ratio| ratio.is_finite())
    }

    /// Its lines of the table.
    pub(super) fn lines(&self) -> String {
        let mut text = String::new();
        let (id, name, target) = (self.id, self.name, self.target);
        for (at, column) in self.columns.iter().enumerate() {
            let says = match at {
                0 => format!("{id} | {name}: {target}"),
                _ => " | ".to_owned(),
            };
            if let Some(why) = &column.failed {
                let why: String = why
                    .replace(['\n', '|'], " ")
                    .chars()
                    .take(WHY_MAX)
                    .collect();
                let title = column.contender.title();
                let _ = writeln!(text, "| {says} | {title} | not done: {why} | | | | | |");
                continue;
            }
            let gigabytes = self.moved_bytes.map(|bytes| bytes / 1e9);
            let each = |of: fn(&Sample) -> f64| {
                gigabytes.map_or_else(String::new, |gb| format!("{:.2}", column.median(of) / gb))
            };
            let ratio = match column.contender {
                Contender::Ottla => None,
                _ => self.ratio(column),
            };
            let _ = writeln!(
                text,
                "| {says} | {} | {} | {} | {} | {} | {:.0} | {} |",
                column.contender.title(),
                column.figure(self.unit),
                each(|sample| sample.used.cpu_seconds),
                each(|sample| sample.clients_cpu_seconds),
                each(|sample| sample.used.written_bytes / 1e9),
                column.median(|sample| sample.peak_mib),
                ratio.map_or_else(String::new, |ratio| format!("{ratio:.2}")),
            );
        }
        for (who, alone) in &self.alone {
            let (alone, unit) = (short(*alone), self.unit.name());
            let _ = writeln!(text, "| | | {who} | {alone} {unit} | | | | | |");
        }
        text
    }
}

/// Everything that was measured in one run.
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
        // Where the figures went says nothing about them.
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
        let mut text = "| row | load, and what is wanted of Ottla | broker | median (least..most) | CPU s/GB | clients' CPU s/GB | GB written/GB | peak MiB | Ottla is better by |\n\
                        | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n"
            .to_owned();
        for row in &self.rows {
            text.push_str(&row.lines());
        }
        text
    }

    /// The page that is kept.
    pub(super) fn page(&self) -> String {
        format!(
            "# Ottla beside other brokers\n\
             Made by `{}` of commit {} (`KLITE` names the klite binary). {}.\n\n\
             Each run starts a new JVM for Kafka, so the ratios overstate Ottla against a warmed-up Kafka.\n\n\
             Every load runs {} times on each broker in turn, from an empty directory, the order turned round each\n\
             time; each broker has its own defaults, so Ottla syncs before it acknowledges acks=all, and before a\n\
             consumer sees a record. The client is librdkafka's `rdkafka_performance` (2.12.1), Kafka's own\n\
             `producer-perf` where a row says Java, and its latency tool for end-to-end, which tells percentiles in\n\
             whole milliseconds. CPU and bytes written are for each GB of records, of all brokers where there are three; ratios are medians over the pairs. Brokers and clients share the processors:\n\
             where the CPU seconds of both fill the time, the client holds the rate back as much as the broker.\n\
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

    /// That the loads were not as large as the rows say.
    fn scaled(&self) -> &'static str {
        match self.command.contains("--scale") {
            true => {
                "Loads have the part of their size that `--scale` says: 10 GB are 5 with 0.5. Where single records are timed it\nleaves their number as it is.\n"
            }
            false => "",
        }
    }

    /// Where Ottla's time goes, row by row.
    fn profiles(&self) -> String {
        let mut text = String::new();
        for row in &self.rows {
            if let Some(profile) = &row.profile {
                if text.is_empty() {
                    text.push_str(
                        "\n## Where Ottla's time goes\n\
                         What Linux's `perf` saw in a further run of each row: shares of the broker's own processor time, `[k]` in the\n\
                         kernel.\n",
                    );
                }
                let _ = write!(text, "\n`{}`\n```\n{profile}```\n", row.id);
            }
        }
        text
    }

    /// Every figure.
    pub(super) fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }
}

/// The section of the page that is not generated: the reasons behind the figures.
const REASONS: &str = "\n## What holds back where a target is missed\n";
const PROFILES: &str = "\n## Where Ottla's time goes\n";

/// `page` with the reasons section of `before` after its table.
pub(super) fn with_reasons(page: &str, before: &str) -> String {
    let Some(begins) = before.find(REASONS) else {
        return page.to_owned();
    };
    let part = &before[begins..];
    let ends = part[REASONS.len()..].find("\n## ");
    let part = ends.map_or(part, |ends| &part[..REASONS.len() + ends]);
    let at = page.find(PROFILES).unwrap_or(page.len());
    [&page[..at], part, &page[at..]].concat()
}

/// The commit that was measured, and whether something was not committed.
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

/// The one in the middle, or what lies between the two there.
pub(super) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        n if n % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

/// Three digits that count.
fn short(value: f64) -> String {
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
        let kept = with_reasons(&page, &before);
        assert_eq!(kept, format!("# Page\nnew\n{REASONS}why\n{PROFILES}new\n"));
        assert_eq!(with_reasons(&page, &page), page);
    }

    #[test]
    fn a_row_tells_medians_spread_costs_and_how_many_times_better() {
        let row = rows::of("produce-100").expect("it is there");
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
    fn a_broker_that_could_not_do_it_says_so_and_the_others_stand() {
        let row = rows::of("start").expect("it is there");
        let mut klite = column(Contender::Klite, &[]);
        klite.failed = Some("it said |\nnothing".into());
        let columns = vec![column(Contender::Ottla, &[10.0]), klite];
        let lines = Measured::new(row, columns, Vec::new(), None).lines();
        assert!(lines.contains("| Ottla | 10.00 "), "{lines}");
        assert!(lines.contains("| klite | not done: it said   nothing | | | | | |"));
    }

    #[test]
    fn less_is_better_where_time_or_memory_counts() {
        let row = rows::of("start").expect("it is there");
        let columns = vec![
            column(Contender::Ottla, &[10.0]),
            column(Contender::Kafka, &[1500.0]),
        ];
        let measured = Measured::new(row, columns, Vec::new(), None);
        let lines = measured.lines();
        assert!(lines.trim_end().ends_with("| 150.00 |"), "{lines}");
    }

    #[test]
    fn no_lost_record_is_told_as_none_and_has_no_ratio_to_many() {
        let row = rows::of("cluster-power").expect("it is there");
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
    fn medians_of_even_counts_lie_between() {
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
