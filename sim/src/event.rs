//! The events of a simulation, and the recorder that receives them.
//!
//! Each event carries its virtual time, node and cause. All events are hashed, so one number
//! compares two runs of a seed. Workload events are retained for the checkers, which read nothing
//! else. All events are retained if a timeline is requested. An event must not depend on wall-clock
//! time, a pointer or the iteration order of a randomly seeded map.

mod aborts;
mod annotation;
mod indexed;
mod line;
mod quorum_state;
mod record_log;
mod replica;
mod stored;
mod work;

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

pub(crate) use self::{
    aborts::Aborts,
    quorum_state::{controller_known, election_state},
    record_log::{RecordLog, StoredRecord, Visibility, headers_digest},
    stored::batches,
};
pub use self::{
    annotation::{Annotation, Persisted, WriteOutcome},
    indexed::{BatchPosition, IndexedSegment},
    line::{Line, LineError, read_lines, write_lines},
    replica::{Replica, first_divergence},
    stored::{PartitionFiles, StoredBatch},
    work::{Contents, DeliveryGuarantee, RecordId, TopicPartition, WorkloadEvent},
};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::event::*;
use crate::{
    cause::{self, CauseId, Caused},
    clock::SimClock,
    hash::EventHash,
};

/// Identifies a simulated node: a broker, a client or the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u16);

impl NodeId {
    /// The harness, which injects faults.
    pub const WORLD: Self = Self(0);
}

/// An occurrence in a process, a disk, a connection or the workload.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// The run started. Records that the iteration order of standard hash maps derives from the
    /// run's seed.
    RunStarted {
        /// The output of a standard hasher for empty input.
        hash: u64,
    },
    /// A process started. The value counts the earlier processes on its node.
    ProcessStarted(u32),
    /// The broker in the process is serving requests.
    ProcessReady,
    /// The process exited with this error.
    ProcessFailed(String),
    /// A clean shutdown was requested.
    ProcessStopping,
    /// The clean shutdown completed.
    ProcessStopped,
    /// The process was killed. The page cache survives.
    ProcessKilled,
    /// The node lost power. The fields count its unsynced operations.
    PowerLost {
        /// Operations that had reached the device.
        kept: u32,
        /// Operations that had not reached the device.
        lost: u32,
        /// Writes of which only some sectors had reached the device.
        torn: u32,
    },
    /// A fault that is not a process fault, with its description.
    Fault(String),
    /// A path was looked up, created, renamed or removed.
    DiskName {
        /// The operation's name, such as `open`.
        operation: &'static str,
        /// The path that it applied to.
        path: String,
    },
    /// Bytes were written to a file's page cache.
    DiskWrite {
        /// The file's inode number.
        inode: u64,
        /// The byte position in the file.
        at: u64,
        /// The number of bytes written.
        len: u64,
        /// A digest of the bytes.
        digest: u64,
    },
    /// Bytes were read from a file.
    DiskRead {
        /// The file's inode number.
        inode: u64,
        /// The byte position in the file.
        at: u64,
        /// The number of bytes returned.
        len: u64,
        /// A digest of the bytes.
        digest: u64,
    },
    /// A file was truncated or extended.
    DiskTruncate {
        /// The file's inode number.
        inode: u64,
        /// The new length in bytes.
        len: u64,
    },
    /// A sync started. It covers the bytes written so far.
    DiskSyncBegun {
        /// The file's inode number.
        inode: u64,
        /// The file's length at the start of the sync.
        len: u64,
    },
    /// A file's bytes became durable.
    DiskSync {
        /// The file's inode number.
        inode: u64,
        /// The durable length in bytes.
        len: u64,
    },
    /// A disk operation failed.
    DiskError {
        /// The operation's name.
        operation: &'static str,
        /// The error message.
        error: String,
    },
    /// A connection attempt to this address started.
    Connecting(SocketAddr),
    /// A connection was established.
    Connected {
        /// The connection's ID, unique within the run.
        connection: u64,
    },
    /// A connection was refused or timed out.
    ConnectFailed(String),
    /// Bytes were written to a connection.
    Sent {
        /// The connection's ID.
        connection: u64,
        /// The number of bytes.
        len: u64,
        /// A digest of the bytes.
        digest: u64,
    },
    /// Bytes were read from a connection.
    Received {
        /// The connection's ID.
        connection: u64,
        /// The number of bytes.
        len: u64,
    },
    /// One or both directions of a connection ended.
    Ended {
        /// The connection's ID.
        connection: u64,
        /// The reason: a close, a reset or end of file.
        how: &'static str,
    },
    /// An action or observation of the workload.
    Work(WorkloadEvent),
    /// A checker found a violation.
    Violation(String),
}

/// One entry of a run's history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Event {
    /// Virtual nanoseconds since the run began.
    pub at: u64,
    /// The node on which it occurred.
    pub node: NodeId,
    /// The task or fault that caused it.
    pub cause: CauseId,
    /// The event's type and data.
    pub what: EventKind,
}

/// Enough capacity for most runs. Unused capacity costs nothing, whereas growing copies every
/// event.
const INITIAL_CAPACITY: usize = 1 << 17;

/// Records every event of a run. Clones share one recording.
#[derive(Clone)]
pub struct Recorder {
    subscriber: Arc<OnceLock<Subscriber>>,
    clock: SimClock,
    state: Arc<Mutex<Recording>>,
}

/// The hash, counters and retained events of a run.
#[derive(Default)]
pub struct Recording {
    hash: EventHash,
    count: u64,
    last_at: u64,
    keep_all: bool,
    events: Vec<Event>,
    annotations: Vec<(usize, NodeId, Annotation)>,
    names: Vec<Arc<str>>,
    causes: Vec<String>,
    faults: BTreeMap<&'static str, u64>,
    /// The same before the final checks, which restart nodes too.
    injected: Option<BTreeMap<&'static str, u64>>,
    /// The invariant of each [`EventKind::Violation`] that has one, by its text.
    invariants: BTreeMap<String, &'static str>,
}

type Subscriber = fn(NodeId, &EventKind);

impl Recorder {
    /// Creates a recorder. With `keep_all`, it retains every event for a timeline.
    #[must_use]
    pub fn new(clock: SimClock, keep_all: bool) -> Self {
        let recording = Recording {
            keep_all,
            events: Vec::with_capacity(INITIAL_CAPACITY),
            names: vec!["world".into()],
            causes: vec!["the world".into()],
            ..Recording::default()
        };
        Self {
            subscriber: Arc::default(),
            clock,
            state: Arc::new(Mutex::new(recording)),
        }
    }

    /// Registers a node and returns its ID.
    #[must_use]
    pub fn add_node(&self, name: &str) -> NodeId {
        let mut state = self.lock();
        state.names.push(name.into());
        NodeId(u16::try_from(state.names.len() - 1).unwrap_or(u16::MAX))
    }

    /// Wraps a future so that all of its events have a new cause called `name`.
    pub fn caused<F: Future>(&self, name: String, future: F) -> Caused<F> {
        let mut state = self.lock();
        state.causes.push(name);
        let cause = u32::try_from(state.causes.len() - 1).unwrap_or(u32::MAX);
        Caused::new(CauseId(cause), future)
    }

    /// Shows each later event to `subscriber` before it is recorded. Only the first call counts.
    pub(crate) fn subscribe(&self, subscriber: Subscriber) {
        self.subscriber.get_or_init(|| subscriber);
    }

    /// Records an event at the current virtual time.
    pub fn record(&self, node: NodeId, what: EventKind) {
        if let Some(subscriber) = self.subscriber.get() {
            subscriber(node, &what);
        }
        let event = Event {
            at: self.clock.now(),
            node,
            cause: cause::current(),
            what,
        };
        let mut state = self.lock();
        state.hash.add(&event);
        state.count += 1;
        state.last_at = event.at;
        crate::watchdog::on_event(event.at);
        if state.keep_all || matches!(event.what, EventKind::Work(_) | EventKind::Violation(_)) {
            state.events.push(event);
        }
    }

    /// Records the violation of an invariant that is checked while the run goes on.
    pub(crate) fn violation(&self, node: NodeId, invariant: &'static str, detail: String) {
        self.lock().invariants.insert(detail.clone(), invariant);
        self.record(node, EventKind::Violation(detail));
    }

    /// Records a workload event.
    pub fn work(&self, node: NodeId, work: WorkloadEvent) {
        self.record(node, EventKind::Work(work));
    }

    /// Records a fault and counts it under `kind`.
    pub fn fault(&self, node: NodeId, kind: &'static str, what: EventKind) {
        *self.lock().faults.entry(kind).or_default() += 1;
        self.record(node, what);
    }

    /// Later faults belong to the final checks.
    pub(crate) fn end_injection(&self) {
        let mut state = self.lock();
        state.injected = Some(state.faults.clone());
    }

    /// Attaches an annotation to the next event. `make` runs only if all events are retained.
    /// Annotations are not hashed.
    pub fn annotate(&self, node: NodeId, make: impl FnOnce() -> Annotation) {
        let mut state = self.lock();
        if state.keep_all {
            let next = state.events.len();
            state.annotations.push((next, node, make()));
        }
    }

    /// Gives access to the recording so far.
    pub fn lock(&self) -> MutexGuard<'_, Recording> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recording({} events)", self.count)
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recorder({} events)", self.lock().count)
    }
}

impl Recording {
    /// The hash over all events so far.
    #[must_use]
    pub fn hash(&self) -> EventHash {
        self.hash
    }

    /// The time of the last event, in virtual nanoseconds.
    #[must_use]
    pub fn last_at(&self) -> u64 {
        self.last_at
    }

    /// Whether every event is retained.
    #[must_use]
    pub fn keeps_all(&self) -> bool {
        self.keep_all
    }

    /// The number of events, including those not retained.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The retained events, in order.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The annotations, each with its node and the index in [`Self::events`] of the event that
    /// follows it.
    #[must_use]
    pub fn annotations(&self) -> &[(usize, NodeId, Annotation)] {
        &self.annotations
    }

    /// The workload events, in order.
    pub fn work(&self) -> impl Iterator<Item = &WorkloadEvent> {
        self.timed_work().map(|(_, work)| work)
    }

    /// The workload events, each with its time in virtual nanoseconds.
    pub fn timed_work(&self) -> impl Iterator<Item = (u64, &WorkloadEvent)> {
        self.events.iter().filter_map(|event| match &event.what {
            EventKind::Work(work) => Some((event.at, work)),
            _ => None,
        })
    }

    /// The number of faults of each kind.
    #[must_use]
    pub fn faults(&self) -> &BTreeMap<&'static str, u64> {
        &self.faults
    }

    /// [`Self::faults`] without those of the final checks.
    pub(crate) fn injected_faults(&self) -> &BTreeMap<&'static str, u64> {
        self.injected.as_ref().unwrap_or(&self.faults)
    }

    /// The invariant of the [`EventKind::Violation`] with this text.
    pub(crate) fn invariant_of(&self, detail: &str) -> &'static str {
        self.invariants.get(detail).copied().unwrap_or("run")
    }

    /// The name of a cause, or `?` if it is unknown.
    #[must_use]
    pub fn cause(&self, cause: CauseId) -> &str {
        self.causes.get(cause.0 as usize).map_or("?", |name| name)
    }

    /// The name of a node, or `?` if it is unknown.
    #[must_use]
    pub fn name(&self, node: NodeId) -> &str {
        self.names.get(usize::from(node.0)).map_or("?", |name| name)
    }
}
