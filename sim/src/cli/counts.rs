//! `counts`: the broker's disk operations, as JSON.

use super::{CommandResult, Status, UsageError};
use crate::counts::count;

pub(super) fn counts() -> CommandResult {
    let counts = count().map_err(|error| UsageError::of("counts", error))?;
    let text = serde_json::to_string_pretty(&counts);
    println!("{}", text.map_err(|error| UsageError::of("counts", error))?);
    Ok(Status::Passed)
}
