//! The flight recorder: snapshots and inputs of the control-plane machines, in a ring on disk.
//!
//! | part | job |
//! | --- | --- |
//! | [`Recorded`] | serializes a machine's state, inputs and outputs, without secrets |
//! | [`Tap`] | records the steps of one machine, and decides when it takes a snapshot |
//! | [`Queue`] | the entries that wait for the disk, within the memory limits |
//! | [`Ring`] | decides where in the file they go, and what they overwrite |
//! | [`replay()`] | steps the machines again, and compares their outputs with the recorded hashes |
//! | [`GroupHistory`], [`PartitionHistory`] | explain what a replay shows |
//!
//! A machine numbers its inputs. A replay starts at a snapshot and continues while the numbers are
//! consecutive, so any loss (a dropped entry, an overwritten block, a torn write) costs only the
//! inputs up to the machine's next snapshot.

mod entry;
mod export;
mod format;
mod machines;
mod queue;
mod read;
mod replay;
mod report;
mod ring;
mod tap;
#[cfg(test)]
mod tests;
mod why;

#[doc(hidden)]
pub use self::export::export;
pub use self::{
    entry::{MachineKind, MachineName, Stream, Writer},
    format::{BLOCK_HEADER_BYTES, Run},
    machines::{ControllerInput, Recorded},
    queue::{Batch, Queue, SharedQueue, Stats},
    replay::{Guard, Step, replay},
    report::{Counts, Difference, Note, Report, RunReport},
    ring::{Ring, Write},
    tap::Tap,
    why::{Event, Explanation, GroupHistory, PartitionHistory},
};

/// The name of the recording, a plain file in the metadata log directory.
pub const FILE_NAME: &str = "ottla-recording";
