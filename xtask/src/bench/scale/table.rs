//! The results of a run, and their table.

use std::fmt::Write as _;

use crate::bench::report::format_short;

/// Named results, in the order of their steps. Lower is better.
#[derive(Debug, Default)]
pub(super) struct Figures(Vec<(&'static str, Option<f64>)>);

impl Figures {
    pub(super) fn add(&mut self, step: &'static str, figure: f64) {
        self.0.push((step, Some(figure)));
    }

    /// Records a step that the system does not have.
    pub(super) fn skip(&mut self, step: &'static str) {
        self.0.push((step, None));
    }
}

/// A Markdown table with a column for each titled run, and a line for each step that any reached.
pub(super) fn table(title: &str, columns: &[(String, Figures)]) -> String {
    let titles = Vec::from_iter(columns.iter().map(|(title, _)| title.as_str()));
    let rule = " --- |".repeat(columns.len() + 1);
    let mut text = format!("| {title} | {} |\n|{rule}\n", titles.join(" | "));
    let longest = columns.iter().map(|it| &it.1.0).max_by_key(|it| it.len());
    for (at, (step, _)) in longest.into_iter().flatten().enumerate() {
        let cell = |(_, figures): &(_, Figures)| match figures.0.get(at) {
            Some((_, Some(figure))) => format_short(*figure),
            Some((_, None)) => "n/a".to_owned(),
            None => "not finished".to_owned(),
        };
        let cells = Vec::from_iter(columns.iter().map(cell));
        let _ = writeln!(text, "| {step} | {} |", cells.join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_steps_differ_from_unfinished_ones() {
        let (mut ottla, mut kafka) = (Figures::default(), Figures::default());
        ottla.add("console", 1.0);
        ottla.add("restart", 300.0);
        kafka.skip("console");
        let text = table("9", &[("Ottla".into(), ottla), ("Kafka".into(), kafka)]);
        let expected = [
            "| 9 | Ottla | Kafka |",
            "| --- | --- | --- |",
            "| console | 1.00 | n/a |",
            "| restart | 300 | not finished |",
        ];
        assert_eq!(Vec::from_iter(text.lines()), expected);
    }
}
