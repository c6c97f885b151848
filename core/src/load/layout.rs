//! File names, relative to a topic's directory.
//!
//! | name | contents |
//! | --- | --- |
//! | `date=2026-12-19/hour=07/00003-00000000000000001200.parquet` | records of partition 3, from the range that starts at 1200 |
//! | `_ottla/decided/00003/00000000000000001200` | that range's decision |
//! | `_ottla/decided/00003/origin` | the offset where loading of the partition started |
//! | `_ottla/loading/00003/00000000000000001200-ATTEMPT-0` | a temporary file |
//! | `_ottla/lost/00003/00000000000000001200` | loaded offsets below 1200 that were later truncated from the log |
//! | `_ottla/value-columns/00002.columns` | the third version of the value's columns |
//! | `_dead/00003-00000000000000001200.jsonl` | dead letters; `.dead` if the data is `.jsonl` |
//!
//! Hive, Spark and Trino read directories named `KEY=VALUE` as columns, and skip names that begin
//! with `_`. DuckDB and shell globs do not skip such names, so only data files have the data's
//! extension.

use alloc::{format, string::String};

use super::Decision;
use crate::time::Timestamp;

/// Hive's name for a null partition value.
const NO_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// The maximum length of an escaped value in a directory name. File systems allow 255 bytes, and
/// the field name needs some of them.
const FIELD_VALUE_MAX: usize = 200;

/// The directory of dead letters, below the topic's directory.
pub const DEAD_LETTER_DIR: &str = "_dead/";

/// How data files are partitioned into directories by record timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// All files are in the topic's directory.
    #[default]
    Flat,
    /// One directory per day.
    Day {
        /// The time zone's offset east of UTC, in minutes.
        offset_minutes: i16,
    },
    /// One directory per hour.
    Hour {
        /// The time zone's offset east of UTC, in minutes.
        offset_minutes: i16,
    },
}

impl Layout {
    /// The directory for a record timestamp: empty, or ending in `/`. Records without a timestamp
    /// get their own directory.
    #[must_use]
    pub fn folder(self, time: Timestamp) -> String {
        let (offset, hours) = match self {
            Self::Flat => return String::new(),
            Self::Day { offset_minutes } => (offset_minutes, false),
            Self::Hour { offset_minutes } => (offset_minutes, true),
        };
        if time.0 < 0 {
            return match hours {
                true => format!("date={NO_VALUE}/hour={NO_VALUE}/"),
                false => format!("date={NO_VALUE}/"),
            };
        }
        let minutes = time.0 / 60_000 + i64::from(offset);
        let (year, month, day) = date(minutes.div_euclid(24 * 60));
        let hour = minutes.rem_euclid(24 * 60) / 60;
        match hours {
            true => format!("date={year:04}-{month:02}-{day:02}/hour={hour:02}/"),
            false => format!("date={year:04}-{month:02}-{day:02}/"),
        }
    }

    /// A number that is equal for two timestamps exactly if their directories are. It is cheaper to
    /// compare than the names.
    #[must_use]
    pub fn slot(self, time: Timestamp) -> i64 {
        let (offset, minutes) = match self {
            Self::Flat => return 0,
            Self::Day { offset_minutes } => (offset_minutes, 24 * 60),
            Self::Hour { offset_minutes } => (offset_minutes, 60),
        };
        if time.0 < 0 {
            return i64::MIN;
        }
        (time.0 / 60_000 + i64::from(offset)).div_euclid(minutes)
    }
}

/// The directory for a field value, ending in `/`, or `None` if the name would be too long.
/// Characters that are illegal in a name or special to Hive are escaped, as in `%2F`.
#[must_use]
pub fn field_folder(field: &str, value: Option<&str>) -> Option<String> {
    let value = match value {
        None | Some("") => NO_VALUE.into(),
        Some(value) => escaped(value),
    };
    let folder = format!("{}={value}/", escaped(field));
    (value.len() <= FIELD_VALUE_MAX && folder.len() <= 255).then_some(folder)
}

/// Escapes a partition name as Hive and Spark do.
fn escaped(text: &str) -> String {
    let mut name = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '"'
            | '#'
            | '%'
            | '\''
            | '*'
            | '/'
            | ':'
            | '='
            | '?'
            | '\\'
            | '{'
            | '['
            | ']'
            | '^'
            | '\0'..='\x1f'
            | '\x7f' => name += &format!("%{:02X}", u32::from(c)),
            c => name.push(c),
        }
    }
    name
}

/// Converts days since 1970-01-01 to (year, month, day). See Howard Hinnant, "chrono-Compatible
/// Low-Level Date Algorithms": years start in March, so that the leap day comes last.
fn date(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let of_era = days.rem_euclid(146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (year + era * 400 + i64::from(month <= 2), month, day)
}

/// The path of the decision for the range that starts at `start`.
#[must_use]
pub fn decision_name(partition: i32, start: i64) -> String {
    match start {
        Decision::ORIGIN => format!("_ottla/decided/{partition:05}/origin"),
        start => format!("_ottla/decided/{partition:05}/{start:020}"),
    }
}

/// The path of an attempt's `number`th file until its range is committed.
#[must_use]
pub fn temporary_name(partition: i32, start: i64, attempt: u64, number: usize) -> String {
    format!("_ottla/loading/{partition:05}/{start:020}-{attempt:016x}-{number}")
}

/// The path of the record of a log truncation below the loaded offset `loaded`. The file has the
/// format of a gap decision.
#[must_use]
pub fn lost_name(partition: i32, loaded: i64) -> String {
    format!("_ottla/lost/{partition:05}/{loaded:020}")
}

/// The extension of dead-letter files, which are JSON lines. It differs from `data_extension`, so
/// that a glob for the data files never matches them.
#[must_use]
pub fn dead_letter_extension(data_extension: &str) -> &'static str {
    match data_extension.rsplit('.').next() {
        Some("jsonl") => "dead",
        _ => "jsonl",
    }
}

/// The current name of a dead-letter file, if format version 1 named it `path` and the two differ.
#[must_use]
pub fn migrated_dead_letter_name(path: &str, data_extension: &str) -> Option<String> {
    let stem = path.strip_suffix(".jsonl")?;
    let current = format!("{stem}.{}", dead_letter_extension(data_extension));
    (path.starts_with(DEAD_LETTER_DIR) && current != path).then_some(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dead_letters_that_look_like_data_are_renamed() {
        let renamed = migrated_dead_letter_name("_dead/00003-7.jsonl", "jsonl");
        assert_eq!(renamed.as_deref(), Some("_dead/00003-7.dead"));
        for (path, data_extension) in [
            ("_dead/00003-7.jsonl", "zstd.parquet"),
            ("_dead/00003-7.dead", "jsonl"),
            ("00003-7.jsonl", "jsonl"),
        ] {
            assert_eq!(migrated_dead_letter_name(path, data_extension), None);
        }
    }

    #[test]
    fn directory_name_uses_local_date_and_hour() {
        let day = |offset_minutes| Layout::Day { offset_minutes };
        let hour = |offset_minutes| Layout::Hour { offset_minutes };
        // 2026-12-19 23:30 UTC.
        let time = Timestamp(1_797_723_000_000);
        assert_eq!(Layout::Flat.folder(time), "");
        assert_eq!(day(0).folder(time), "date=2026-12-19/");
        assert_eq!(day(60).folder(time), "date=2026-12-20/");
        assert_eq!(hour(60).folder(time), "date=2026-12-20/hour=00/");
        assert_eq!(hour(-330).folder(time), "date=2026-12-19/hour=18/");
        assert_eq!(
            day(0).folder(Timestamp(951_782_400_000)),
            "date=2000-02-29/"
        );
        assert_eq!(day(-1).folder(Timestamp(0)), "date=1969-12-31/");
        assert_eq!(
            day(0).folder(Timestamp::NONE),
            "date=__HIVE_DEFAULT_PARTITION__/"
        );
    }

    #[test]
    fn a_fields_value_is_escaped_as_hive_does() {
        let folder = |value| field_folder("city", Some(value));
        assert_eq!(folder("Zürich 1").as_deref(), Some("city=Zürich 1/"));
        assert_eq!(folder("a/b=c%\n").as_deref(), Some("city=a%2Fb%3Dc%25%0A/"));
        let none = Some("city=__HIVE_DEFAULT_PARTITION__/");
        assert_eq!(folder("").as_deref(), none);
        assert_eq!(field_folder("city", None).as_deref(), none);
        assert_eq!(folder(&"x".repeat(201)), None);
        assert_eq!(field_folder(&"x".repeat(260), Some("a")), None);
    }

    #[test]
    fn timestamps_share_a_slot_iff_they_share_a_directory() {
        let times = (0..200).map(|step| Timestamp(1_797_723_000_000 + step * 1_234_567));
        let times: alloc::vec::Vec<_> = times.chain([Timestamp::NONE, Timestamp(5)]).collect();
        for layout in [
            Layout::Flat,
            Layout::Day { offset_minutes: 90 },
            Layout::Hour {
                offset_minutes: -45,
            },
        ] {
            for pair in times.windows(2) {
                assert_eq!(
                    layout.slot(pair[0]) == layout.slot(pair[1]),
                    layout.folder(pair[0]) == layout.folder(pair[1]),
                    "{layout:?} {pair:?}"
                );
            }
        }
    }
}
