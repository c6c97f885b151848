//! Shows the progress of the moves: as a bar on a terminal, and otherwise as lines.

use std::{collections::BTreeMap, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};
use ottla_client::{TopicPartition, admin::Admin};
use ottla_core::time::Instant;
use ottla_io::real::RealIo;

use super::{plan::Move, view::sizes};
use crate::{
    tool::{self, Failure},
    units,
};

/// DescribeLogDirs lists all of a broker's partitions, so it is not sent with every poll.
const SIZES_INTERVAL: Duration = Duration::from_secs(1);

/// How often progress is reported when standard error is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// After this long without progress, the command explains the likely causes.
const STALL_THRESHOLD: Duration = Duration::from_secs(60);

/// A number of moves, and the bytes that they copy.
#[derive(Clone, Copy, Default)]
pub(super) struct Amount {
    pub(super) moves: usize,
    bytes: u64,
}

impl Amount {
    pub(super) fn plus<'a>(self, moves: impl IntoIterator<Item = &'a Move>) -> Self {
        moves.into_iter().fold(self, |sum, one| Self {
            moves: sum.moves + 1,
            bytes: sum.bytes + one.bytes(),
        })
    }
}

/// The progress during one wave. Dropping it clears the bar.
pub(super) struct Progress {
    bar: ProgressBar,
    total: Amount,
    after_wave: Amount,
    copied: BTreeMap<(TopicPartition, i32), u64>,
    measured_at: Instant,
    advanced_at: Instant,
    reported_at: Instant,
}

impl Progress {
    pub(super) fn new(now: Instant, done: Amount, wave: &[Move], remaining: &[Move]) -> Self {
        let total = done.plus(remaining);
        let template = "{wide_bar} {bytes}/{total_bytes}, {msg}, {eta} left";
        let style = ProgressStyle::with_template(template);
        let bar = ProgressBar::new(total.bytes).with_position(done.bytes);
        Self {
            bar: bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar())),
            total,
            after_wave: done.plus(wave),
            copied: BTreeMap::new(),
            measured_at: now,
            advanced_at: now,
            reported_at: now,
        }
    }

    /// `moving` is the unfinished part of the wave, and is not empty.
    pub(super) async fn update(&mut self, now: Instant, admin: &Admin<RealIo>, moving: &[&Move]) {
        if now.since(self.measured_at) >= SIZES_INTERVAL {
            let brokers = moving.iter().flat_map(|one| one.added()).collect();
            self.copied.extend(sizes(admin, brokers).await);
            self.measured_at = now;
        }
        let missing = moving.iter().flat_map(|one| {
            let has = |id| {
                self.copied
                    .get(&(one.name.clone(), id))
                    .copied()
                    .unwrap_or(0)
            };
            one.added().map(move |id| one.size.saturating_sub(has(id)))
        });
        let bytes = self.after_wave.bytes - missing.sum::<u64>();
        let moves = self.after_wave.moves - moving.len();
        let message = format!("{moves}/{} partitions", self.total.moves);
        if bytes != self.bar.position() || message != self.bar.message() {
            self.advanced_at = now;
        } else if now.since(self.advanced_at) >= STALL_THRESHOLD {
            let warning = Failure::new(format!("warning: {} is not catching up", moving[0].name))
                .hint("check `ottla cluster health`, and that --throttle exceeds the produce rate");
            self.bar.suspend(|| tool::report(&warning));
            self.advanced_at = now;
        }
        if self.bar.is_hidden() && now.since(self.reported_at) >= REPORT_INTERVAL {
            let [bytes, total] = [bytes, self.total.bytes].map(units::bytes);
            tool::report(&Failure::new(format!("moved {bytes}/{total}, {message}")));
            self.reported_at = now;
        }
        self.bar.set_position(bytes);
        self.bar.set_message(message);
    }
}
