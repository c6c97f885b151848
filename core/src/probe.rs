//! Lets the simulator observe the machines' transitions and force unusual choices in the drivers.
//!
//! A [`Machine`] describes its state as a few facets, such as a role. The simulator counts each
//! pair of state and input as coverage, and can trigger a fault when a facet is entered or an input
//! arrives. In a production build [`ENABLED`] is false, and the compiler removes all of this.

use alloc::sync::Arc;
use core::time::Duration;

#[doc(hidden)]
pub use crate::compat::probe::MACHINES;

/// Whether this is a simulator build.
pub const ENABLED: bool = cfg!(madsim);

/// One value for each facet of a [`Machine`]. Unused facets are empty.
pub type State = [&'static str; 4];

/// The abstract states and inputs of a state machine.
#[derive(Debug)]
pub struct Machine {
    /// The prefix of the machine's events in a scenario.
    pub name: &'static str,
    /// The possible values of each facet. Values are unique within the machine.
    pub facets: &'static [&'static [&'static str]],
    /// The kinds of input, named after their enum variants.
    pub inputs: &'static [&'static str],
}

/// A place in a driver with a usual and an unusual path, both correct.
#[derive(Debug)]
pub struct Point {
    /// The name in a scenario's `[buggify]` table.
    pub name: &'static str,
    /// The unusual choice, in one sentence.
    pub description: &'static str,
}

impl Point {
    /// Whether to take the unusual path now.
    #[inline(always)]
    #[must_use]
    pub fn is_forced(&'static self) -> bool {
        self.delay().is_some()
    }

    /// How long to pause here, if at all.
    #[inline(always)]
    #[must_use]
    pub fn delay(&'static self) -> Option<Duration> {
        listener()?.force(self)
    }

    /// `usual`, or `tiny` if the point is forced.
    #[inline(always)]
    pub fn choose<T>(&'static self, usual: T, tiny: T) -> T {
        if self.is_forced() { tiny } else { usual }
    }
}

/// The simulator's side. Its methods must not step a machine.
pub trait Listener: Sync {
    /// A machine has handled `input`.
    fn on_transition(&self, machine: &'static Machine, from: State, input: &'static str, to: State);
    /// Whether to take the unusual path at `point` now. The delay is for points that pause.
    fn force(&self, point: &'static Point) -> Option<Duration>;
    /// See [`replica_stepped`].
    fn on_replica_stepped(&self, _topic: &Arc<str>, _partition: i32) {}
    /// See [`log_cut`].
    fn on_log_cut(&self, _topic: &Arc<str>, _partition: i32, _offset: i64) {}
    /// The coverage mark with this name has been reached.
    fn on_mark(&self, _name: &'static str) {}
}

#[cfg(madsim)]
mod installed {
    extern crate std;

    pub(super) static LISTENER: std::sync::OnceLock<&'static dyn super::Listener> =
        std::sync::OnceLock::new();
}

/// Sets the process's listener. Later calls have no effect.
#[cfg(madsim)]
pub fn install(listener: &'static dyn Listener) {
    installed::LISTENER.get_or_init(|| listener);
}

#[inline(always)]
fn listener() -> Option<&'static dyn Listener> {
    #[cfg(madsim)]
    return installed::LISTENER.get().copied();
    #[cfg(not(madsim))]
    None
}

/// Names a replica that has handled an input. A machine does not know its own partition.
#[doc(hidden)]
#[inline(always)]
pub fn replica_stepped(topic: &Arc<str>, partition: i32) {
    if let Some(listener) = listener() {
        listener.on_replica_stepped(topic, partition);
    }
}

/// Recovery has reported that it truncated this replica's log to `offset`.
#[doc(hidden)]
pub fn log_cut(topic: &Arc<str>, partition: i32, offset: i64) {
    if let Some(listener) = listener() {
        listener.on_log_cut(topic, partition, offset);
    }
}

#[inline(always)]
pub(crate) fn mark_reached(name: &'static str) {
    if let Some(listener) = listener() {
        listener.on_mark(name);
    }
}

impl Machine {
    /// Runs one step of `machine`, and reports it.
    #[inline(always)]
    pub(crate) fn observe<M, T>(
        &'static self,
        (machine, input): (&mut M, &'static str),
        state: impl Fn(&M) -> State,
        step: impl FnOnce(&mut M) -> T,
    ) -> T {
        let from = ENABLED.then(|| state(machine));
        let result = step(machine);
        if let Some(from) = from {
            self.report((from, input), state(machine));
        }
        result
    }

    /// Reports a step, from the state and input kind that were sampled before it.
    pub(crate) fn report(&'static self, (from, input): (State, &'static str), to: State) {
        if let Some(listener) = listener() {
            listener.on_transition(self, from, input, to);
        }
    }
}

/// Defines `INPUTS`, and `kind`, which names an input. A variant that wraps another enum can be
/// split into that enum's variants. The match is exhaustive, so a new variant must be added.
/// `$call` names a method that changes the state without an input.
macro_rules! input_kinds {
    ($input:ident $(, $call:literal)? { $($variant:ident)* } $($pattern:pat => $inner:ident: $enum:ident { $($part:ident)* })?) => {
        const INPUTS: &[&str] = &[$($call,)? $(stringify!($variant),)* $($(stringify!($part),)*)?];

        pub(super) fn kind(input: &$input) -> &'static str {
            match input {
                $($input::$variant { .. } => stringify!($variant),)*
                $($pattern => match $inner {
                    $($enum::$part { .. } => stringify!($part),)*
                },)?
            }
        }
    };
}
pub(crate) use input_kinds;
