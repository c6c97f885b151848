//! Progress output: a bar on a terminal, and periodic lines otherwise.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The interval between lines when stderr is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The progress display of a long command.
#[derive(Debug)]
pub(super) struct Progress {
    bar: ProgressBar,
    last: Instant,
}

impl Progress {
    /// `runs` is the total number of runs, if it is known.
    pub(super) fn new(runs: Option<u64>) -> Self {
        let bar = ProgressBar::with_draw_target(runs, ProgressDrawTarget::stderr());
        let template = match runs {
            Some(_) => "{bar:24} {pos}/{len} {elapsed}, {eta} left\n{msg}",
            None => "{spinner} {pos} {elapsed}\n{msg}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self {
            bar,
            last: Instant::now(),
        }
    }

    /// Updates the display. `message` is called only if it will be shown.
    pub(super) fn show(&mut self, done: u64, message: impl FnOnce() -> String) {
        if self.bar.is_hidden() {
            if self.last.elapsed() >= LOG_EVERY {
                self.last = Instant::now();
                eprintln!("{done} runs: {}", message().replace('\n', "; "));
            }
            return;
        }
        self.bar.set_message(message());
        self.bar.set_position(done);
    }

    /// Prints to standard output without corrupting the bar.
    pub(super) fn print(&self, text: &str) {
        self.bar.suspend(|| println!("{text}"));
    }

    /// Clears the bar.
    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}
