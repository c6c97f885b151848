//! Replays the flight recordings that the nodes' disks held. A snapshot that lacks a part of its
//! machine, or an input that bypasses the recorder, makes a later output differ.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ottla_core::recorder::{self, Difference};

use crate::comparisons;

pub(super) const NAME: &str = "replay_divergence";
pub(super) const PROMISE: &str =
    "Whatever is intact in a node's flight recording replays with identical outputs.";

/// The contents of a node's recording at one time.
pub(crate) struct RecordingFile {
    pub(crate) node: String,
    pub(crate) bytes: Vec<u8>,
    /// Whether the disk has ever failed or been full.
    pub(crate) may_be_empty: bool,
}

/// Returns the name of the invariant and the evidence, if it is violated.
///
/// A replay steps machines, so the run must have ended, and its coverage must have been read.
pub(crate) fn check_recordings(files: &[RecordingFile]) -> Option<(&'static str, String)> {
    let guard = |step: &mut dyn FnMut()| catch_unwind(AssertUnwindSafe(step)).is_ok();
    let mut replayed = 0;
    for file in files {
        let report = recorder::replay(&file.bytes, guard, None);
        replayed += report.replayed();
        comparisons::add(NAME, (report.replayed() > 0).into());
        if let Some(difference) = report.differences().next() {
            return Some((NAME, describe(&file.node, difference)));
        }
    }
    let is_unexplained = replayed == 0 && files.iter().any(|file| !file.may_be_empty);
    is_unexplained.then(|| (NAME, "no input of any node can be replayed".to_owned()))
}

fn describe(node: &str, difference: &Difference) -> String {
    let Difference {
        machine,
        index,
        what,
        ..
    } = difference;
    let input = difference.input.as_deref().unwrap_or("not shown");
    format!("{node}: at input {index} of the {machine}, {what}; the input is {input:.300}")
}
