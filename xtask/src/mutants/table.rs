//! Formats the mutant results for the terminal and for `target/mutants.md`.

use std::{collections::BTreeMap, fmt::Write as _};

use super::{
    file::{Mutant, SEEDS},
    runner::Verdict,
};

const COLUMNS: [&str; 7] = [
    "mutant",
    "description",
    "caught by",
    "seed",
    "seeds",
    "seconds",
    "faults when shrunk",
];

const HEAD: &str = "# Mutants\n\n";

/// Result rows, keyed by mutant name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    rows: BTreeMap<String, Row>,
}

type Row = [String; COLUMNS.len() - 1];

/// Prefix of the "caught by" cell if the mutant passed all runs, or passed one of its scenarios.
const SURVIVED: &str = "SURVIVED";

fn is_caught(row: &Row) -> bool {
    row[3].parse::<u64>().is_ok() && !row[1].starts_with(SURVIVED)
}

impl Table {
    /// Parses the rows of a saved page.
    pub(super) fn parse(page: &str) -> Self {
        let mut rows = BTreeMap::new();
        for line in page.lines() {
            let Some(line) = line.strip_prefix("| `") else {
                continue;
            };
            let mut cells = line.trim_end_matches('|').split(" | ");
            let name = cells.next().unwrap_or_default().trim_matches('`');
            let cells: Vec<String> = cells.map(|cell| cell.trim().to_owned()).collect();
            if let Ok(row) = Row::try_from(cells) {
                rows.insert(name.to_owned(), row);
            }
        }
        Self { rows }
    }

    /// Removes the rows of mutants that are not in `mutants`.
    pub(super) fn keep_only(&mut self, mutants: &[Mutant]) {
        self.rows
            .retain(|name, _| mutants.iter().any(|mutant| mutant.name == *name));
    }

    /// Whether the mutant was caught when it last ran.
    pub(super) fn has_caught(&self, mutant: &Mutant) -> bool {
        self.rows.get(&mutant.name).is_some_and(is_caught)
    }

    /// Sets a mutant's row.
    pub(super) fn set(&mut self, mutant: &Mutant, verdict: &Verdict) {
        let none = || "-".to_owned();
        let [caught, seed, seeds, seconds, faults] = match verdict {
            Verdict::NotApplied(_) => ["NOT APPLIED".to_owned(), none(), none(), none(), none()],
            Verdict::NotBuilt(_) => ["NOT BUILT".to_owned(), none(), none(), none(), none()],
            Verdict::Survived { seeds, seconds } => [
                SURVIVED.to_owned(),
                none(),
                seeds.to_string(),
                seconds.to_string(),
                none(),
            ],
            Verdict::Tested { test, seconds } => [
                format!("the test `{test}`"),
                none(),
                "1".to_owned(),
                seconds.to_string(),
                none(),
            ],
            Verdict::Caught(catch) => {
                let names = catch.invariants.join(", ");
                let shrunk_before = || self.rows.get(&mutant.name).map(|row| row[5].clone());
                let faults = catch.faults.map(|faults| faults.to_string());
                [
                    match (&catch.passed_scenarios[..], catch.expected) {
                        ([], true) => names,
                        ([], false) => format!("({names})"),
                        (scenarios, _) => format!("{SURVIVED} {}", scenarios.join(", ")),
                    },
                    match &catch.scenario {
                        Some(scenario) => format!("{} of {scenario}", catch.seed),
                        None => catch.seed.to_string(),
                    },
                    catch.seeds.to_string(),
                    catch.seconds.to_string(),
                    faults.or_else(shrunk_before).unwrap_or_else(none),
                ]
            }
        };
        // A vertical bar would end the Markdown cell.
        let description = mutant.description.replace('|', "/");
        let row = [description, caught, seed, seeds, seconds, faults];
        self.rows.insert(mutant.name.clone(), row);
    }

    /// Formats the Markdown page.
    pub(super) fn page(&self) -> String {
        let mut text = format!("{HEAD}{}\n\n", self.summary());
        let _ = writeln!(text, "| {} |", COLUMNS.join(" | "));
        let _ = writeln!(text, "|{}", " --- |".repeat(COLUMNS.len()));
        for (name, row) in &self.rows {
            let _ = writeln!(text, "| `{name}` | {} |", row.join(" | "));
        }
        text
    }

    /// Formats the table for a terminal, without the descriptions.
    pub(super) fn text(&self) -> String {
        let mut lines = vec![[0, 2, 3, 4, 5, 6].map(|column| COLUMNS[column].to_owned())];
        for (name, [_, caught, seed, seeds, seconds, faults]) in &self.rows {
            let cells = [name, caught, seed, seeds, seconds, faults];
            lines.push(cells.map(Clone::clone));
        }
        let width = |at: usize| lines.iter().map(|line| line[at].len()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
        let mut text = String::new();
        for line in &lines {
            let cells = line.iter().zip(&widths);
            let cells: Vec<String> = cells
                .map(|(cell, width)| format!("{cell:width$}"))
                .collect();
            let _ = writeln!(text, "{}", cells.join("  ").trim_end());
        }
        text + &self.summary()
    }

    fn summary(&self) -> String {
        let number = |text: &String| text.parse::<u64>().ok();
        let caught: Vec<&Row> = self.rows.values().filter(|row| is_caught(row)).collect();
        let within_budget = |row: &&&Row| number(&row[3]).is_some_and(|seeds| seeds <= SEEDS);
        // Example applications have no scenario to shrink.
        let shrunk = || caught.iter().filter_map(|row| number(&row[5]));
        format!(
            "{} of {} mutants are caught, {} within {SEEDS} seeds; {} of {} failures shrink to three faults or fewer.",
            caught.len(),
            self.rows.len(),
            caught.iter().filter(within_budget).count(),
            shrunk().filter(|faults| *faults <= 3).count(),
            shrunk().count(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::runner::Catch;

    fn mutant(name: &str) -> Mutant {
        let text = "description='A | b.'\nfile='f'\nfind='x'\nreplace=''\ninvariant='lost_write'";
        Mutant::parse(name, text).expect("the input is valid")
    }

    fn catch() -> Catch {
        Catch {
            invariants: vec!["lost_write".into(), "vanished_read".into()],
            expected: true,
            scenario: None,
            seed: 12,
            seeds: 12,
            seconds: 3,
            passed_scenarios: Vec::new(),
            faults: Some(1),
        }
    }

    #[test]
    fn mutant_that_passes_one_of_its_scenarios_is_not_counted_as_caught() {
        let mut table = Table::default();
        let mut catch = catch();
        catch.passed_scenarios.push("scenarios/a.toml".into());
        table.set(&mutant("one"), &Verdict::Caught(catch));
        let page = table.page();
        assert!(page.contains("0 of 1 mutants are caught"), "{page}");
        assert!(page.contains("| SURVIVED scenarios/a.toml |"), "{page}");
    }

    #[test]
    fn run_without_shrinking_keeps_the_previous_fault_count() {
        let mut table = Table::default();
        table.set(&mutant("one"), &Verdict::Caught(catch()));
        let mut again = catch();
        (again.seed, again.faults) = (13, None);
        table.set(&mutant("one"), &Verdict::Caught(again));
        assert!(table.page().ends_with("| 13 | 12 | 3 | 1 |\n"));
    }

    #[test]
    fn page_round_trips_and_updates_keep_other_rows() {
        let mut table = Table::default();
        let caught = Verdict::Caught(catch());
        table.set(&mutant("one"), &caught);
        let survived = Verdict::Survived {
            seeds: 200,
            seconds: 40,
        };
        table.set(&mutant("two"), &survived);
        let page = table.page();
        assert!(
            page.contains("1 of 2 mutants are caught, 1 within 200 seeds; 1 of 1 failures shrink")
        );
        let mut again = Table::parse(&page);
        assert_eq!(again, table);
        let caught_before = ["one", "two", "new"].map(|name| again.has_caught(&mutant(name)));
        assert_eq!(caught_before, [true, false, false]);
        again.set(&mutant("two"), &caught);
        assert!(again.text().contains("2 of 2 mutants are caught"));
        again.keep_only(&[mutant("two")]);
        assert!(again.text().contains("1 of 1 mutants are caught"));
    }
}
