//! A bounded search, forwards or backwards, that merges the partitions by timestamp.
//!
//! A consumer reads only forwards, so the search reads each partition in windows of offsets. It
//! sends a match once every other partition has a match to compare it with, or is exhausted. The
//! last line lists the ranges that remain, so that a continued search repeats and omits nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use ottla_client::{
    TopicPartition,
    consumer::{ConsumerError, ConsumerRecord},
};
use serde_json::{Value, json};

use super::{
    Ranges, Start,
    scan::{Limits, Scan},
};
use crate::api::Long;

/// One click must not read a whole large topic. The user can continue the search.
pub(super) const LIMITS: Limits = Limits {
    time: Duration::from_secs(10),
    bytes: 256 << 20,
    wait: Duration::from_millis(10),
};

/// Matches that wait for their turn in the merge.
const HELD_BYTES_MAX: usize = 16 << 20;

/// Even with large records the first window fits in the limits, so every search makes progress.
const FIRST_WINDOW_OFFSETS_MAX: usize = 32;

/// A partition's window grows by this factor until it holds [`WINDOW_RECORDS`].
const WINDOW_GROWTH: i64 = 4;

/// A backward window that a limit interrupts is read again, so this bounds the wasted work. It
/// counts records and not offsets, so that a search crosses the gaps of a compacted log quickly.
const WINDOW_RECORDS: usize = 25_000;

struct Match {
    offset: i64,
    timestamp: i64,
    line: String,
}

/// The search's progress in one partition.
struct Cursor {
    partition: TopicPartition,
    is_backward: bool,
    unread: Range<i64>,
    window_offsets: i64,
    /// Unsent matches, in the order of the search.
    matches: VecDeque<Match>,
}

impl Cursor {
    fn needs_reading(&self) -> bool {
        self.matches.is_empty() && !self.unread.is_empty()
    }

    fn next_window(&self) -> Range<i64> {
        let (Range { start, end }, size) = (self.unread.clone(), self.window_offsets);
        match self.is_backward {
            true => end.saturating_sub(size).max(start)..end,
            false => start..start.saturating_add(size).min(end),
        }
    }

    /// Takes the matches of a window that has been read.
    fn complete(&mut self, window: Window) {
        if window.records < WINDOW_RECORDS {
            self.window_offsets = self.window_offsets.saturating_mul(WINDOW_GROWTH);
        }
        if self.is_backward {
            self.unread.end = window.offsets.start;
            self.matches = window.matches.into_iter().rev().collect();
        } else {
            self.unread.start = window.offsets.end;
            self.matches = window.matches;
        }
    }

    /// The offsets that a continued search must read.
    fn remaining(&self) -> Range<i64> {
        match self.matches.front() {
            Some(next) if self.is_backward => self.unread.start..next.offset + 1,
            Some(next) => next.offset..self.unread.end,
            None => self.unread.clone(),
        }
    }
}

/// Offsets that are being read, and their matches in offset order.
struct Window {
    offsets: Range<i64>,
    records: usize,
    matches: VecDeque<Match>,
}

struct Search<'a> {
    scan: &'a mut Scan,
    cursors: BTreeMap<i32, Cursor>,
    is_backward: bool,
    /// How many more records the request allows.
    wanted: usize,
    held_bytes: usize,
}

/// Returns the last line.
pub(super) async fn run(scan: &mut Scan, ranges: Ranges) -> Result<Value, ConsumerError> {
    let (is_backward, wanted) = (scan.request.start == Start::Newest, scan.request.limit);
    let nonempty = ranges.values().filter(|it| !it.is_empty()).count().max(1);
    let window_offsets = (2 * wanted).div_ceil(nonempty);
    let window_offsets = window_offsets.min(wanted).min(FIRST_WINDOW_OFFSETS_MAX) as i64;
    let cursors = ranges.into_iter().map(|(partition, unread)| {
        let cursor = Cursor {
            partition,
            is_backward,
            unread,
            window_offsets,
            matches: VecDeque::new(),
        };
        (cursor.partition.partition, cursor)
    });
    let mut search = Search {
        scan,
        cursors: cursors.collect(),
        is_backward,
        wanted,
        held_bytes: 0,
    };
    let mut exceeded = None;
    while search.wanted > 0 {
        if exceeded.is_none() && search.cursors.values().any(Cursor::needs_reading) {
            exceeded = search.read_windows().await?;
        } else if !search.send_next().await {
            break;
        }
    }
    let remaining = search
        .cursors
        .iter()
        .map(|(index, it)| (index, it.remaining()));
    let remaining: BTreeMap<_, _> = remaining
        .filter(|(_, range)| !range.is_empty())
        .map(|(index, range)| (*index, (Long(range.start), Long(range.end))))
        .collect();
    let reason = match remaining.is_empty() {
        true => "end",
        false => exceeded.unwrap_or("limit"),
    };
    scan.report_progress().await;
    Ok(json!({"done": {"reason": reason, "remaining": remaining}}))
}

impl Search<'_> {
    /// Sends the first of the held matches. Returns `false` if there is none.
    async fn send_next(&mut self) -> bool {
        let timestamp = |cursor: &&mut Cursor| cursor.matches.front().map(|it| it.timestamp);
        let ready = self
            .cursors
            .values_mut()
            .filter(|it| !it.matches.is_empty());
        let first = match self.is_backward {
            true => ready.max_by_key(timestamp),
            false => ready.min_by_key(timestamp),
        };
        let Some(next) = first.and_then(|cursor| cursor.matches.pop_front()) else {
            return false;
        };
        self.wanted -= 1;
        self.held_bytes -= next.line.len();
        self.scan.send_line(next.line).await;
        true
    }

    /// Reads one window of each partition that has no match. Returns the limit that stopped it.
    async fn read_windows(&mut self) -> Result<Option<&'static str>, ConsumerError> {
        let mut windows = BTreeMap::new();
        for cursor in self.cursors.values().filter(|it| it.needs_reading()) {
            let window = Window {
                offsets: cursor.next_window(),
                records: 0,
                matches: VecDeque::new(),
            };
            windows.insert(cursor.partition.clone(), window);
        }
        self.scan.consumer.assign([]);
        self.scan.consumer.assign(windows.keys().cloned());
        for (partition, window) in &windows {
            self.scan.consumer.seek(partition, window.offsets.start)?;
        }
        while !windows.is_empty() {
            let is_full = self.held_bytes >= HELD_BYTES_MAX;
            if let Some(limit) = self.scan.exceeded().or(is_full.then_some("bytes")) {
                self.interrupt(windows)?;
                return Ok(Some(limit));
            }
            for record in self.scan.poll().await? {
                if let Some(window) = windows.get_mut(&record.topic_partition()) {
                    self.add(window, &record);
                }
            }
            let consumer = &self.scan.consumer;
            let is_read = |partition: &TopicPartition, window: &mut Window| matches!(consumer.position(partition), Ok(Some(at)) if at >= window.offsets.end);
            for (partition, window) in Vec::from_iter(windows.extract_if(.., is_read)) {
                self.scan.consumer.pause(&partition)?;
                self.complete(&partition, window);
            }
        }
        Ok(None)
    }

    fn complete(&mut self, partition: &TopicPartition, window: Window) {
        if let Some(cursor) = self.cursors.get_mut(&partition.partition) {
            cursor.complete(window);
        }
    }

    /// Keeps the part of each forward window that has been read. A backward window is useless
    /// without its end.
    fn interrupt(
        &mut self,
        windows: BTreeMap<TopicPartition, Window>,
    ) -> Result<(), ConsumerError> {
        for (partition, mut window) in windows {
            if let Some(position) = self.scan.consumer.position(&partition)?
                && !self.is_backward
            {
                window.offsets.end = window.offsets.end.min(position);
                self.complete(&partition, window);
            }
        }
        Ok(())
    }

    /// Adds a record if it matches. A window shrinks to the matches that can still be sent.
    fn add(&mut self, window: &mut Window, record: &ConsumerRecord) {
        if !window.offsets.contains(&record.offset) {
            return;
        }
        window.records += 1;
        if !self.scan.inspect(record) {
            return;
        }
        let line = self.scan.line_of(record);
        self.held_bytes += line.len();
        window.matches.push_back(Match {
            offset: record.offset,
            timestamp: record.timestamp,
            line,
        });
        if !self.is_backward && window.matches.len() == self.wanted {
            window.offsets.end = record.offset + 1;
        } else if window.matches.len() > self.wanted
            && let Some(oldest) = window.matches.pop_front()
        {
            self.held_bytes -= oldest.line.len();
            window.offsets.start = oldest.offset + 1;
        }
    }
}
