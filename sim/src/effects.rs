//! What each scheduled fault has really affected. A fault that met nothing has tested nothing.
//!
//! An effect belongs to the fault whose future reports it. Effects are no part of the history.

use std::{cell::RefCell, collections::BTreeMap, fmt, time::Duration};

use crate::cause::{self, CauseId};

/// The result of one fault of the schedule.
#[derive(Clone, Debug, Default)]
pub(crate) struct Effect {
    /// The kind, the target and the time.
    pub(crate) fault: String,
    /// Its position among the scenario's `faults`. `None` if `chaos` has generated it.
    pub(crate) index: Option<usize>,
    /// How many things of each kind it has affected. No count is zero.
    pub(crate) affected: BTreeMap<&'static str, u64>,
    /// Why it was not injected.
    pub(crate) skipped: Option<Skipped>,
    /// The virtual times of its `at` and of its injection. It waits for a trigger, or for the
    /// restart of its node.
    due: u64,
    injected: Option<u64>,
    /// A part of it that did not happen.
    pub(crate) shortfall: Option<String>,
}

/// A shorter delay of a fault is not reported.
const DELAY_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skipped {
    UnfiredTrigger,
    NoTarget,
    NoRedundantSegment,
    LastCache,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self
            .affected
            .iter()
            .map(|(unit, count)| format!("{count} {unit}{}", if *count == 1 { "" } else { "s" }));
        write!(f, "{} ", self.fault)?;
        let delay = Duration::from_nanos(self.injected.map_or(0, |it| it - self.due));
        if delay >= DELAY_MIN {
            write!(f, "began {delay:.1?} later, and ")?;
        }
        match self.skipped {
            Some(Skipped::UnfiredTrigger) => f.write_str("was not triggered"),
            Some(Skipped::NoTarget) => f.write_str("had no target"),
            Some(Skipped::NoRedundantSegment) => f.write_str("had no effect: without expect.damaged, it needs a .log file with two other in-sync copies"),
            Some(Skipped::LastCache) => f.write_str("had no effect: another broker had lost its page cache, and had not caught up"),
            None if self.affected.is_empty() => f.write_str("had no effect"),
            None => write!(f, "affected {}", Vec::from_iter(counts).join(", ")),
        }?;
        self.shortfall
            .iter()
            .try_for_each(|it| write!(f, ", but {it}"))
    }
}

type Count = (&'static str, Box<dyn FnOnce() -> u64>);

thread_local! {
    // Each run has its own thread.
    static FAULTS: RefCell<BTreeMap<CauseId, (Effect, Vec<Count>)>> = const { RefCell::new(BTreeMap::new()) };
}

/// The current future injects this fault.
pub(crate) fn begin(fault: String, index: Option<usize>, now: u64) {
    let effect = Effect {
        fault,
        index,
        due: now,
        ..Effect::default()
    };
    FAULTS.with_borrow_mut(|it| it.insert(cause::current(), (effect, Vec::new())));
}

fn update(change: impl FnOnce(&mut (Effect, Vec<Count>))) {
    FAULTS.with_borrow_mut(|it| it.get_mut(&cause::current()).map(change));
}

/// The first call marks the fault's injection.
pub(crate) fn on_injected(now: u64) {
    update(|it| _ = it.0.injected.get_or_insert(now));
}

pub(crate) fn fall_short(text: String) {
    update(|it| it.0.shortfall = Some(text));
}

pub(crate) fn skip(why: Skipped) {
    update(|it| it.0.skipped = Some(why));
}

/// `unit` is a noun whose plural ends in "s".
pub(crate) fn add(unit: &'static str, count: u64) {
    add_later(unit, move || count);
}

/// For an effect that is known only at the end of the run.
pub(crate) fn add_later(unit: &'static str, count: impl FnOnce() -> u64 + 'static) {
    update(|it| it.1.push((unit, Box::new(count))));
}

/// The effects, in the order of the schedule.
pub(crate) fn take() -> Vec<Effect> {
    let finish = |(mut effect, counts): (Effect, Vec<Count>)| {
        for (unit, count) in counts {
            *effect.affected.entry(unit).or_default() += count();
        }
        effect.affected.retain(|_, count| *count > 0);
        effect
    };
    FAULTS.take().into_values().map(finish).collect()
}
