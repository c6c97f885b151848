//! Counts the broker's operations on the simulated disk, with `ottla-sim counts`.

use std::{collections::BTreeMap, process::Command};

use serde::Deserialize;

use super::{Counts, Unit};
use crate::{process::Failure, sim};

#[derive(Deserialize)]
struct DiskCost {
    operations: f64,
    bytes: f64,
}

pub(super) fn count() -> Result<Counts, Failure> {
    let output = Command::new(sim::build()?)
        .arg("counts")
        .output()
        .map_err(|error| Failure::Start("ottla-sim".into(), error))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(Failure::Found(stderr));
    }
    let counts: BTreeMap<String, DiskCost> = serde_json::from_slice(&output.stdout)
        .map_err(|error| Failure::Found(format!("ottla-sim counts: {error}")))?;
    let counts = counts.into_iter().flat_map(|(what, cost)| {
        [
            ((what.clone(), Unit::DiskOperations), cost.operations),
            ((what, Unit::DiskBytes), cost.bytes),
        ]
    });
    Ok(counts.collect())
}
