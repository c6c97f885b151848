//! The output options of `replay`.

use std::{
    fs::{self, File},
    io::BufWriter,
    path::PathBuf,
};

use clap::Args;

use super::{TraceView, excerpt::PAGE_ITEMS_MAX, page};
use crate::{event::write_lines, run::Outcome};

/// The output options of `replay`. By default it prints every event.
#[derive(Clone, Debug, Default, Args)]
pub struct TraceViewOptions {
    /// Writes the trace view as a self-contained HTML page.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Prints the trace of a record: p1001#17, or p1001#17@events-0 for one partition.
    #[arg(long)]
    pub record: Option<String>,
    /// Prints only the events of one partition, node or group: events-0, producer1, members.
    #[arg(long)]
    pub lane: Option<String>,
    /// Writes the clients' history as JSON lines, the input format of `check`.
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Includes network transfers and disk reads in the page or lane, and all events of a long
    /// failed run in the page.
    #[arg(long)]
    pub all: bool,
}

impl TraceViewOptions {
    /// Writes the requested files and returns the lines to print, with the violations first. The
    /// run must have retained all events. `again` is the command that repeats it.
    pub fn lines(&self, outcome: &Outcome, again: &str) -> Result<Vec<String>, String> {
        let Some(recording) = &outcome.recording else {
            return Err("the run retained no events to show".to_owned());
        };
        let mut view = TraceView::new(recording, &outcome.violations, self.all);
        let mut lines = view.violations(recording, again);
        if let Some(record) = &self.record {
            lines.extend(view.record_trace(recording, record)?);
        }
        if let Some(lane) = &self.lane {
            lines.extend(view.lane(recording, lane)?);
        }
        if let Some(file) = &self.html {
            let mut title = again.to_owned();
            if !self.all && view.reduce(PAGE_ITEMS_MAX) {
                let note =
                    "the page shows what led to the first violation; --all shows the whole run";
                title = format!("{title}  # {note}");
                lines.push(note.to_owned());
            }
            let page = page(&view, recording, outcome, &title);
            fs::write(file, page).map_err(|error| format!("{}: {error}", file.display()))?;
            lines.push(format!("trace view: {}", file.display()));
        }
        if let Some(file) = &self.history {
            let written = File::create(file)
                .and_then(|to| write_lines(recording.events(), BufWriter::new(to)));
            written.map_err(|error| format!("{}: {error}", file.display()))?;
            lines.push(format!("history: {}", file.display()));
        }
        if self.html.is_none()
            && self.record.is_none()
            && self.lane.is_none()
            && self.history.is_none()
        {
            lines.extend_from_slice(&outcome.timeline);
        }
        Ok(lines)
    }
}
