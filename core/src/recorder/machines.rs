//! How each recorded machine is stepped, and how its state, inputs and outputs are serialized.
//!
//! The functions here are not generic, so each serde implementation is compiled once, in this
//! crate. A machine's next timer counts as an output.

use alloc::{boxed::Box, format, string::String, sync::Arc, vec::Vec};
use core::fmt::Debug;

use ottla_wire::{Str, records::crc32c};
use serde::{Deserialize, Serialize};

use super::entry::{MachineKind, NO_HASH, Writer};
use crate::{
    broker_lifecycle::{self, Lifecycle, NodeStatus},
    controller::{self, Controller},
    coordinator::{self, Append, Coordinator},
    group::{self, GroupShard, redact::Plain, server_assigned::Topics},
    metadata::ReplayError,
    partition::Ticket,
    quorum::{self, Election, LogEnd},
    time::Now,
    transaction::TransactionShard,
};

/// A state machine that the flight recorder can record.
pub trait Recorded {
    /// Determines the machine that a replay creates.
    const KIND: MachineKind;
    /// Everything that a step depends on, besides the state and the time.
    type Input;
    /// What a step appends to its list.
    type Output;
    /// What a step returns.
    type Return;

    /// Handles one input.
    fn apply(&mut self, now: Now, input: Self::Input, out: &mut Vec<Self::Output>) -> Self::Return;

    /// False while a coordinator loads its log. A snapshot of the result is much smaller.
    fn is_recordable(&self) -> bool {
        true
    }

    /// The cluster's topics, if the step may read them. They are recorded once for all machines.
    fn topics<'a>(&self, _: &'a Self::Input) -> Option<&'a Topics> {
        None
    }

    /// Serializes the whole state.
    fn write_state(&self, to: &mut Writer<'_>);

    /// Serializes an input, before its step.
    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>);

    /// Serializes the results of a step, for their hash.
    fn write_outputs(&self, returned: &Self::Return, out: &[Self::Output], to: &mut Writer<'_>);
}

/// The hash of what `outputs` writes. It is never [`NO_HASH`].
pub(super) fn hash_of(buffer: &mut Vec<u8>, outputs: &dyn Fn(&mut Writer<'_>)) -> u32 {
    buffer.clear();
    outputs(&mut Writer::new(buffer, usize::MAX));
    crc32c(buffer).max(NO_HASH + 1)
}

impl Recorded for Election {
    const KIND: MachineKind = MachineKind::Quorum;
    type Input = (LogEnd, quorum::Input);
    type Output = quorum::Output;
    type Return = ();

    fn apply(&mut self, now: Now, (log, input): Self::Input, out: &mut Vec<Self::Output>) {
        self.step(now.monotonic, log, input, out);
    }

    fn write_state(&self, to: &mut Writer<'_>) {
        to.put(self);
    }

    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>) {
        to.put(input);
    }

    fn write_outputs(&self, (): &(), out: &[Self::Output], to: &mut Writer<'_>) {
        to.put(&(out, self.next_timer()));
    }
}

impl Recorded for Lifecycle {
    const KIND: MachineKind = MachineKind::BrokerLifecycle;
    type Input = (NodeStatus, broker_lifecycle::Input);
    type Output = ();
    type Return = Option<broker_lifecycle::Output>;

    fn apply(&mut self, now: Now, (node, input): Self::Input, _: &mut Vec<()>) -> Self::Return {
        self.step(now.monotonic, node, input)
    }

    fn write_state(&self, to: &mut Writer<'_>) {
        to.put(self);
    }

    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>) {
        to.put(input);
    }

    fn write_outputs(&self, output: &Self::Return, _: &[()], to: &mut Writer<'_>) {
        let published = (self.lease_expiry(), self.is_unfenced(), self.broker_epoch());
        to.put(&(output, self.next_timer(), published));
    }
}

/// A call that changes the controller.
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "it is only passed to a step")]
pub enum ControllerInput {
    /// [`Controller::step`].
    Step(controller::Input),
    /// [`Controller::reserve`].
    Reserve,
}

impl Recorded for Controller {
    const KIND: MachineKind = MachineKind::Controller;
    type Input = ControllerInput;
    type Output = controller::Output;
    /// The offset of the last record that the controller has appended or reserved.
    type Return = Result<i64, ReplayError>;

    fn apply(&mut self, now: Now, input: Self::Input, out: &mut Vec<Self::Output>) -> Self::Return {
        match input {
            ControllerInput::Step(input) => self.step(now, input, out)?,
            ControllerInput::Reserve => return Ok(self.reserve()),
        }
        Ok(self.last_offsets().1)
    }

    fn write_state(&self, to: &mut Writer<'_>) {
        to.put(&(self, self.trailer()));
    }

    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>) {
        let token = match input {
            ControllerInput::Step(controller::Input::Request { request, .. }) => {
                self.named_token(request)
            }
            _ => None,
        };
        to.put(&(input, token));
    }

    fn write_outputs(&self, offset: &Self::Return, out: &[Self::Output], to: &mut Writer<'_>) {
        for output in out {
            match output {
                // The hash of an earlier step covers these records.
                controller::Output::Publish {
                    last_offset,
                    records,
                } => to.put(&(last_offset, records.len())),
                output => to.put(output),
            }
        }
        to.put(&(offset.as_ref().ok(), self.next_timer().map(|(at, _)| at)));
    }
}

type GroupInput = coordinator::Input<GroupShard>;

/// A group request as it is recorded: with the version of the topics, if it may read them.
type GroupRequest = (Ticket, group::Client, group::Request, Option<u64>);

impl Recorded for GroupShard {
    const KIND: MachineKind = MachineKind::GroupCoordinator;
    type Input = GroupInput;
    type Output = coordinator::Output<Self>;
    type Return = ();

    fn apply(&mut self, now: Now, input: Self::Input, out: &mut Vec<Self::Output>) {
        self.on_input(now, input, out);
    }

    fn is_recordable(&self) -> bool {
        self.is_active()
    }

    fn topics<'a>(&self, input: &'a Self::Input) -> Option<&'a Topics> {
        match input {
            GroupInput::Request(_, (_, request, topics)) if self.reads_topics(request) => {
                Some(topics)
            }
            _ => None,
        }
    }

    fn write_state(&self, to: &mut Writer<'_>) {
        to.put(self);
    }

    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>) {
        let version = self.topics(input).map(Topics::version);
        to.put(&match input {
            GroupInput::Request(ticket, (client, request, _)) => {
                Ok((ticket, client, request, version))
            }
            other => Err(other),
        });
    }

    fn write_outputs(&self, (): &(), out: &[Self::Output], to: &mut Writer<'_>) {
        write_coordinator_outputs(self, out, to, |record, to| to.put(record));
    }
}

impl Recorded for TransactionShard {
    const KIND: MachineKind = MachineKind::TransactionCoordinator;
    type Input = coordinator::Input<Self>;
    type Output = coordinator::Output<Self>;
    type Return = ();

    fn apply(&mut self, now: Now, input: Self::Input, out: &mut Vec<Self::Output>) {
        self.on_input(now, input, out);
    }

    fn is_recordable(&self) -> bool {
        self.is_active()
    }

    fn write_state(&self, to: &mut Writer<'_>) {
        to.put(self);
    }

    fn write_input(&self, input: &Self::Input, to: &mut Writer<'_>) {
        to.put(input);
    }

    fn write_outputs(&self, (): &(), out: &[Self::Output], to: &mut Writer<'_>) {
        // These records have no data of applications, so they need no mask.
        write_coordinator_outputs(self, out, to, |it, to| {
            to.put(&(Plain(it.key.clone()), it.value.clone().map(Plain)));
        });
    }
}

fn write_coordinator_outputs<C: Coordinator<Response: Serialize, Action: Serialize>>(
    coordinator: &C,
    out: &[coordinator::Output<C>],
    to: &mut Writer<'_>,
    write_record: fn(&coordinator::Record, &mut Writer<'_>),
) {
    for output in out {
        match output {
            coordinator::Output::Append(sequence, append) => {
                let (producer, marker, records) = match append {
                    Append::Records(records) => (None, None, &records[..]),
                    Append::Transactional(producer, records) => {
                        (Some(producer), None, &records[..])
                    }
                    Append::Marker(marker) => (None, Some(marker), &[][..]),
                };
                to.put(&(0_u8, sequence, producer, marker, records.len()));
                records.iter().for_each(|record| write_record(record, to));
            }
            coordinator::Output::Reply(ticket, response) => to.put(&(1_u8, ticket, response)),
            coordinator::Output::Action(action) => to.put(&(2_u8, action)),
        }
    }
    to.put(&coordinator.deadline());
}

/// A machine that was restored from a snapshot.
pub(super) enum Machine {
    Quorum(Box<Election>),
    Controller(Box<Controller>),
    Lifecycle(Box<Lifecycle>),
    Group(Box<GroupShard>),
    Transaction(Box<TransactionShard>),
}

/// A decoded input, together with its machine.
pub(super) enum Pending<'a> {
    Quorum(&'a mut Election, <Election as Recorded>::Input),
    Controller(&'a mut Controller, ControllerInput),
    Lifecycle(&'a mut Lifecycle, <Lifecycle as Recorded>::Input),
    Group(&'a mut GroupShard, GroupInput),
    Transaction(
        &'a mut TransactionShard,
        <TransactionShard as Recorded>::Input,
    ),
}

/// Why an input cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    Invalid,
    /// The ring has overwritten the topics that the input refers to.
    NoTopics,
}

/// Decodes a whole body.
pub(super) fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Unreadable> {
    postcard::from_bytes_exact(body).map_err(|_| Unreadable::Invalid)
}

impl Machine {
    pub(super) fn restore(kind: MachineKind, state: &[u8]) -> Result<Self, Unreadable> {
        Ok(match kind {
            MachineKind::Quorum => Self::Quorum(read(state)?),
            MachineKind::Controller => {
                let (mut controller, trailer) = postcard::take_from_bytes::<Box<Controller>>(state)
                    .map_err(|_| Unreadable::Invalid)?;
                if !trailer.is_empty() {
                    controller.restore_trailer(read(trailer)?);
                }
                Self::Controller(controller)
            }
            MachineKind::BrokerLifecycle => Self::Lifecycle(read(state)?),
            MachineKind::GroupCoordinator => Self::Group(read(state)?),
            MachineKind::TransactionCoordinator => Self::Transaction(read(state)?),
        })
    }

    /// The body of a snapshot of this machine.
    pub(super) fn state(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let to = &mut Writer::new(&mut bytes, usize::MAX);
        match self {
            Self::Quorum(it) => it.write_state(to),
            Self::Controller(it) => it.write_state(to),
            Self::Lifecycle(it) => it.write_state(to),
            Self::Group(it) => it.write_state(to),
            Self::Transaction(it) => it.write_state(to),
        }
        bytes
    }

    /// Decodes an input. `topics` are the latest recorded versions.
    pub(super) fn read_input(
        &mut self,
        body: &[u8],
        topics: &[Arc<Topics>],
    ) -> Result<Pending<'_>, Unreadable> {
        Ok(match self {
            Self::Quorum(it) => Pending::Quorum(it, read(body)?),
            Self::Lifecycle(it) => Pending::Lifecycle(it, read(body)?),
            Self::Transaction(it) => Pending::Transaction(it, read(body)?),
            Self::Group(it) => Pending::Group(it, read_group_input(body, topics)?),
            Self::Controller(it) => {
                let (mut input, token): (_, Option<Str>) = read(body)?;
                if let ControllerInput::Step(controller::Input::Request { request, .. }) =
                    &mut input
                    && let Some(id) = token
                {
                    it.name_token(request, &id);
                }
                Pending::Controller(it, input)
            }
        })
    }
}

fn read_group_input(body: &[u8], topics: &[Arc<Topics>]) -> Result<GroupInput, Unreadable> {
    let (ticket, client, request, version) = match read::<Result<GroupRequest, _>>(body)? {
        Ok(request) => request,
        Err(other) => return Ok(other),
    };
    let topics = match version {
        Some(version) => topics.iter().find(|it| it.version() == version).cloned(),
        None => Some(Arc::default()),
    };
    let topics = topics.ok_or(Unreadable::NoTopics)?;
    Ok(GroupInput::Request(ticket, (client, request, topics)))
}

/// Receives the hash of a step's outputs, and the outputs.
type OnOutputs<'a> = &'a mut dyn FnMut(u32, &dyn Debug);

impl Pending<'_> {
    /// The input, for people.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Quorum(_, input) => format!("{input:?}"),
            Self::Controller(_, ControllerInput::Step(input)) => format!("{input:?}"),
            Self::Controller(_, input) => format!("{input:?}"),
            Self::Lifecycle(_, input) => format!("{input:?}"),
            Self::Group(_, GroupInput::Request(ticket, (client, request, _))) => {
                format!("Request({ticket:?}, {client:?}, {request:?})")
            }
            Self::Group(_, input) => format!("{input:?}"),
            Self::Transaction(_, input) => format!("{input:?}"),
        }
    }

    pub(super) fn apply(self, now: Now, on_outputs: OnOutputs<'_>) {
        fn step<M>(machine: &mut M, now: Now, input: M::Input, on_outputs: OnOutputs<'_>)
        where
            M: Recorded<Output: Debug, Return: Debug>,
        {
            let mut out = Vec::new();
            let returned = machine.apply(now, input, &mut out);
            let write = |to: &mut Writer<'_>| machine.write_outputs(&returned, &out, to);
            let hash = hash_of(&mut Vec::new(), &write);
            match M::KIND {
                MachineKind::BrokerLifecycle => on_outputs(hash, &returned),
                _ => on_outputs(hash, &out),
            }
        }
        match self {
            Self::Quorum(it, input) => step(it, now, input, on_outputs),
            Self::Controller(it, input) => step(it, now, input, on_outputs),
            Self::Lifecycle(it, input) => step(it, now, input, on_outputs),
            Self::Group(it, input) => step(it, now, input, on_outputs),
            Self::Transaction(it, input) => step(it, now, input, on_outputs),
        }
    }
}
