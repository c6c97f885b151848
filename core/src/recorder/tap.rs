//! Records the steps of one machine.
//!
//! | state | before an input | after it |
//! | --- | --- | --- |
//! | not started | takes a snapshot, unless the machine is loading | a machine that has loaded takes a snapshot |
//! | recording | takes a snapshot if the last one is stale; serializes the input | queues the input with the hash of its outputs |
//! | in a gap | takes a snapshot, once the back-off has ended and the queue accepts one | |
//!
//! A dropped input, a failed write and a state that is too large start a gap.

use alloc::vec::Vec;

use super::{
    Queue, Recorded, SharedQueue, Writer,
    entry::{self, GapReason, Head, MachineKind, MachineName, Position},
    machines::hash_of,
    queue::Mark,
};
use crate::{
    group::server_assigned::Topics,
    limits::{RECORDER_FLUSH_DELAY, RECORDER_OVERSIZE_DELAY, RECORDER_SNAPSHOT_BYTES_PER_SECOND},
    time::{Duration, Instant, Now},
};

/// A buffer that has grown beyond this is freed after its step.
const BUFFER_BYTES_KEPT: usize = 4 << 10;

type Body<'a> = &'a dyn Fn(&mut Writer<'_>);

/// Records the steps of one machine. The driver must [close](Tap::close) it.
#[derive(Debug, Default)]
pub struct Tap {
    partition: Option<i32>,
    /// The last input, or `None` before the start.
    at: Option<Position>,
    /// The latest snapshot and its size, or `None` in a gap.
    snapshot: Option<(Mark, usize)>,
    next_snapshot: Instant,
    is_oversized: bool,
    /// The entry of the step in progress, or empty.
    entry: Vec<u8>,
    outputs: Vec<u8>,
}

impl Tap {
    /// A tap for a new machine. A coordinator has the `partition` of its topic.
    #[must_use]
    pub fn new(partition: Option<i32>) -> Self {
        Self {
            partition,
            ..Self::default()
        }
    }

    /// Steps `machine`, and records the step.
    pub fn step<M: Recorded>(
        &mut self,
        queue: &dyn SharedQueue,
        machine: &mut M,
        now: Now,
        input: M::Input,
        out: &mut Vec<M::Output>,
    ) -> M::Return {
        if !machine.is_recordable() {
            let returned = machine.apply(now, input, out);
            if machine.is_recordable() {
                self.start(queue, M::KIND, now, &|to| machine.write_state(to));
            }
            return returned;
        }
        let topics = machine.topics(&input);
        let state: Body<'_> = &|to| machine.write_state(to);
        if let Some(limit) = self.prepare(queue, M::KIND, now, state, topics) {
            self.begin(queue, limit, &|to| machine.write_input(&input, to));
        }
        let first = out.len();
        let returned = machine.apply(now, input, out);
        if !self.entry.is_empty() {
            let outputs: Body<'_> = &|to| machine.write_outputs(&returned, &out[first..], to);
            self.finish(queue, outputs);
        }
        returned
    }

    /// Ends the recording of this machine. If its last step panicked, that input is recorded
    /// without outputs. The tap can then record a new machine.
    pub fn close(&mut self, queue: &dyn SharedQueue) {
        if self.at.is_some() {
            queue.with(&mut |queue| {
                if !self.entry.is_empty() {
                    queue.push_input(&mut self.entry, 1);
                }
                self.set_snapshot(queue, None);
                self.set_oversized(queue, false);
            });
        }
        *self = Self::new(self.partition);
    }

    /// The position of the next input.
    fn next(&self, queue: &mut Queue, kind: MachineKind, now: Now) -> Position {
        let (machine, index) = match self.at {
            Some(last) => (last.machine, last.index + 1),
            None => {
                queue.instances += 1;
                let (partition, instance) = (self.partition, queue.instances);
                let machine = MachineName {
                    kind,
                    partition,
                    instance,
                };
                (machine, 1)
            }
        };
        Position {
            machine,
            index,
            now,
        }
    }

    /// Takes the first snapshot of a machine that has just loaded its state.
    fn start(&mut self, queue: &dyn SharedQueue, kind: MachineKind, now: Now, state: Body<'_>) {
        let mut due = None;
        queue.with(&mut |queue| {
            let at = self.next(queue, kind, now);
            self.at = Some(Position { index: 0, ..at });
            due = self.due_snapshot(queue, now).map(|limit| (at, limit));
        });
        if let Some((at, limit)) = due {
            self.take_snapshot(queue, at, limit, state);
        }
    }

    /// Numbers the next input, and queues what its replay needs. Returns the limit for its entry,
    /// or `None` if it is dropped.
    fn prepare(
        &mut self,
        shared: &dyn SharedQueue,
        kind: MachineKind,
        now: Now,
        state: Body<'_>,
        mut topics: Option<&Topics>,
    ) -> Option<usize> {
        let (mut due, mut limit) = (None, 0);
        shared.with(&mut |queue| {
            queue.stats.inputs += 1;
            self.at = Some(self.next(queue, kind, now));
            (due, limit) = (self.due_snapshot(queue, now), queue.input_bytes_max());
            let is_fresh = |mark| !queue.is_stale(mark) && !queue.has_failed_since(mark);
            let queued = queue.topics.filter(|(_, mark)| is_fresh(*mark));
            topics = topics.filter(|it| queued.is_none_or(|(version, _)| version != it.version()));
        });
        if let Some((at, limit)) = self.at.zip(due) {
            self.take_snapshot(shared, at, limit, state);
        }
        if self.snapshot.is_none() {
            shared.with(&mut |queue| queue.stats.dropped_inputs += 1);
            return None;
        }
        if let Some(topics) = topics {
            self.push_topics(shared, topics, limit);
        }
        self.snapshot.map(|_| limit)
    }

    /// The limit for a snapshot, if one is due and possible.
    fn due_snapshot(&mut self, queue: &mut Queue, now: Now) -> Option<usize> {
        match self.snapshot {
            Some((mark, _)) if queue.has_failed_since(mark) => self.set_snapshot(queue, None),
            Some((mark, _)) if !queue.is_stale(mark) => return None,
            _ => {}
        }
        let own = self.snapshot.map_or(0, |(_, bytes)| bytes);
        let is_possible = now.monotonic >= self.next_snapshot && queue.accepts_snapshot();
        is_possible.then(|| queue.snapshot_bytes_max(own))
    }

    /// Serializes the state while the queue is not locked, so that other machines continue.
    fn take_snapshot(
        &mut self,
        queue: &dyn SharedQueue,
        at: Position,
        limit: usize,
        state: Body<'_>,
    ) {
        let mut entry = Vec::new();
        let is_encoded = entry::encode(&mut entry, &Head::Snapshot(at), limit, state);
        let bytes = entry.len();
        let millis = bytes as u64 * 1000 / RECORDER_SNAPSHOT_BYTES_PER_SECOND;
        self.next_snapshot = at.now.monotonic.after(Duration::from_millis(millis));
        queue.with(&mut |queue| {
            self.set_snapshot(queue, None);
            if !is_encoded || bytes > queue.snapshot_bytes_max(0) {
                queue.push_gap(Some(at.machine), GapReason::StateTooLarge, at.now.wall);
                self.next_snapshot = at.now.monotonic.after(RECORDER_OVERSIZE_DELAY);
                self.set_oversized(queue, true);
            } else if !queue.is_suspended() {
                queue.push_snapshot(core::mem::take(&mut entry));
                self.set_snapshot(queue, Some((queue.end(), bytes)));
                self.set_oversized(queue, false);
            }
        });
    }

    fn push_topics(&mut self, queue: &dyn SharedQueue, topics: &Topics, limit: usize) {
        let mut entry = Vec::new();
        let is_encoded = entry::encode(&mut entry, &Head::Topics, limit, &|to| to.put(topics));
        queue.with(&mut |queue| {
            if !is_encoded {
                self.drop_input(queue, GapReason::InputTooLarge);
            } else if queue.push_input(&mut entry, 0) {
                queue.topics = Some((topics.version(), queue.end()));
            } else {
                self.drop_input(queue, GapReason::QueueFull);
            }
        });
    }

    fn begin(&mut self, queue: &dyn SharedQueue, limit: usize, input: Body<'_>) {
        if let Some(at) = self.at
            && !entry::encode(&mut self.entry, &Head::Input(at), limit, input)
        {
            queue.with(&mut |queue| self.drop_input(queue, GapReason::InputTooLarge));
        }
    }

    fn finish(&mut self, queue: &dyn SharedQueue, outputs: Body<'_>) {
        entry::set_hash(&mut self.entry, hash_of(&mut self.outputs, outputs));
        queue.with(&mut |queue| {
            if !queue.push_input(&mut self.entry, 1) {
                self.drop_input(queue, GapReason::QueueFull);
            }
        });
        for buffer in [&mut self.entry, &mut self.outputs] {
            buffer.clear();
            buffer.shrink_to(BUFFER_BYTES_KEPT);
        }
    }

    /// Starts a gap at the current input.
    fn drop_input(&mut self, queue: &mut Queue, reason: GapReason) {
        queue.stats.dropped_inputs += 1;
        self.set_snapshot(queue, None);
        if let Some(Position { machine, now, .. }) = self.at {
            queue.push_gap(Some(machine), reason, now.wall);
            let earliest = now.monotonic.after(RECORDER_FLUSH_DELAY);
            self.next_snapshot = self.next_snapshot.max(earliest);
        }
    }

    fn set_snapshot(&mut self, queue: &mut Queue, snapshot: Option<(Mark, usize)>) {
        let bytes = |it: Option<(Mark, usize)>| it.map_or(0, |(_, bytes)| bytes);
        queue.live_snapshots = queue.live_snapshots - bytes(self.snapshot) + bytes(snapshot);
        self.snapshot = snapshot;
    }

    fn set_oversized(&mut self, queue: &mut Queue, is_oversized: bool) {
        let count = &mut queue.stats.oversized_machines;
        *count = *count - u64::from(self.is_oversized) + u64::from(is_oversized);
        self.is_oversized = is_oversized;
    }
}
