//! What became of the mutants, as text and as `docs/mutants.md`.

use std::{collections::BTreeMap, fmt::Write as _};

use super::{
    file::{Mutant, SEEDS},
    trial::Verdict,
};

const COLUMNS: [&str; 7] = [
    "mutant",
    "what it breaks",
    "caught by",
    "seed",
    "seeds",
    "seconds",
    "faults when shrunk",
];

const HEAD: &str = "\
# Mutants

Bugs planted in the broker and its client, one at a time, and what the simulator made of each. This
page is made by `cargo xtask mutants --write`, which tries the files of `mutants/`; `--dir` takes a
folder from anywhere, names choose among them, `--list` says what they are. A mutant that survives is
a hole in the checks or in the workloads.

A file holds, in TOML: `says` (the bug, in one sentence), `file` (from the root of the tree), `find`
(a piece of its text that is there once) and `replace`, `invariant` (the name of what should catch it,
or a list of which one should), and if wanted `scenario` (a file that should fail, run before the
fuzzing), `stories` (other scenarios that must fail with it: each of `scenarios/` is named by some
mutant), `scenario_seeds` (with seed 1 and on up to this one; 20), `seeds` (the budget, 200) and `cluster` (whether they draw clusters
of several nodes); or `example` (an application of `sim/examples/` that should fail, in place of all that). Where no run that the
simulator has time for would show it, `test` names the `package` and `path` of a unit test that should fail, in place of
`invariant`. Text of several lines stands between `'''`.

All of them are in one simulator, each in a second body of its function, and one is alive at a time; what cannot
be there is built by itself. A seed is one of `cargo sim fuzz`, or that of the scenario which is named; the seconds
are without the build. What stands in brackets is not among the invariants that the mutant's file names, but
failed. One that a story which it names lets pass is not counted as caught. With `--no-shrink` the last column stays
as it was.

What catches a mutant by luck stops doing so when the broker's timing changes. Run all of them before a release.

";

/// Rows by mutant; without the mutant's name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    rows: BTreeMap<String, Row>,
}

type Row = [String; COLUMNS.len() - 1];

/// How the second cell of a row begins whose mutant passed all runs, or the runs of a story that it names.
const SURVIVED: &str = "SURVIVED";

impl Table {
    /// Reads the rows of a page.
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

    /// Forgets the rows of all other mutants.
    pub(super) fn keep_only(&mut self, mutants: &[Mutant]) {
        self.rows
            .retain(|name, _| mutants.iter().any(|mutant| mutant.name == *name));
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
                    match (&catch.unbroken[..], catch.expected) {
                        ([], true) => names,
                        ([], false) => format!("({names})"),
                        (stories, _) => format!("{SURVIVED} {}", stories.join(", ")),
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
        // A bar would end the cell.
        let says = mutant.says.replace('|', "/");
        let row = [says, caught, seed, seeds, seconds, faults];
        self.rows.insert(mutant.name.clone(), row);
    }

    /// The page of the documentation.
    pub(super) fn page(&self) -> String {
        let mut text = format!("{HEAD}{}\n\n", self.summary());
        let _ = writeln!(text, "| {} |", COLUMNS.join(" | "));
        let _ = writeln!(text, "|{}", " --- |".repeat(COLUMNS.len()));
        for (name, row) in &self.rows {
            let _ = writeln!(text, "| `{name}` | {} |", row.join(" | "));
        }
        text
    }

    /// The table for a terminal, without the sentences.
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
        let is_caught = |row: &&Row| number(&row[3]).is_some() && !row[1].starts_with(SURVIVED);
        let caught: Vec<&Row> = self.rows.values().filter(is_caught).collect();
        let soon = |row: &&&Row| number(&row[3]).is_some_and(|seeds| seeds <= SEEDS);
        // The examples' own simulations have no story that could be shrunk.
        let shrunk = || caught.iter().filter_map(|row| number(&row[5]));
        format!(
            "{} of {} mutants are caught, {} within {SEEDS} seeds; {} of {} stories shrink to three faults or fewer.",
            caught.len(),
            self.rows.len(),
            caught.iter().filter(soon).count(),
            shrunk().filter(|faults| *faults <= 3).count(),
            shrunk().count(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::trial::Catch;

    fn mutant(name: &str) -> Mutant {
        let text = "says='A | b.'\nfile='f'\nfind='x'\nreplace=''\ninvariant='lost_write'";
        Mutant::parse(name, text).expect("it is right")
    }

    fn catch() -> Catch {
        Catch {
            invariants: vec!["lost_write".into(), "vanished_read".into()],
            expected: true,
            scenario: None,
            seed: 12,
            seeds: 12,
            seconds: 3,
            unbroken: Vec::new(),
            faults: Some(1),
        }
    }

    #[test]
    fn a_mutant_that_one_of_its_stories_lets_pass_is_not_counted_as_caught() {
        let mut table = Table::default();
        let mut catch = catch();
        catch.unbroken.push("scenarios/a.toml".into());
        table.set(&mutant("one"), &Verdict::Caught(catch));
        let page = table.page();
        assert!(page.contains("0 of 1 mutants are caught"), "{page}");
        assert!(page.contains("| SURVIVED scenarios/a.toml |"), "{page}");
    }

    #[test]
    fn a_run_without_shrinking_keeps_how_small_the_story_became_before() {
        let mut table = Table::default();
        table.set(&mutant("one"), &Verdict::Caught(catch()));
        let mut again = catch();
        (again.seed, again.faults) = (13, None);
        table.set(&mutant("one"), &Verdict::Caught(again));
        assert!(table.page().ends_with("| 13 | 12 | 3 | 1 |\n"));
    }

    #[test]
    fn a_page_is_read_back_and_its_other_rows_stay() {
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
            page.contains("1 of 2 mutants are caught, 1 within 200 seeds; 1 of 1 stories shrink")
        );
        let mut again = Table::parse(&page);
        assert_eq!(again, table);
        again.set(&mutant("two"), &caught);
        assert!(again.text().contains("2 of 2 mutants are caught"));
        again.keep_only(&[mutant("two")]);
        assert!(again.text().contains("1 of 1 mutants are caught"));
    }
}
