//! Replays the flight recording of each node at the end of a run.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{
    host::{Host, Lan},
    process::{Failure, run},
};

const EARLIER: &str = "recording-before-power-loss";
const FINAL: &str = "recording";

/// Copies the recordings of the running nodes. The recorder never syncs, so the power loss that
/// ends a run can take their last minute. A node that has just got a new disk may have none.
pub(super) fn save_before_power_loss(dirs: &[PathBuf], lan: Option<&Lan>) {
    for node in 0..dirs.len() {
        let _ = copy(dirs, lan, node, EARLIER);
    }
}

/// Replays the saved recordings, and those of the stopped nodes, with the binary `ottla`.
pub(super) fn replay_all(ottla: &Path, dirs: &[PathBuf], lan: Option<&Lan>) -> Result<(), Failure> {
    for (node, dir) in dirs.iter().enumerate() {
        let earlier = Some(dir.join(EARLIER)).filter(|file| file.exists());
        let before = earlier.map_or(Ok(0), |file| replay(ottla, &file))?;
        let file = copy(dirs, lan, node, FINAL)?;
        let (id, after) = (node + 1, replay(ottla, &file)?);
        if after == 0 {
            let file = file.display();
            return Err(Failure::Found(format!("{file} has no input to replay")));
        }
        println!(
            "node {id}: {before} inputs before the last power loss and {after} at the end replay \
             with identical outputs"
        );
    }
    Ok(())
}

/// A node's disk may be mounted only on its host, and only during the run.
fn copy(dirs: &[PathBuf], lan: Option<&Lan>, node: usize, name: &str) -> Result<PathBuf, Failure> {
    let (from, to) = ("disk/data/ottla-recording", dirs[node].join(name));
    let mut command = Host::command_on(lan.map(|lan| &lan.nodes[node]), "cp");
    run(command.arg(dirs[node].join(from)).arg(&to))?;
    Ok(to)
}

/// Returns the number of replayed inputs. Fails if the replay differs.
fn replay(ottla: &Path, file: &Path) -> Result<u64, Failure> {
    let output = Command::new(ottla)
        .args(["replay", "--json"])
        .arg(file)
        .output();
    let output = output.map_err(|error| Failure::Start("ottla".into(), error))?;
    let reports: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let mut runs = reports[0]["runs"].as_array().into_iter().flatten();
    let differs = runs.any(|run| !run["differences"][0].is_null());
    reports[0]["replayed"]
        .as_u64()
        .filter(|_| !differs)
        .ok_or_else(|| {
            let (why, file) = (String::from_utf8_lossy(&output.stderr), file.display());
            Failure::Found(format!("{}; see `ottla replay {file}`", why.trim()))
        })
}
