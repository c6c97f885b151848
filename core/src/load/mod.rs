//! Loading a partition into files, each record once: what is written when, and what makes it count.
//!
//! A load is a chain of ranges of offsets. A range's records are written to temporary files; when those are
//! closed, a [`Decision`] that names them is put in place under the range's first offset, which works for one
//! loader only. That is the commit. The files then get their final names, which anybody can finish who finds
//! the decision, and the next range begins where this one ends. So a loader may be killed anywhere, run twice,
//! or wake up after another took over: what it wrote without a decision is never seen.
//!
//! The chain's first link, the origin, is decided in the same way: two loaders that begin a topic at once begin at
//! the same offset. Nothing depends on lists, which lag in some stores, on locks, or on the offsets that the group has
//! committed: those are for people who look at the lag.
//!
//! | state | what is asked for | what may come of it |
//! | --- | --- | --- |
//! | `Seeking` | the decision of the next offset | `Seeking` behind it; `Settling` if there is none |
//! | `Settling` | final names for the last decision's files | `Measuring`, or `Loading` if the records are at hand |
//! | `Measuring` | the log's first offset and its end | `Loading`; `Deciding` a gap, or `Seeking` once more before it stops there; `Deciding` the origin; `Losing` |
//! | `Loading` | records, written to temporary files | `Closing` when the range is large, old or complete, or before a damaged batch; `Deciding` a gap if it begins with one |
//! | `Closing` | that the files are whole and durable | `Deciding` |
//! | `Deciding` | the decision in its place, if there is none | `Settling`; `Seeking` if there was one |
//! | `Losing` | a note of what the log has lost after it was loaded | `Resting` |
//! | `Resting` | time for the log to come as far again | `Loading` |
//! | `Waiting` | time after a failure | `Seeking` |
//!
//! Whatever fails, or has an outcome that nobody knows, leads through `Waiting` back to `Seeking`: the store says what
//! became of it. A decision that was put in place without an answer is found there, and its files with it: only whoever
//! settles a range removes what others have left for it.

mod decision;
mod layout;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::cmp::Ordering;

pub use decision::{Decision, Loaded, ParseError};
pub use layout::{
    DEAD_LETTER_DIR, Layout, dead_letter_extension, decision_name, field_folder, lost_name,
    migrated_dead_letter_name, temporary_name,
};

use crate::time::{Duration, Instant};

/// The first wait after a failure; it doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest wait after a failure: a name node in safe mode is asked again this often.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// When a range ends, and what is done where records are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadConfig {
    /// Ends a range once its files have so many bytes.
    pub file_bytes: u64,
    /// Ends a range so long after its first record.
    pub file_age: Duration,
    /// Ends a range that has so many files.
    pub files: usize,
    /// Whether to go on behind records that the log has deleted before they were loaded, or that are damaged there; and behind those that
    /// it has lost since.
    pub skip_gaps: bool,
}

/// What came of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Of [`Step::Read`]: the decision, if there is one.
    Read(Option<Decision>),
    /// Of [`Step::Measure`].
    Measured {
        /// The first offset that can be read.
        log_start: i64,
        /// Where a load without an origin is to begin.
        origin: i64,
        /// The end of what can be read.
        end: i64,
    },
    /// Of [`Step::Load`] and [`Step::Go`]: what the range has by now.
    Filled {
        /// The offset behind the last record that was written or passed over.
        next: i64,
        /// The epoch of the leader that wrote what is before it; -1 if that is not known.
        epoch: i32,
        /// Records in its files.
        records: u64,
        /// Bytes in its files.
        bytes: u64,
        /// How many files those are.
        files: usize,
    },
    /// Of [`Step::Load`] and [`Step::Go`]: nothing came until the time that they gave.
    Timer,
    /// Of [`Step::Load`] and [`Step::Go`]: the log has deleted what comes next.
    Gone,
    /// Of [`Step::Load`] and [`Step::Go`]: the batch that comes next is damaged.
    Damaged {
        /// Where the one behind it begins, if that is known.
        next: Option<i64>,
    },
    /// Of [`Step::Load`] and [`Step::Go`]: the loader is to stop, with what it has.
    Finish,
    /// Of [`Step::Close`]: the files are whole and durable.
    Closed(Vec<Loaded>),
    /// Of [`Step::Decide`]: whether the decision is in its place; there was one already if not.
    Decided(bool),
    /// Of [`Step::Settle`], [`Step::Lose`] and [`Step::Wait`].
    Done,
    /// It failed, or nobody knows.
    Failed,
}

/// What is to be done next. The answer is an [`Input`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read the decision under this offset, [`Decision::ORIGIN`] among them.
    Read(i64),
    /// Ask for the log's ends.
    Measure,
    /// Begin a range: write the records from `start` on to temporary files of this attempt.
    Load {
        /// The range's first offset.
        start: i64,
        /// Names the attempt.
        attempt: u64,
        /// The epoch of the leader that wrote what was loaded before `start`; -1 if that is not known.
        epoch: i32,
    },
    /// Go on writing to the range's files; give up waiting for records at a time, if there is one.
    Go {
        /// That time.
        until: Option<Instant>,
    },
    /// Close the range's files and make them durable.
    Close,
    /// Put a decision in its place, whole and durably, unless there is one.
    Decide(Decision),
    /// Give a decision's files their final names, where they have not got them yet; then remove what else was written for
    /// its range.
    Settle(Decision),
    /// Write down that the log ends at `from`, though what is before `to` is loaded. What it gets at these offsets will not be: they are
    /// taken.
    Lose {
        /// The log's end now.
        from: i64,
        /// Everything below it is loaded.
        to: i64,
    },
    /// Wait before the next try.
    Wait(Duration),
    /// All is loaded that was to be. The last step.
    End,
    /// It cannot go on. The last step.
    Stop(Stopped),
}

/// Why a load cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// Records were deleted before they were loaded.
    #[error("the records from offset {loaded} to {log_start} were deleted before they were loaded")]
    Gap {
        /// Everything below it is loaded.
        loaded: i64,
        /// The log's first offset now.
        log_start: i64,
    },
    /// The log ends below what was loaded: the topic was made anew, or lost records.
    #[error("the log ends at offset {end}, but the records up to {loaded} have been loaded")]
    Shorter {
        /// Everything below it is loaded.
        loaded: i64,
        /// The log's end now.
        end: i64,
    },
    /// A batch cannot be read.
    #[error("the batch behind offset {loaded} is damaged")]
    Damaged {
        /// Everything below it is loaded.
        loaded: i64,
    },
    /// An answer does not fit what was asked.
    #[error("an answer does not fit what was asked (a bug)")]
    Confused,
}

#[derive(Clone, Debug)]
enum State {
    Seeking { last: Option<Decision> },
    Settling { end: i64, epoch: i32, follows: bool },
    Measuring,
    Loading(Range),
    Closing(Range),
    Deciding(Deciding),
    Losing,
    Resting,
    Waiting,
    Ended,
}

/// A range that is being written.
#[derive(Clone, Copy, Debug)]
struct Range {
    attempt: u64,
    next: i64,
    /// Of what is before `next`.
    epoch: i32,
    records: u64,
    /// When its first record came.
    since: Option<Instant>,
    /// Whether the loader stops behind it.
    last: bool,
}

#[derive(Clone, Debug)]
struct Deciding {
    /// Whose files it names; none if it is about an origin or a gap.
    range: Option<Range>,
    decision: Decision,
}

/// The load of one partition. Asks for one thing at a time: [`Load::begin`] gives the first step, and
/// [`Load::step`] the next one for what came of the one before.
#[derive(Clone, Debug)]
pub struct Load {
    config: LoadConfig,
    /// Everything below it is decided and has its final names; [`Decision::ORIGIN`] while nothing is known.
    start: i64,
    /// The epoch of the leader that wrote what is before `start`; -1 if that is not known.
    epoch: i32,
    /// Whether `start` was only seen in a list.
    hinted: bool,
    /// Where records were missing at the last look.
    missed: Option<i64>,
    /// Where it was written down that the log ends below it.
    lost: Option<i64>,
    /// Where to end, if it does.
    target: Option<i64>,
    attempt: u64,
    /// Failures in a row.
    failures: u32,
    state: State,
}

impl Load {
    /// Begins or goes on with a load, up to the offset `target` if there is one. `hint` is the largest offset under which a
    /// decision was seen, if any was: the chain need not be followed from its first link. `seed` is a random number that no
    /// other loader has.
    #[must_use]
    pub fn new(config: LoadConfig, target: Option<i64>, hint: Option<i64>, seed: u64) -> Self {
        Self {
            config,
            start: hint.unwrap_or(Decision::ORIGIN),
            epoch: -1,
            hinted: hint.is_some(),
            missed: None,
            lost: None,
            target,
            attempt: seed,
            failures: 0,
            state: State::Seeking { last: None },
        }
    }

    /// The first step.
    #[must_use]
    pub fn begin(&self) -> Step {
        Step::Read(self.start)
    }

    /// Everything below it is loaded, or was gone before; negative while nothing is known.
    #[must_use]
    pub fn loaded(&self) -> i64 {
        self.start
    }

    /// The offset at which the load ends, if it does.
    #[must_use]
    pub fn target(&self) -> Option<i64> {
        self.target
    }

    /// Takes what came of the last step, and gives the next one.
    pub fn step(&mut self, now: Instant, input: Input) -> Step {
        let state = core::mem::replace(&mut self.state, State::Ended);
        match (state, input) {
            (State::Seeking { .. }, Input::Read(found)) if found.is_some() => self.follow(found),
            (State::Seeking { last: Some(last) }, Input::Read(_)) => self.settle(last, false),
            (State::Seeking { last: None }, Input::Read(_)) if self.hinted => {
                self.hinted = false;
                self.start = Decision::ORIGIN;
                self.seek()
            }
            (State::Seeking { last: None }, Input::Read(_)) => self.measure(),
            (
                State::Settling {
                    end,
                    epoch,
                    follows,
                },
                Input::Done,
            ) => {
                self.epoch = epoch;
                self.settled(end, follows)
            }
            (
                State::Measuring,
                Input::Measured {
                    log_start,
                    origin,
                    end,
                },
            ) => self.measured(log_start, origin, end),
            (State::Loading(range), input) => self.loading(now, range, input),
            (State::Closing(range), Input::Closed(files)) => {
                let decision = Decision {
                    start: self.start,
                    end: range.next,
                    attempt: range.attempt,
                    epoch: range.epoch,
                    gap: false,
                    files,
                };
                self.decide(Some(range), decision)
            }
            (State::Deciding(Deciding { range, decision }), Input::Decided(true)) => {
                if range.is_some_and(|range| range.last) {
                    self.target = Some(decision.end);
                }
                self.settle(decision, range.is_some())
            }
            (State::Losing, Input::Done) => {
                self.lost = Some(self.start);
                self.rest()
            }
            (State::Resting, _) => self.load(),
            // The one that is there may be this one: a store that has not heard its own answer asks twice.
            (State::Deciding(_), Input::Decided(false)) | (State::Waiting, _) => self.seek(),
            (State::Ended, _) => Step::Stop(Stopped::Confused),
            _ => self.wait(),
        }
    }

    fn seek(&mut self) -> Step {
        self.state = State::Seeking { last: None };
        Step::Read(self.start)
    }

    /// Nobody begins a range before the one below it has its names: only the last may be without.
    fn follow(&mut self, last: Option<Decision>) -> Step {
        let Some(decision) = &last else {
            return self.seek();
        };
        let next = decision.end;
        (self.start, self.hinted) = (decision.start, false);
        self.state = State::Seeking { last };
        Step::Read(next)
    }

    fn measure(&mut self) -> Step {
        self.state = State::Measuring;
        Step::Measure
    }

    fn settle(&mut self, decision: Decision, follows: bool) -> Step {
        self.state = State::Settling {
            end: decision.end,
            epoch: decision.epoch,
            follows,
        };
        Step::Settle(decision)
    }

    fn settled(&mut self, end: i64, follows: bool) -> Step {
        (self.start, self.failures) = (end, 0);
        match self.target.map(|target| end.cmp(&target)) {
            Some(Ordering::Equal) => Step::End,
            // Another loader went further, or the log has lost what was loaded: it says which.
            Some(Ordering::Greater) => self.measure(),
            _ if follows => self.load(),
            _ => self.measure(),
        }
    }

    fn decide(&mut self, range: Option<Range>, decision: Decision) -> Step {
        let step = Step::Decide(decision.clone());
        self.state = State::Deciding(Deciding { range, decision });
        step
    }

    /// Decides that a stretch has no files.
    fn pass_over(&mut self, start: i64, end: i64) -> Step {
        let decision = Decision {
            start,
            end,
            attempt: self.attempt,
            epoch: -1,
            gap: start != Decision::ORIGIN,
            files: Vec::new(),
        };
        self.decide(None, decision)
    }

    fn wait(&mut self) -> Step {
        self.state = State::Waiting;
        let wait = RETRY_MIN * 2_u32.saturating_pow(self.failures.min(16));
        self.failures += 1;
        Step::Wait(wait.min(RETRY_MAX))
    }

    fn load(&mut self) -> Step {
        self.attempt = self.attempt.wrapping_add(1);
        let (start, attempt, epoch) = (self.start, self.attempt, self.epoch);
        self.state = State::Loading(Range {
            attempt,
            next: start,
            epoch,
            records: 0,
            since: None,
            last: false,
        });
        Step::Load {
            start,
            attempt,
            epoch,
        }
    }

    fn measured(&mut self, log_start: i64, origin: i64, end: i64) -> Step {
        let start = self.start;
        if start == Decision::ORIGIN {
            return self.pass_over(start, origin.max(log_start));
        }
        if end < start {
            return self.shorter(end);
        }
        if log_start > start {
            if self.config.skip_gaps {
                return self.pass_over(start, log_start);
            }
            // Others may have loaded them and had them deleted since the last look for a decision. Then it is there now.
            if self.missed.replace(start) != Some(start) {
                return self.seek();
            }
            return Step::Stop(Stopped::Gap {
                loaded: start,
                log_start,
            });
        }
        match self.target {
            Some(target) if start >= target => Step::End,
            _ => self.load(),
        }
    }

    /// The log ends below what is loaded. Whoever may skip goes on where that ends, once there is something again.
    fn shorter(&mut self, end: i64) -> Step {
        let loaded = self.start;
        if !self.config.skip_gaps {
            return Step::Stop(Stopped::Shorter { loaded, end });
        }
        // Nobody compares the log with what it has lost.
        self.epoch = -1;
        if self.lost == Some(loaded) {
            return self.rest();
        }
        self.state = State::Losing;
        Step::Lose {
            from: end,
            to: loaded,
        }
    }

    fn rest(&mut self) -> Step {
        if self.target.is_some_and(|target| self.start >= target) {
            return Step::End;
        }
        self.state = State::Resting;
        Step::Wait(RETRY_MAX)
    }

    /// A damaged batch is passed over like one that was deleted, if it is known where the next one begins.
    fn damaged(&mut self, next: Option<i64>) -> Step {
        let start = self.start;
        match next.filter(|next| self.config.skip_gaps && *next > start) {
            Some(next) => self.pass_over(start, next),
            None => Step::Stop(Stopped::Damaged { loaded: start }),
        }
    }

    fn loading(&mut self, now: Instant, mut range: Range, input: Input) -> Step {
        let close = match input {
            Input::Filled {
                next,
                epoch,
                records,
                bytes,
                files,
            } => {
                (range.next, range.epoch, range.records) = (next, epoch, records);
                if records > 0 {
                    range.since.get_or_insert(now);
                }
                bytes >= self.config.file_bytes || files >= self.config.files
            }
            Input::Timer => false,
            // What is missing is decided by itself.
            Input::Gone if range.records == 0 => return self.measure(),
            Input::Damaged { next } if range.records == 0 => return self.damaged(next),
            Input::Gone | Input::Damaged { .. } => true,
            Input::Finish => {
                range.last = true;
                true
            }
            _ => return self.wait(),
        };
        let complete = self.target.is_some_and(|target| range.next >= target);
        let until = range.since.map(|since| since.after(self.config.file_age));
        let old = until.is_some_and(|until| now >= until);
        if !(close || complete || old) {
            self.state = State::Loading(range);
            return Step::Go { until };
        }
        if range.records == 0 {
            // Only markers came, or nothing: there is nothing to decide.
            self.start = range.next;
            return Step::End;
        }
        self.state = State::Closing(range);
        Step::Close
    }
}
