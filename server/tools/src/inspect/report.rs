//! The findings and totals of `ottla storage verify`.
//!
//! An error is damage that loses records or misleads the broker. A warning is what a crash leaves
//! behind, and what the next start repairs.

use std::path::Path;

use serde::Serialize;

use crate::{
    tool::{self, Failure, counted},
    units,
};

/// The most findings that are kept for a partition. The others are only counted.
const FINDINGS_MAX: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Note,
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    path: String,
    message: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) partitions: u64,
    pub(super) segments: u64,
    pub(super) batches: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// The batches that only the journal has.
    pub(super) journal_batches: u64,
    pub(super) errors: u64,
    warnings: u64,
    findings: Vec<Finding>,
    /// The number of findings since the current partition began.
    #[serde(skip)]
    recent: usize,
}

impl Report {
    pub(super) fn add(&mut self, level: Level, path: &Path, message: impl ToString) {
        self.errors += u64::from(level == Level::Error);
        self.warnings += u64::from(level == Level::Warning);
        self.recent += 1;
        let (level, message) = match self.recent {
            ..=FINDINGS_MAX => (level, message.to_string()),
            count if count == FINDINGS_MAX + 1 => (Level::Note, "more findings are omitted".into()),
            _ => return,
        };
        let path = path.display().to_string();
        self.findings.push(Finding {
            level,
            path,
            message,
        });
    }

    pub(super) fn begin_partition(&mut self) {
        self.recent = 0;
    }

    pub(super) fn print(&self) -> Result<(), Failure> {
        for Finding {
            level,
            path,
            message,
        } in &self.findings
        {
            let level = format!("{level:?}").to_lowercase();
            tool::print(&format!("{level}: {path}: {message}"))?;
        }
        tool::print(&format!(
            "checked {}, {}, {} and {} ({}): {}, {}",
            counted(self.partitions, "partition"),
            counted(self.segments, "segment"),
            counted(self.batches, "batch"),
            counted(self.records, "record"),
            units::bytes(self.bytes),
            counted(self.errors, "error"),
            counted(self.warnings, "warning")
        ))
    }
}
