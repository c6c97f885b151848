//! Checks that the files contain each record exactly once.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_client::load::{Decision, Layout, Loaded};
use ottla_core::time::Instant;

use crate::{
    loader::FILES,
    marks, migration,
    setting::{LOADERS, PARTITIONS, TOPIC, UTC_OFFSET_MS},
    store::{StoreState, layout::is_data_file},
    table,
    world::{History, World},
};

/// A parsed line of a data file.
struct Line {
    partition: i32,
    offset: i64,
    time: i64,
    value: u64,
}

/// The state collected while the decisions are checked against the files.
struct Checker<'a> {
    history: &'a History,
    stored: &'a StoreState,
    layout: Layout,
    /// The value at each partition and offset.
    loaded: BTreeMap<(i32, i64), u64>,
    /// Offsets in gaps or before the origin.
    skipped: Vec<(i32, Range<i64>)>,
    /// Visible data files that no checked decision lists yet.
    uncommitted: BTreeSet<&'a str>,
}

pub(crate) fn check(world: &World) -> Result<(), String> {
    // Apply all requests that are still in flight.
    let (history, stored) = (world.history(), world.backend.at(Instant(u64::MAX)));
    if let Some(violation) = &stored.violation {
        return Err(violation.clone());
    }
    if let Some(name) = LOADERS.iter().find(|name| !history.ended.contains(*name)) {
        return Err(format!("{name} did not finish after the faults ended"));
    }
    let names = stored.files.keys().map(String::as_str);
    let mut checker = Checker {
        history: &history,
        stored: &stored,
        layout: world.setting.layout,
        loaded: BTreeMap::new(),
        skipped: Vec::new(),
        uncommitted: names.filter(|name| is_data_file(name)).collect(),
    };
    for partition in 0..PARTITIONS[1] {
        let chain = stored.chain(partition)?;
        for decision in &chain {
            checker.check_range(partition, decision)?;
        }
        if let Some(last) = chain.last() {
            checker.check_no_leftovers(partition, last.start)?;
        }
    }
    if let Some(name) = checker.uncommitted.first() {
        return Err(format!("{name} is visible but not committed"));
    }
    checker.compare()?;
    if world.setting.format_1 {
        migration::check(&stored, history.has_late_columns)?;
    }
    match world.setting.table {
        true => table::check(&stored),
        false => Ok(()),
    }
}

impl Checker<'_> {
    /// Checks that a range's files contain each of its records once.
    fn check_range(&mut self, partition: i32, decision: &Decision) -> Result<(), String> {
        let Decision { start, end, .. } = *decision;
        if decision.gap || start == Decision::ORIGIN {
            let range = start.max(0)..end;
            if !range.is_empty() && !self.history.deleted.contains(&(partition, end)) {
                return Err(format!(
                    "{range:?} of partition {partition} was skipped but never deleted"
                ));
            }
            if decision.gap {
                marks::GAP.reach();
            }
            self.skipped.push((partition, range));
            return Ok(());
        }
        if partition >= PARTITIONS[0] {
            marks::LATE_PARTITION.reach();
        }
        if decision.files.len() >= FILES {
            marks::ALL_FILES.reach();
        }
        let before = self.loaded.len();
        for file in &decision.files {
            self.read(partition, start..end, file)?;
        }
        // The workload has no transactions, so every offset is a record.
        let records = (self.loaded.len() - before) as i64;
        match records == end - start {
            true => Ok(()),
            false => Err(format!(
                "range {start}..{end} of partition {partition} has {records} records"
            )),
        }
    }

    fn read(&mut self, partition: i32, range: Range<i64>, file: &Loaded) -> Result<(), String> {
        let name = format!("{TOPIC}/{}", file.path);
        let contents = self.stored.files.get(&name);
        let contents = contents.ok_or_else(|| format!("{name} is committed but missing"))?;
        self.uncommitted.remove(name.as_str());
        let text = String::from_utf8_lossy(&contents.contents);
        let (bytes, records) = (text.len() as u64, text.lines().count() as u64);
        if (bytes, records) != (file.bytes, file.records) {
            return Err(format!(
                "{name} has {bytes} bytes, {records} records: {file:?}"
            ));
        }
        for text in text.lines() {
            let line = parse(text).ok_or_else(|| format!("{name} has the line {text:?}"))?;
            let at = (line.partition, line.offset);
            if line.partition != partition || !range.contains(&line.offset) {
                return Err(format!("{at:?} is in {name}, which covers {range:?}"));
            }
            if self.history.sent.get(&line.value) != Some(&line.time) {
                return Err(format!("{name} has {text:?}, which was never produced"));
            }
            if !self.is_in_directory(&file.path, line.time) {
                return Err(format!("{at:?} of {} is in {name}", line.time));
            }
            if self.loaded.insert(at, line.value).is_some() {
                return Err(format!("{at:?} is duplicated, with one copy in {name}"));
            }
        }
        Ok(())
    }

    /// Whether a record with this timestamp belongs in the file's directory.
    fn is_in_directory(&self, path: &str, time: i64) -> bool {
        let directory = path.rsplit_once('/').map(|(directory, _)| directory);
        match self.layout {
            Layout::Flat => directory.is_none(),
            _ => directory.and_then(hours) == Some((time + UTC_OFFSET_MS).div_euclid(3_600_000)),
        }
    }

    /// The final loads must have removed the temporary files of crashed loaders.
    fn check_no_leftovers(&self, partition: i32, start: i64) -> Result<(), String> {
        let directory = format!("{TOPIC}/_ottla/loading/{partition:05}/");
        let is_left = |name: &&String| {
            let of = name.strip_prefix(&directory)?.split_once('-')?.0;
            Some(of.parse::<i64>().ok()? <= start)
        };
        let mut names = self.stored.files.keys();
        match names.find(|name| is_left(name) == Some(true)) {
            Some(name) => Err(format!(
                "{name} still exists although range {start} is committed"
            )),
            None => Ok(()),
        }
    }

    /// Checks that every acknowledged record is loaded, unless it was deleted first.
    fn compare(&self) -> Result<(), String> {
        if self.history.acknowledged.is_empty() {
            return Err("no record was acknowledged".to_owned());
        }
        for (at, value) in &self.history.acknowledged {
            let (partition, offset) = at;
            let found = self.loaded.get(at);
            let mut skipped = self.skipped.iter();
            let is_gone = found.is_none()
                && skipped.any(|(of, range)| of == partition && range.contains(offset));
            if found != Some(value) && !is_gone {
                return Err(format!(
                    "{at:?} was acknowledged as {value}, the files have {found:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Converts a directory name to hours since 1970, independently of the loader's calendar code.
fn hours(directory: &str) -> Option<i64> {
    let (date, hour) = directory.strip_prefix("date=")?.split_once("/hour=")?;
    let mut parts = date.split('-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    // Years start in March, so that the leap day comes last.
    let (year, month) = match month {
        1 | 2 => (year - 1, month + 9),
        _ => (year, month - 3),
    };
    let leaps = year / 4 - year / 100 + year / 400;
    let days = 365 * year + leaps + (153 * month + 2) / 5 + day - 719_469;
    Some(days * 24 + hour.parse::<i64>().ok()?)
}

fn parse(line: &str) -> Option<Line> {
    let after = |name: &str| {
        let (_, rest) = line.split_once(name)?;
        let end = rest.find(|c: char| !c.is_ascii_digit())?;
        Some(&rest[..end])
    };
    Some(Line {
        partition: after("\"partition\":")?.parse().ok()?,
        offset: after("\"offset\":")?.parse().ok()?,
        time: after("\"timestamp\":")?.parse().ok()?,
        value: after("\"value\":\"")?.parse().ok()?,
    })
}
