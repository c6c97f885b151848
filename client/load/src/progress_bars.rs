//! Progress bars and the final summary.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, HumanCount, MultiProgress, ProgressBar, ProgressStyle};
use ottla_client::{load::Progress, text::escape};
use ottla_io::Clock as _;
use ottla_io::real::RealIo;

use crate::terminal::print;

/// The redraw interval.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// One progress bar per topic, shown only on a terminal.
pub(crate) struct ProgressBars {
    progress: Progress,
    topics: Vec<(String, ProgressBar)>,
    all: MultiProgress,
    started: Instant,
}

/// Totals over a topic's partitions.
#[derive(Default)]
struct Totals {
    read: u64,
    lag: u64,
    records: u64,
    bytes: u64,
    files: u64,
    set_aside: u64,
}

impl ProgressBars {
    pub(crate) fn new(topics: &[String], progress: Progress) -> Self {
        let all = MultiProgress::new();
        let template =
            "{prefix} [{bar:30}] {human_pos} of {human_len} records, {per_sec}, {eta} left";
        let style = ProgressStyle::with_template(template)
            .unwrap_or_else(|_| ProgressStyle::default_bar())
            .progress_chars("=> ");
        let bar = |topic: &String| {
            let bar = all.add(ProgressBar::new(0));
            bar.set_style(style.clone());
            bar.set_prefix(escape(topic).into_owned());
            (topic.clone(), bar)
        };
        Self {
            progress,
            topics: topics.iter().map(bar).collect(),
            all: all.clone(),
            started: now(),
        }
    }

    fn totals(&self, topic: &str) -> Totals {
        let mut totals = Totals::default();
        for (partition, of) in self.progress.partitions() {
            if *partition.topic != *topic {
                continue;
            }
            totals.read += of.taken.load(Ordering::Relaxed);
            totals.lag += of.lag();
            totals.records += of.records.load(Ordering::Relaxed);
            totals.bytes += of.bytes.load(Ordering::Relaxed);
            totals.files += of.files.load(Ordering::Relaxed);
            totals.set_aside += of.set_aside.load(Ordering::Relaxed);
        }
        totals
    }

    /// Waits for one interval and updates the bars.
    pub(crate) async fn refresh(&self, io: &RealIo) {
        io.sleep(REFRESH_INTERVAL).await;
        for (topic, bar) in &self.topics {
            let totals = self.totals(topic);
            bar.set_length(totals.read + totals.lag);
            bar.set_position(totals.read);
        }
    }

    /// Prints a line above the bars, or logs it if they are hidden.
    pub(crate) fn print_line(&self, line: &str) {
        if self.all.println(line).is_err() || self.all.is_hidden() {
            tracing::warn!("{line}");
        }
    }

    /// Clears the bars and prints a summary line for each topic.
    pub(crate) fn finish(&self, stopped: bool) {
        let _ = self.all.clear();
        for (topic, _) in &self.topics {
            let totals = self.totals(topic);
            let mut line = format!(
                "{topic}: {} records in {} file{}, {}, in {:.1} s",
                HumanCount(totals.records),
                HumanCount(totals.files),
                if totals.files == 1 { "" } else { "s" },
                HumanBytes(totals.bytes),
                self.started.elapsed().as_secs_f64(),
            );
            if totals.set_aside > 0 {
                line += &format!(
                    "; {} invalid records written to _dead",
                    HumanCount(totals.set_aside)
                );
            }
            if stopped {
                line += &format!("; stopped with about {} left", HumanCount(totals.lag));
            }
            print(&line);
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "only used to display the elapsed time"
)]
fn now() -> Instant {
    Instant::now()
}
