//! Fuzz results as JUnit XML, for CI systems.

use std::{fmt::Write as _, time::Duration};

use super::{command_name, report::ReportedViolation};

/// The result of one seed.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// The arguments with which `replay` repeats the run.
    pub(super) args: String,
    pub(super) elapsed: Duration,
    pub(super) violations: Vec<ReportedViolation>,
}

/// Renders the XML: the seeds in order, then the failures of the fuzz run as a whole, each with
/// its type.
pub(super) fn text(cases: &[Case], overall: &[(&str, &str)]) -> String {
    let mut cases: Vec<&Case> = cases.iter().collect();
    cases.sort_by_key(|case| case.seed);
    let failed = cases.iter().filter(|case| !case.violations.is_empty());
    let failures = failed.count() + overall.len();
    let elapsed: Duration = cases.iter().map(|case| case.elapsed).sum();
    let seconds = elapsed.as_secs_f64();
    let mut text = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    let tests = cases.len() + overall.len();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "<testsuite name=\"ottla-sim\" tests=\"{tests}\" failures=\"{failures}\" time=\"{seconds:.3}\">"
    );
    for case in cases {
        let (seed, elapsed) = (case.seed, case.elapsed.as_secs_f64());
        let _ = write!(
            text,
            "  <testcase classname=\"fuzz\" name=\"seed {seed}\" time=\"{elapsed:.3}\""
        );
        match case.violations.split_first() {
            None => text.push_str("/>\n"),
            Some((first, _)) => {
                let again = format!("again: {} replay {}", command_name(), case.args);
                let all = case.violations.iter().map(ToString::to_string);
                let all: Vec<String> = all.chain([again]).collect();
                failure(&mut text, &first.invariant, &first.detail, &all.join("\n"));
            }
        }
    }
    for (kind, message) in overall {
        text.push_str("  <testcase classname=\"fuzz\" name=\"all seeds\"");
        failure(&mut text, kind, message, message);
    }
    text.push_str("</testsuite>\n");
    text
}

fn failure(text: &mut String, kind: &str, message: &str, all: &str) {
    let (kind, message, all) = (escaped(kind), escaped(message), escaped(all));
    let _ = write!(
        text,
        ">\n    <failure type=\"{kind}\" message=\"{message}\">{all}</failure>\n  </testcase>\n"
    );
}

/// XML forbids all but three control characters, even if they are escaped.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' | '\t' => escaped.push(character),
            _ if character.is_control() => escaped.push('?'),
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_sorted_and_violations_become_escaped_failures() {
        let case = |seed, violations| Case {
            seed,
            args: format!("--seed {seed}"),
            elapsed: Duration::from_millis(1500),
            violations,
        };
        let violation = ReportedViolation {
            invariant: "lost_write".to_owned(),
            detail: "a < b & \"c\"".to_owned(),
        };
        let text = text(&[case(2, vec![violation]), case(1, Vec::new())], &[]);
        let expected = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
            <testsuite name=\"ottla-sim\" tests=\"2\" failures=\"1\" time=\"3.000\">\n  \
            <testcase classname=\"fuzz\" name=\"seed 1\" time=\"1.500\"/>\n  \
            <testcase classname=\"fuzz\" name=\"seed 2\" time=\"1.500\">\n    \
            <failure type=\"lost_write\" message=\"a &lt; b &amp; &quot;c&quot;\">\
            lost_write: a &lt; b &amp; &quot;c&quot;\n\
            again: ottla-sim replay --seed 2</failure>\n  </testcase>\n</testsuite>\n";
        assert_eq!(text, expected);
    }
}
