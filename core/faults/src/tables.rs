//! The tables of a scenario file that describe faults.

use alloc::{borrow::ToOwned, string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use crate::{FaultKind, Parameters, Span, defaults};

/// Values of a fault's `node` that are resolved when the fault starts.
pub mod target {
    /// The node on which the trigger's event occurred. For a message, that is its sender.
    pub const NODE: &str = "@node";
    /// The receiver of the trigger's message.
    pub const PEER: &str = "@peer";
    /// All servers except [`NODE`].
    pub const OTHERS: &str = "@others";
    /// All servers. As the only entry of `peers`, all servers except the fault's node.
    pub const SERVERS: &str = "@servers";
    /// The active controller, if there is one.
    pub const CONTROLLER: &str = "@controller";

    #[doc(hidden)]
    pub const OF_TRIGGER: [&str; 3] = [NODE, PEER, OTHERS];
    #[doc(hidden)]
    pub const ALL: [&str; 5] = [NODE, PEER, OTHERS, SERVERS, CONTROLLER];
}

/// A scheduled fault: one `[[faults]]` table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Fault<E> {
    /// The start time, relative to the start of the workload.
    pub at: Span,
    /// The kind of fault to inject.
    pub fault: FaultKind,
    /// The target node or rack: `broker`, `producer1`, `consumer1`, `member1`, ...
    #[serde(default = "default_node")]
    pub node: String,
    /// How long the fault is active, or how long a process stays down. The key is `duration`.
    #[serde(rename = "duration", alias = "lasts", default = "default_duration")]
    pub lasts: Span,
    /// Parameters specific to the fault kind.
    #[serde(
        default = "Parameters::default",
        skip_serializing_if = "Parameters::is_empty"
    )]
    pub with: Parameters<E>,
    /// The event to wait for, from `at` on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub when: Option<Trigger<E>>,
}

fn default_node() -> String {
    defaults::NODE.to_owned()
}

fn default_duration() -> Span {
    defaults::DURATION
}

/// Delays a fault from its `at` until an event occurs on any node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Trigger<E> {
    /// The event to wait for.
    pub event: E,
    /// How many occurrences to let pass.
    #[serde(default)]
    pub skip: u32,
    /// The time between the event and the fault.
    #[serde(default)]
    pub delay: Span,
    /// Whether the run may pass although the trigger never fired.
    #[serde(default)]
    pub optional: bool,
    /// The trigger's line in its file.
    #[serde(skip)]
    #[doc(hidden)]
    pub line: Line,
}

impl<E> Trigger<E> {
    /// A trigger that fires at the first occurrence of `event`.
    #[must_use]
    pub fn new(event: E) -> Self {
        Self {
            event,
            skip: 0,
            delay: Span::default(),
            optional: false,
            line: Line(None),
        }
    }
}

/// A position in a file. It does not distinguish scenarios, so all lines are equal.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct Line(pub Option<usize>);

impl PartialEq for Line {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Line {}

/// Generates random faults from the seed: the `[chaos]` table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Chaos<K> {
    /// The kinds to choose from. Repeat a kind to make it more likely.
    pub kinds: Vec<K>,
    /// The approximate interval between faults.
    pub every: Span,
}
