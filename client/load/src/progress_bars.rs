//! What people see of a load.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, HumanCount, MultiProgress, ProgressBar, ProgressStyle};
use ottla_client::{load::Progress, text::escape};
use ottla_io::Clock as _;
use ottla_io::real::RealIo;

use crate::terminal::print;

/// How often they change.
const TURN: Duration = Duration::from_millis(200);

/// A bar for each topic, on a terminal.
pub(crate) struct ProgressBars {
    progress: Progress,
    topics: Vec<(String, ProgressBar)>,
    all: MultiProgress,
    begun: Instant,
}

/// A topic's sums.
#[derive(Default)]
struct Sums {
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
            begun: now(),
        }
    }

    fn sums(&self, topic: &str) -> Sums {
        let mut sums = Sums::default();
        for (partition, of) in self.progress.partitions() {
            if *partition.topic != *topic {
                continue;
            }
            sums.read += of.taken.load(Ordering::Relaxed);
            sums.lag += of.lag();
            sums.records += of.records.load(Ordering::Relaxed);
            sums.bytes += of.bytes.load(Ordering::Relaxed);
            sums.files += of.files.load(Ordering::Relaxed);
            sums.set_aside += of.set_aside.load(Ordering::Relaxed);
        }
        sums
    }

    /// Waits a moment, and shows how far it is.
    pub(crate) async fn turn(&self, io: &RealIo) {
        io.sleep(TURN).await;
        for (topic, bar) in &self.topics {
            let sums = self.sums(topic);
            bar.set_length(sums.read + sums.lag);
            bar.set_position(sums.read);
        }
    }

    /// A line above the bars.
    pub(crate) fn say(&self, line: &str) {
        if self.all.println(line).is_err() || self.all.is_hidden() {
            tracing::warn!("{line}");
        }
    }

    /// Ends them, with a line for each topic.
    pub(crate) fn finish(&self, stopped: bool) {
        let _ = self.all.clear();
        for (topic, _) in &self.topics {
            let sums = self.sums(topic);
            let mut line = format!(
                "{topic}: {} records in {} file{}, {}, in {:.1} s",
                HumanCount(sums.records),
                HumanCount(sums.files),
                if sums.files == 1 { "" } else { "s" },
                HumanBytes(sums.bytes),
                self.begun.elapsed().as_secs_f64(),
            );
            if sums.set_aside > 0 {
                line += &format!(
                    "; {} more did not fit and are below _dead",
                    HumanCount(sums.set_aside)
                );
            }
            if stopped {
                line += &format!("; stopped with about {} left", HumanCount(sums.lag));
            }
            print(&line);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "for people, not for the load")]
fn now() -> Instant {
    Instant::now()
}
