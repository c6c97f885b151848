//! `ottla replay`: steps the recorded machines again, and reports where they differ.

use std::{path::Path, process::ExitCode};

use clap::Args;
use ottla_core::recorder::{self, Difference, Report, Run, RunReport, Step};
use serde_json::{Value, json};

use super::{
    guard,
    sources::{self, Sources},
};
use crate::{
    tool::{self, Failure, counted, print},
    units::iso,
};

/// The characters of an input or of its outputs in a report. `--print` and `--json` have all.
const TEXT_CHARS_MAX: usize = 2000;

/// The notes of one run in a report. A slow disk may cause thousands.
const NOTES_MAX: usize = 20;

/// Replays flight recordings, and checks each output against its recorded hash.
///
/// Damaged or missing parts are reported and skipped. Exits with status 1 if an output differs, or
/// if a file has nothing that this build can replay.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    sources: Sources,
    /// Print each input and its outputs.
    #[arg(long, conflicts_with = "json")]
    print: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &ReplayArgs) -> ExitCode {
    tool::exit(replay_all(args))
}

fn replay_all(args: &ReplayArgs) -> Result<(), Failure> {
    let (mut failures, mut reports) = (Vec::new(), Vec::new());
    for path in args.sources.files()? {
        let mut print_step = |step: Step| {
            let (at, machine, index) = (iso(step.at.0), step.machine, step.index);
            // The report that follows fails in the same way.
            let _ = print(&format!(
                "{at} {machine} {index}: {} => {}",
                step.input, step.outputs
            ));
        };
        let printer = args.print.then_some(&mut print_step as _);
        let report = recorder::replay(&sources::read(&path)?, guard, printer);
        match args.json {
            true => reports.push(to_json(&path, &report)),
            false => print_report(&path, &report)?,
        }
        failures.extend(verdict(&report).map(|why| format!("{}: {why}", path.display())));
    }
    if args.json {
        tool::print_json(&reports.into())?;
    }
    Failure::of_all(failures).map_or(Ok(()), Err)
}

/// Why a replay failed, if it did.
pub(super) fn verdict(report: &Report) -> Option<String> {
    match report.differences().next() {
        Some(Difference { machine, index, .. }) => Some(format!(
            "the replay first differs at input {index} of the {machine}"
        )),
        None if report.runs.is_empty() => Some("not a recording that this build can read".into()),
        None if report.runs.iter().all(|run| run.is_foreign) => {
            report.runs.last().map(|last| foreign(&last.run))
        }
        None if report.replayed() == 0 => Some("no input can be replayed".into()),
        None => None,
    }
}

pub(super) fn foreign(run: &Run) -> String {
    format!(
        "written by a build of Ottla {} whose types differ from this one's; use that build",
        run.release
    )
}

fn print_report(path: &Path, report: &Report) -> Result<(), Failure> {
    print(&path.display().to_string())?;
    for problem in &report.problems {
        print(&format!("  {problem}"))?;
    }
    report.runs.iter().try_for_each(print_run)?;
    if verdict(report).is_none() {
        let inputs = counted(report.replayed(), "input");
        print(&format!("{inputs} replayed with identical outputs"))?;
    }
    Ok(())
}

fn print_run(report: &RunReport) -> Result<(), Failure> {
    let Run {
        node_id,
        started,
        release,
        ..
    } = &report.run;
    print(&format!(
        "  node {node_id}, Ottla {release}, started {}",
        iso(started.0)
    ))?;
    if report.is_foreign {
        return print(&format!("    skipped: {}", foreign(&report.run)));
    }
    if let Some((first, last)) = report.span {
        let end = match report.is_shut_down {
            true => "then a shutdown",
            false => "no shutdown: still running, killed, or the end is lost",
        };
        print(&format!(
            "    recorded {} to {} ({end})",
            iso(first.0),
            iso(last.0)
        ))?;
    }
    for (kind, counts) in &report.counts {
        let mut line = format!("    {kind:<24}{:>9} replayed", counts.replayed);
        for (count, what) in [(counts.skipped, "skipped"), (counts.missing, "missing")] {
            if count > 0 {
                line += &format!(", {count} {what}");
            }
        }
        print(&line)?;
    }
    let earlier = report.notes.len().saturating_sub(NOTES_MAX);
    if earlier > 0 {
        print(&format!(
            "    {} (see --json)",
            counted(earlier, "earlier note")
        ))?;
    }
    for note in &report.notes[earlier..] {
        let at = note.at.map(|at| iso(at.0) + " ").unwrap_or_default();
        print(&format!("    {at}{}", shortened(&note.text)))?;
    }
    report.differences.iter().try_for_each(print_difference)
}

fn print_difference(it: &Difference) -> Result<(), Failure> {
    let (at, index, machine, what) = (iso(it.at.0), it.index, it.machine, it.what);
    print(&format!(
        "    {at} DIFFERENCE at input {index} of the {machine}: {what}"
    ))?;
    for (label, text) in [("input", &it.input), ("replayed outputs", &it.outputs)] {
        if let Some(text) = text {
            print(&format!("      {label}: {}", shortened(text)))?;
        }
    }
    Ok(())
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

fn to_json(path: &Path, report: &Report) -> Value {
    let run = |it: &RunReport| {
        let machines = it.counts.iter().map(|(kind, it)| {
            json!({"machine": kind.to_string(), "replayed": it.replayed, "skipped": it.skipped,
                   "missing": it.missing})
        });
        let notes = it.notes.iter();
        let notes = notes.map(|it| json!({"time": it.at.map(|at| at.0), "text": it.text}));
        let differences = it.differences.iter().map(|it| {
            json!({"time": it.at.0, "machine": it.machine.to_string(), "index": it.index,
                   "what": it.what, "input": it.input, "outputs": it.outputs})
        });
        json!({
            "node": it.run.node_id, "release": it.run.release, "started": it.run.started.0,
            "foreign": it.is_foreign, "shutDown": it.is_shut_down,
            "from": it.span.map(|(at, _)| at.0), "to": it.span.map(|(_, at)| at.0),
            "machines": Value::from_iter(machines), "notes": Value::from_iter(notes),
            "differences": Value::from_iter(differences),
        })
    };
    json!({
        "path": path.display().to_string(), "replayed": report.replayed(),
        "failure": verdict(report), "problems": report.problems,
        "runs": Value::from_iter(report.runs.iter().map(run)),
    })
}
