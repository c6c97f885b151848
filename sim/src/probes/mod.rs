//! The simulator's view into a run while it goes on: protocol events, machine transitions and
//! forced choices.
//!
//! Events are reported from inside the broker, the disk and the network, often under their locks.
//! This module therefore only takes notes, and acts on them after the current task's poll, when no
//! lock is held. Observing draws no random number and wakes no task, so a run without triggers and
//! points has the same history as it would have unobserved.

mod coverage;
mod disturbances;
mod messages;
mod observer;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use ottla::storage::TopicPartition;
use ottla_core::{
    buggify::Point,
    probe::{self, Machine, State},
};
use ottla_wire::records::HEADER_LEN;
use tokio::sync::oneshot;

pub(crate) use self::{
    coverage::{Transition, unreached},
    messages::{HOLD_NANOS_MAX, MessageRule, PipeId, Treatment, begin_rule, end_rule, on_message},
    observer::{Changes, Exchange, Observer},
};
use crate::{
    event::{EventKind, NodeId, Recorder, WorkloadEvent},
    random::SimRandom,
    scenario::{Buggify, MARK, ProtocolEvent},
};

thread_local! {
    // Each run has its own thread.
    static NOTES: RefCell<Option<Notes>> = const { RefCell::new(None) };
    static OBSERVER: RefCell<Option<Box<dyn Observer>>> = const { RefCell::new(None) };
    /// The node whose task is being polled.
    static NODE: Cell<NodeId> = const { Cell::new(NodeId::WORLD) };
}

/// A batch at these positions of a sector has its base offset there, which no checksum covers, and
/// the rest in the next one.
const SPLIT_OFFSET_POSITIONS: std::ops::RangeInclusive<u64> = 502..=504;

/// Where an event occurred.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occurrence {
    pub(crate) node: NodeId,
    /// The receiver of a message; otherwise the same as `node`.
    pub(crate) peer: NodeId,
}

struct Armed {
    event: ProtocolEvent,
    skip: u32,
    fired: oneshot::Sender<Occurrence>,
}

struct Notes {
    release: Rc<dyn Fn(PipeId)>,
    random: SimRandom,
    armed: Vec<Armed>,
    buggify: Option<Buggify>,
    coverage: coverage::Coverage,
    messages: messages::Messages,
    changes: Changes,
    disturbances: disturbances::Disturbances,
}

fn with<T>(update: impl FnOnce(&mut Notes) -> T) -> Option<T> {
    // A destructor may report an event while the thread ends.
    let result = NOTES.try_with(|notes| notes.borrow_mut().as_mut().map(update));
    result.ok().flatten()
}

/// Starts to observe the run on this thread. `release` delivers the held messages of a pipe.
pub(crate) fn start(
    recorder: &Recorder,
    release: impl Fn(PipeId) + 'static,
    random: SimRandom,
    observer: impl Observer,
) {
    recorder.subscribe(on_recorded);
    probe::install(&Listener);
    NOTES.set(Some(Notes {
        release: Rc::new(release),
        random,
        armed: Vec::new(),
        buggify: None,
        coverage: coverage::Coverage::default(),
        messages: messages::Messages::default(),
        changes: Changes::default(),
        disturbances: disturbances::Disturbances::default(),
    }));
    OBSERVER.set(Some(Box::new(observer)));
}

/// Stops observing, and returns the transitions that the run has reached.
pub(crate) fn finish() -> BTreeSet<String> {
    // Like the runtime, this state is not worth dropping.
    std::mem::forget(OBSERVER.take());
    let notes = NOTES.take().map(std::mem::ManuallyDrop::new);
    notes
        .map(|notes| notes.coverage.names())
        .unwrap_or_default()
}

/// Calls `update` with the run's observer, if there is one.
pub(crate) fn observer<T>(update: impl FnOnce(&mut dyn Observer) -> T) -> Option<T> {
    OBSERVER.with_borrow_mut(|observer| Some(update(observer.as_deref_mut()?)))
}

/// Notes a change that the ground truth must look at after the current poll.
pub(crate) fn note(update: impl FnOnce(&mut Changes)) {
    with(|notes| update(&mut notes.changes));
}

pub(crate) fn disturbances<T: Default>(
    update: impl FnOnce(&mut disturbances::Disturbances) -> T,
) -> T {
    with(|notes| update(&mut notes.disturbances)).unwrap_or_default()
}

/// Sets the points that may be forced from now on.
pub(crate) fn set_buggify(buggify: Option<Buggify>) {
    with(|notes| notes.buggify = buggify);
}

/// Whether `point` may be forced now.
pub(crate) fn is_forcing(point: &Point) -> bool {
    let has_point = |it: &Buggify| it.points.iter().any(|name| name.0 == point.name);
    with(|notes| notes.buggify.as_ref().is_some_and(has_point)).unwrap_or_default()
}

/// Completes at the next occurrence of `event`, after `skip` others.
pub(crate) fn arm(event: ProtocolEvent, skip: u32) -> oneshot::Receiver<Occurrence> {
    let (fired, receiver) = oneshot::channel();
    with(|notes| notes.armed.push(Armed { event, skip, fired }));
    receiver
}

/// Reports one of [`crate::scenario::WORLD_EVENTS`].
pub(crate) fn emit(node: NodeId, source: &'static str, name: &'static str) {
    with(|notes| {
        notes.emit(
            ProtocolEvent::Named(source, name),
            Occurrence { node, peer: node },
        )
    });
}

/// Derives protocol events and changes from an event of the history.
fn on_recorded(node: NodeId, what: &EventKind) {
    disturbances(|it| it.on_event(node, what));
    let (source, name) = match what {
        EventKind::DiskWrite { at, len, .. } => {
            if *len > HEADER_LEN as u64 && SPLIT_OFFSET_POSITIONS.contains(&(at % 512)) {
                emit(node, "disk", "split-offset");
            }
            ("disk", "write")
        }
        EventKind::DiskSyncBegun { .. } => ("disk", "sync"),
        EventKind::DiskTruncate { .. } => ("disk", "truncate"),
        EventKind::DiskName {
            operation: "rename from" | "remove_file" | "remove_dir_all",
            path,
        } => ("file", file_kind(path)),
        EventKind::ProcessStarted(_) => ("process", "started"),
        EventKind::ProcessReady => ("process", "ready"),
        EventKind::ProcessStopping => ("process", "stopping"),
        EventKind::PowerLost { .. } => return note(|changes| changes.disks.push((node, None))),
        EventKind::Work(WorkloadEvent::UnsyncedLost) => {
            return note(|changes| changes.unsynced_losses.push(node));
        }
        EventKind::Work(WorkloadEvent::Deleted {
            partition,
            log_start,
        }) => return note(|changes| changes.deletions.push((partition.to_string(), *log_start))),
        _ => return,
    };
    if let "truncate" | "segment" | "other" = name {
        let dir = match what {
            EventKind::DiskName { path, .. } => partition_dir(path),
            _ => None,
        };
        note(|changes| changes.disks.push((node, dir)));
    }
    emit(node, source, name);
}

/// The live partition directory that contains the file at `path`.
fn partition_dir(path: &str) -> Option<String> {
    let dir = path
        .split('/')
        .nth(2)
        .filter(|_| path.split('/').count() == 4)?;
    dir.rsplit_once('-')?
        .1
        .parse::<i32>()
        .ok()
        .map(|_| dir.to_owned())
}

fn file_kind(path: &str) -> &'static str {
    let name = path.rsplit('/').next().unwrap_or(path);
    let kinds = [
        (".log", "segment"),
        (".checkpoint", "snapshot"),
        ("quorum-state", "quorum-state"),
        ("-checkpoint", "checkpoint"),
    ];
    let found = kinds.iter().find(|(part, _)| name.contains(part));
    found.map_or("other", |(_, kind)| kind)
}

/// Wraps a task of `node`, so that its events are attributed to it and acted on after each poll.
pub(crate) fn observed(
    node: NodeId,
    mut task: BoxFuture<'static, ()>,
) -> impl Future<Output = ()> + Send {
    poll_fn(move |context| {
        let outer = NODE.replace(node);
        let polled = task.as_mut().poll(context);
        NODE.set(outer);
        after_poll(node);
        polled
    })
}

fn after_poll(node: NodeId) {
    let Some((changes, released)) = with(|notes| {
        let released = notes.messages.take_released();
        let released = (!released.is_empty()).then(|| (Rc::clone(&notes.release), released));
        (std::mem::take(&mut notes.changes), released)
    }) else {
        return;
    };
    if let Some((release, pipes)) = released {
        pipes.into_iter().for_each(&*release);
    }
    observer(|observer| observer.after_poll(node, changes));
}

impl Notes {
    fn emit(&mut self, event: ProtocolEvent, at: Occurrence) {
        self.messages.release(event, at.node);
        let is_due = |armed: &mut Armed| {
            armed.event == event
                && armed
                    .skip
                    .checked_sub(1)
                    .map(|left| armed.skip = left)
                    .is_none()
        };
        for armed in self.armed.extract_if(.., is_due) {
            // The fault phase may have ended.
            let _ = armed.fired.send(at);
        }
    }

    fn is_listening(&self) -> bool {
        !self.armed.is_empty() || self.messages.is_holding()
    }
}

struct Listener;

impl probe::Listener for Listener {
    fn on_transition(
        &self,
        machine: &'static Machine,
        from: State,
        input: &'static str,
        to: State,
    ) {
        let node = NODE.get();
        with(|notes| {
            notes.coverage.add(machine, from, input);
            if input == "Load" && machine.name == "transaction" {
                notes.disturbances.transaction_loads += 1;
            }
            if node == NodeId::WORLD || !notes.is_listening() {
                return;
            }
            let entered = to.into_iter().zip(from).filter(|(to, from)| to != from);
            for name in entered.map(|(to, _)| to).chain([input]) {
                let event = ProtocolEvent::Named(machine.name, name);
                notes.emit(event, Occurrence { node, peer: node });
            }
        });
    }

    fn on_replica_stepped(&self, topic: &Arc<str>, partition: i32) {
        note(|changes| {
            changes.stepped.push(TopicPartition {
                topic: Arc::clone(topic),
                partition,
            })
        });
    }

    fn on_log_cut(&self, topic: &Arc<str>, partition: i32, offset: i64) {
        let partition = crate::event::TopicPartition {
            topic: Arc::clone(topic),
            partition,
        };
        note(|changes| changes.cuts.push((partition, offset)));
    }

    fn on_mark(&self, name: &'static str) {
        // The checkers run the broker's code too, outside any node.
        let node = NODE.get();
        if node != NodeId::WORLD {
            emit(node, MARK, name);
        }
    }

    fn force(&self, point: &'static Point) -> Option<Duration> {
        with(|notes| {
            let (buggify, random) = (notes.buggify.as_ref()?, &mut notes.random);
            let is_enabled = buggify.points.iter().any(|name| name.0 == point.name);
            if !is_enabled || !random.chance(buggify.per_10000.into(), 10_000) {
                return None;
            }
            // Each order of magnitude is equally likely.
            let longest = u64::try_from(buggify.delay_max.0.as_micros()).unwrap_or(u64::MAX / 2);
            let longest = longest / random.pick(&[1, 10, 100]);
            Some(random.micros(0..=longest))
        })
        .flatten()
    }
}
