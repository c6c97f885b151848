//! Whether the files have each record once.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_client::load::{Decision, Layout, Loaded};
use ottla_core::time::Instant;

use crate::{
    loader::FILES,
    marks, migration,
    setting::UTC_OFFSET_MS,
    store::StoreState,
    table,
    world::{History, LOADERS, PARTITIONS, TOPIC, World},
};

/// A line that a load has written.
struct Line {
    partition: i32,
    offset: i64,
    time: i64,
    value: u64,
}

/// What the files say.
struct Checker<'a> {
    history: &'a History,
    stored: &'a StoreState,
    layout: Layout,
    /// The value at each partition and offset.
    loaded: BTreeMap<(i32, i64), u64>,
    /// What decisions have passed over, or begun behind.
    passed_over: Vec<(i32, Range<i64>)>,
    /// Files that readers see, and nobody has decided on so far.
    undecided: BTreeSet<&'a str>,
}

pub(crate) fn judge(world: &World) -> Result<(), String> {
    // Whatever is still on its way to the store arrives.
    let (history, stored) = (world.history(), world.backend.at(Instant(u64::MAX)));
    if let Some(violation) = &stored.violation {
        return Err(violation.clone());
    }
    if let Some(name) = LOADERS.iter().find(|name| !history.ended.contains(*name)) {
        return Err(format!(
            "{name} did not come to an end, though nothing was in its way any more"
        ));
    }
    let names = stored.files.keys().map(String::as_str);
    let mut judge = Checker {
        history: &history,
        stored: &stored,
        layout: world.setting.layout,
        loaded: BTreeMap::new(),
        passed_over: Vec::new(),
        undecided: names.filter(|name| is_data_file(name)).collect(),
    };
    for partition in 0..PARTITIONS[1] {
        let chain = stored.chain(partition)?;
        for decision in &chain {
            judge.follow(partition, decision)?;
        }
        if let Some(last) = chain.last() {
            judge.look_for_leftovers(partition, last.start)?;
        }
    }
    if let Some(name) = judge.undecided.first() {
        return Err(format!("{name} is there, and nobody has decided on it"));
    }
    judge.compare()?;
    if world.setting.format_1 {
        migration::check(&stored, history.has_late_columns)?;
    }
    match world.setting.table {
        true => table::judge(&stored),
        false => Ok(()),
    }
}

/// Whether readers of tables take a file for one of the topic's.
pub(crate) fn is_data_file(name: &str) -> bool {
    let mut parts = name.split('/');
    parts.next() == Some(TOPIC) && !parts.any(|part| part.starts_with('_'))
}

impl Checker<'_> {
    /// Looks whether a range is in its files, each of its records once.
    fn follow(&mut self, partition: i32, decision: &Decision) -> Result<(), String> {
        let Decision { start, end, .. } = *decision;
        if decision.gap || start == Decision::ORIGIN {
            let range = start.max(0)..end;
            if !range.is_empty() && !self.history.deleted.contains(&(partition, end)) {
                return Err(format!(
                    "{range:?} of partition {partition} is passed over, and nobody had that deleted"
                ));
            }
            if decision.gap {
                marks::GAP.reach();
            }
            self.passed_over.push((partition, range));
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
        // Nobody writes transactions here, of which some offsets would be.
        let records = (self.loaded.len() - before) as i64;
        match records == end - start {
            true => Ok(()),
            false => Err(format!(
                "of {start} to {end} of partition {partition} there are {records} records"
            )),
        }
    }

    fn read(&mut self, partition: i32, range: Range<i64>, file: &Loaded) -> Result<(), String> {
        let name = format!("{TOPIC}/{}", file.path);
        let there = self.stored.files.get(&name);
        let there = there.ok_or_else(|| format!("{name} was loaded, and is not there"))?;
        self.undecided.remove(name.as_str());
        let text = String::from_utf8_lossy(&there.contents);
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
                return Err(format!("{at:?} is in {name}, which is of {range:?}"));
            }
            if self.history.sent.get(&line.value) != Some(&line.time) {
                return Err(format!("{name} has {text:?}, which nobody has sent"));
            }
            if !self.is_at_home(&file.path, line.time) {
                return Err(format!("{at:?} of {} is in {name}", line.time));
            }
            if self.loaded.insert(at, line.value).is_some() {
                return Err(format!("{at:?} is there twice, once in {name}"));
            }
        }
        Ok(())
    }

    /// Whether a record of this time belongs into the folder of a file.
    fn is_at_home(&self, path: &str, time: i64) -> bool {
        let folder = path.rsplit_once('/').map(|(folder, _)| folder);
        match self.layout {
            Layout::Flat => folder.is_none(),
            _ => folder.and_then(hours) == Some((time + UTC_OFFSET_MS).div_euclid(3_600_000)),
        }
    }

    /// The last loads had the time to remove what those have left that died.
    fn look_for_leftovers(&self, partition: i32, start: i64) -> Result<(), String> {
        let folder = format!("{TOPIC}/_ottla/loading/{partition:05}/");
        let is_left = |name: &&String| {
            let of = name.strip_prefix(&folder)?.split_once('-')?.0;
            Some(of.parse::<i64>().ok()? <= start)
        };
        let mut names = self.stored.files.keys();
        match names.find(|name| is_left(name) == Some(true)) {
            Some(name) => Err(format!("{name} is still there, though {start} is decided")),
            None => Ok(()),
        }
    }

    /// Whether what was acknowledged is loaded, unless it was deleted before.
    fn compare(&self) -> Result<(), String> {
        if self.history.acknowledged.is_empty() {
            return Err("no record was acknowledged".to_owned());
        }
        for (at, value) in &self.history.acknowledged {
            let (partition, offset) = at;
            let found = self.loaded.get(at);
            let mut passed_over = self.passed_over.iter();
            let is_gone = found.is_none()
                && passed_over.any(|(of, range)| of == partition && range.contains(offset));
            if found != Some(value) && !is_gone {
                return Err(format!(
                    "{at:?} was acknowledged as {value}, the files have {found:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The hours since 1970 that a folder's name means: reckoned here, since the loader's own calendar may be wrong.
fn hours(folder: &str) -> Option<i64> {
    let (date, hour) = folder.strip_prefix("date=")?.split_once("/hour=")?;
    let mut parts = date.split('-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    // Years that begin in March, so that a leap day is their last.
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
