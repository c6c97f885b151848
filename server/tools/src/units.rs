//! Parses and prints times, durations and byte sizes.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime, civil::DateTime, tz::TimeZone};

/// A time on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Milliseconds since the Unix epoch.
    At(i64),
    Ago(Duration),
}

impl Time {
    /// Milliseconds since the Unix epoch. Never negative, because ListOffsets gives negative
    /// timestamps special meanings.
    pub fn millis(self, now: i64) -> i64 {
        match self {
            Self::At(time) => time.max(0),
            Self::Ago(age) => (now - i64::try_from(age.as_millis()).unwrap_or(now)).max(0),
        }
    }
}

/// Parses an ISO 8601 date or time, which is local without an offset; an age; or a Unix time.
pub fn parse_time(text: &str) -> Result<Time, String> {
    let invalid = || {
        "expected a date such as 2026-03-01 or 2026-03-01T08:00Z, an age such as 90m or 2d, or a \
         Unix time in seconds or milliseconds"
            .to_owned()
    };
    // A short number is more likely an age without its unit than a time in the 1970s.
    if let Ok(number) = text.parse::<u64>() {
        return match text.len() {
            9 | 10 => Ok(Time::At(number as i64 * 1000)),
            12 | 13 => Ok(Time::At(number as i64)),
            _ if number == 0 => Ok(Time::At(0)),
            _ => Err(invalid()),
        };
    }
    let local = || {
        text.parse::<DateTime>()?
            .to_zoned_datetime(TimeZone::system())
    };
    let zoned = || text.parse::<ZonedDateTime>().or_else(|_| local());
    match text.parse().or_else(|_| zoned().map(|it| it.timestamp())) {
        Ok(time) => Ok(Time::At(Timestamp::as_millisecond(time))),
        // rpk writes an age as a negative duration.
        Err(_) => parse_duration(text.strip_prefix('-').unwrap_or(text))
            .map(Time::Ago)
            .map_err(|_| invalid()),
    }
}

/// Parses a duration such as `90s`, `1h30m` or `2d`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = text.parse::<Span>().ok();
    let signed = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let duration = signed.and_then(|signed| signed.try_into().ok());
    duration.ok_or_else(|| "expected a duration such as 30s, 5m, 1h30m or 2d".to_owned())
}

/// A timestamp in ISO 8601 and UTC, or the number if it is not a valid time.
pub fn iso(millis: i64) -> String {
    match Timestamp::from_millisecond(millis) {
        Ok(time) if millis >= 0 => format!("{time:.3}"),
        _ => millis.to_string(),
    }
}

/// Parses a size such as `4096`, `50MB` or `1GiB`. `K`, `M` and `G` alone are powers of 1024.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.find(|it: char| !it.is_ascii_digit());
    let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// A size such as `1.5MiB`. It has no space, so that it is one word in a table.
pub fn bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match count.checked_ilog(1024) {
        None | Some(0) => format!("{count}B"),
        Some(power) => {
            let scaled = count as f64 / 1024_f64.powi(power as i32);
            format!("{scaled:.1}{}", units[power as usize - 1])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_ages_and_unix_times_are_parsed() {
        let now = 1_800_000_000_000;
        for (text, expected) in [
            ("2024-02-29T12:00:00Z", 1_709_208_000_000),
            ("2024-02-29 14:00+02:00", 1_709_208_000_000),
            ("1709208000", 1_709_208_000_000),
            ("1709208000123", 1_709_208_000_123),
            ("1h30m", now - 5_400_000),
            ("-2d", now - 172_800_000),
            ("1960-01-01T00:00Z", 0),
            ("9999w", 0),
        ] {
            assert_eq!(parse_time(text).unwrap().millis(now), expected, "{text}");
        }
        for text in [
            "",
            "30",
            "2023-02-29",
            "2024-13-01",
            "5 parsecs",
            "1y",
            "--1h",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
        assert_eq!(iso(1_709_208_000_000), "2024-02-29T12:00:00.000Z");
        assert_eq!(iso(i64::MAX), i64::MAX.to_string());
    }

    #[test]
    fn sizes_are_parsed_and_printed() {
        let parsed = ["7", "2kB", "50MiB", "1g", "", "1.5M", "-1", "99999999999G"].map(parse_bytes);
        assert_eq!(parsed[..4], [7, 2_000, 50 << 20, 1 << 30].map(Some));
        assert_eq!(parsed[4..], [None; 4]);
        let printed = [0, 1023, 1536, u64::MAX].map(bytes);
        assert_eq!(printed, ["0B", "1023B", "1.5KiB", "16.0EiB"]);
    }
}
