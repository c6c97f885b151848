//! What a range of offsets was loaded into, and how that is written down.
//!
//! ```text
//! ottla-load 1
//! from 1200
//! to 3400
//! attempt 8f3a00000000002b
//! epoch 7
//! file 2200 104857 date=2026-12-19/00003-00000000000000001200.parquet
//! end
//! ```
//! `epoch` is there if it is known. `gap` in place of files says that the log had deleted the records before they were loaded,
//! or that they are damaged.

use alloc::{
    format,
    string::{String, ToString as _},
    vec::Vec,
};
use core::{fmt::Write as _, str::FromStr};

/// What the first line says.
const HEAD: &str = "ottla-load 1";

/// A file of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// Its final name, below the topic's folder.
    pub path: String,
    /// How many records it has.
    pub records: u64,
    /// How many bytes it has.
    pub bytes: u64,
}

impl Loaded {
    /// Whether the file holds dead letters instead of data.
    #[must_use]
    pub fn is_dead_letter(&self) -> bool {
        self.path.starts_with(super::DEAD_LETTER_DIR)
    }
}

/// A range of offsets, and the files that have its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The first offset; [`Decision::ORIGIN`] for the load's beginning.
    pub start: i64,
    /// The offset behind the last.
    pub end: i64,
    /// Who wrote the files.
    pub attempt: u64,
    /// The epoch of the leader that wrote the record before `end`; -1 if that is not known. A log that is another up to there
    /// has lost what was loaded.
    pub epoch: i32,
    /// Whether the log had deleted the records, or has them damaged.
    pub gap: bool,
    /// The files, in the order of their temporary names.
    pub files: Vec<Loaded>,
}

/// Why a decision cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of a decision: {got:?}, expected {expected}")]
pub struct ParseError {
    /// The line, from 1.
    pub line: usize,
    /// What is there.
    pub got: String,
    /// What should be.
    pub expected: &'static str,
}

impl Decision {
    /// The `start` of the decision that says at which offset a load begins: its `end`.
    pub const ORIGIN: i64 = -1;

    /// As text.
    #[must_use]
    pub fn format(&self) -> String {
        let Self {
            start,
            end,
            attempt,
            ..
        } = self;
        let mut text = format!("{HEAD}\nfrom {start}\nto {end}\nattempt {attempt:016x}\n");
        if self.epoch >= 0 {
            // Writing to a string does not fail.
            let _ = writeln!(text, "epoch {}", self.epoch);
        }
        if self.gap {
            text.push_str("gap\n");
        }
        for file in &self.files {
            let _ = writeln!(text, "file {} {} {}", file.records, file.bytes, file.path);
        }
        text.push_str("end\n");
        text
    }

    /// From text.
    ///
    /// # Errors
    /// If it is not what [`Decision::format`] gives.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut lines = text.lines().enumerate();
        let mut line = |expected: &'static str| {
            let (at, got) = lines.next().unwrap_or((text.lines().count(), ""));
            let error = ParseError {
                line: at + 1,
                got: got.to_string(),
                expected,
            };
            (got, error)
        };
        let (head, error) = line(HEAD);
        if head != HEAD {
            return Err(error);
        }
        let start = after(line("from OFFSET"), "from ", i64::from_str)?;
        let end = after(line("to OFFSET"), "to ", i64::from_str)?;
        let attempt = after(line("attempt HEX"), "attempt ", |hex| {
            u64::from_str_radix(hex, 16)
        })?;
        let (mut epoch, mut gap, mut files) = (-1, false, Vec::new());
        loop {
            let (got, error) = line("file RECORDS BYTES PATH, epoch NUMBER, gap or end");
            match got {
                "end" => break,
                "gap" => gap = true,
                _ if got.starts_with("epoch ") => {
                    epoch = after((got, error), "epoch ", i32::from_str)?;
                }
                _ => files.push(file(got).ok_or(error)?),
            }
        }
        Ok(Self {
            start,
            end,
            attempt,
            epoch,
            gap,
            files,
        })
    }
}

fn after<T, E>(
    (line, error): (&str, ParseError),
    word: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, ParseError> {
    let value = line.strip_prefix(word).and_then(|rest| parse(rest).ok());
    value.ok_or(error)
}

fn file(line: &str) -> Option<Loaded> {
    let mut words = line.strip_prefix("file ")?.splitn(3, ' ');
    let records = words.next()?.parse().ok()?;
    let bytes = words.next()?.parse().ok()?;
    let path = words.next().filter(|path| !path.is_empty())?.to_string();
    Some(Loaded {
        path,
        records,
        bytes,
    })
}
