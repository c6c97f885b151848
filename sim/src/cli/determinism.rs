//! `replay --twice`: runs one seed in two processes and compares every event.
//!
//! Each process prints its events with the running hash. This also detects differences that an
//! event's text omits, such as the bytes of a write.

use std::{
    collections::VecDeque,
    fmt::Write as _,
    io::{BufRead, BufReader, Read},
};

use super::{CommandResult, Status, UsageError, child::Job, source::RunSpec};
use crate::run::Outcome;

/// The number of events printed before the first difference.
const CONTEXT_EVENTS: usize = 12;

/// The output of `seed --events`, one line per event.
pub(super) fn lines(outcome: &Outcome) -> String {
    let mut text = String::new();
    for (line, traced) in outcome.timeline.iter().zip(&outcome.trace) {
        // Each event must stay on one line. Writing to a string cannot fail.
        let line = line.replace('\n', " ");
        let _ = writeln!(text, "{}\t{line}\t{}", traced.hash, traced.more);
    }
    text
}

/// The first difference between two histories.
#[derive(Debug, PartialEq, Eq)]
struct Divergence {
    /// The number of the event, counted from 1.
    event: u64,
    before: Vec<String>,
    /// The event in each history, or `None` if that history has ended.
    versions: [Option<String>; 2],
}

/// Compares two histories, and returns their length if they are identical.
fn compare(one: impl Read, other: impl Read) -> std::io::Result<Result<u64, Divergence>> {
    let (mut one, mut other) = (BufReader::new(one).lines(), BufReader::new(other).lines());
    let mut before = VecDeque::new();
    let mut event = 0;
    loop {
        let versions = [one.next().transpose()?, other.next().transpose()?];
        if versions == [None, None] {
            return Ok(Ok(event));
        }
        event += 1;
        if versions[0] != versions[1] {
            let before = before
                .into_iter()
                .map(|line: String| event_summary(&line))
                .collect();
            let versions = versions.map(|version| version.map(|line| event_details(&line)));
            return Ok(Err(Divergence {
                event,
                before,
                versions,
            }));
        }
        let [Some(line), _] = versions else { continue };
        if before.len() == CONTEXT_EVENTS {
            before.pop_front();
        }
        before.push_back(line);
    }
}

fn event_summary(line: &str) -> String {
    line.split('\t').nth(1).unwrap_or(line).to_owned()
}

fn event_details(line: &str) -> String {
    let mut parts = line.split('\t').skip(1);
    let (summary, more) = (parts.next(), parts.next());
    format!(
        "{}\n       {}",
        summary.unwrap_or(line),
        more.unwrap_or_default()
    )
}

/// Runs a scenario twice, the second time with a different working directory and environment.
pub(super) fn replay(spec: &RunSpec) -> CommandResult {
    match compare_runs(spec.seed, Some(spec.scenario.to_toml())).map_err(UsageError)? {
        Ok(events) => {
            println!(
                "seed {}: {events} events, identical in both runs",
                spec.seed
            );
            println!("passed");
            Ok(Status::Passed)
        }
        Err(description) => {
            println!("{description}");
            println!(
                "VIOLATION determinism: seed {} gave two histories",
                spec.seed
            );
            println!("FAILED");
            Ok(Status::Failed)
        }
    }
}

/// Runs a seed twice. Returns the number of events, or a description of the first difference.
pub(super) fn compare_runs(
    seed: u64,
    scenario: Option<String>,
) -> Result<Result<u64, String>, String> {
    let start = |other_environment| {
        let scenario = scenario.clone();
        let job = Job {
            cluster: false,
            seed,
            scenario,
            other_environment,
        };
        let mut child = job
            .start(&["--events"])
            .map_err(|error| error.to_string())?;
        // Close stderr, because unread output would fill the pipe.
        child.stderr = None;
        let output = child.stdout.take().ok_or("no standard output")?;
        Ok::<_, String>((child, output))
    };
    let ((mut one, first), (mut other, second)) = (start(false)?, start(true)?);
    let compared = compare(first, second);
    for child in [&mut one, &mut other] {
        let _ = child.kill();
        let _ = child.wait();
    }
    let compared = compared.map_err(|error| error.to_string())?;
    if compared == Ok(0) {
        return Err(format!("seed {seed}: neither process printed an event"));
    }
    Ok(compared.map_err(|divergence| describe(&divergence)))
}

fn describe(divergence: &Divergence) -> String {
    let mut text = String::new();
    for line in &divergence.before {
        let _ = writeln!(text, "       {line}");
    }
    for (name, version) in ["first", "second"].iter().zip(&divergence.versions) {
        let version = version.as_deref().unwrap_or("(its history ends here)");
        let _ = writeln!(text, "{name:<6} {version}");
    }
    let event = divergence.event;
    let _ = write!(text, "event {event} is the first that differs");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_histories_do_not_diverge() {
        let text = "a\tx\t1\nb\ty\t2\n";
        assert_eq!(compare(text.as_bytes(), text.as_bytes()).unwrap(), Ok(2));
    }

    #[test]
    fn first_difference_is_printed_in_both_versions_with_context() {
        let (one, other) = ("a\tx\t1\nb\ty\t2\nc\tz\t3\n", "a\tx\t1\nd\ty\t7\nc\tz\t3\n");
        let divergence = compare(one.as_bytes(), other.as_bytes()).unwrap();
        let divergence = divergence.unwrap_err();
        assert_eq!(
            (divergence.event, &divergence.before[..]),
            (2, &["x".to_owned()][..])
        );
        let description = describe(&divergence);
        assert!(
            description.contains("first  y\n       2")
                && description.contains("second y\n       7"),
            "{description}"
        );
    }

    #[test]
    fn shorter_history_diverges_at_its_end() {
        let divergence = compare("a\tx\t1\n".as_bytes(), "a\tx\t1\nb\ty\t2\n".as_bytes());
        let divergence = divergence.unwrap().unwrap_err();
        assert_eq!(
            (divergence.event, divergence.versions[0].as_deref()),
            (2, None)
        );
    }
}
