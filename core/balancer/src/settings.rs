//! The balancer's keys. A cluster-wide value overrides the active controller's file.

use alloc::string::String;
use core::{ops::RangeInclusive, time::Duration};

use ottla_core::config::Entries;

/// The key that turns self-balancing on.
pub const ENABLE: &str = "ottla.balancer.enable";
const INTERVAL: &str = "ottla.balancer.interval.ms";
const DEAD_AFTER: &str = "ottla.balancer.dead.broker.ms";
const RATE: &str = "ottla.balancer.throttle.rate";
const DISK_MAX: &str = "ottla.balancer.disk.max.percent";

/// All keys of the balancer.
pub const KEYS: [&str; 5] = [DEAD_AFTER, DISK_MAX, ENABLE, INTERVAL, RATE];

/// The balancer's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether new moves start.
    pub is_enabled: bool,
    /// The time between two reports of a broker, and at most between two rounds.
    pub(crate) interval: Duration,
    /// How long a broker is down before its replicas are replaced.
    pub(crate) dead_after: Duration,
    /// The bytes per second that each broker sends, and receives, for moves.
    pub(crate) rate: u64,
    /// Replicas leave a disk that is fuller than this.
    pub(crate) disk_max_percent: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            interval: Duration::from_secs(30),
            dead_after: Duration::from_mins(15),
            rate: 50 << 20,
            disk_max_percent: 85,
        }
    }
}

/// A value that its key does not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSetting {
    /// The value of [`ENABLE`] is neither true nor false.
    #[error("{ENABLE} is {got}, expected true or false")]
    NotABoolean {
        /// The rejected value.
        got: String,
    },
    /// A value is no number, or outside its range.
    #[error("{key} is {got}, expected a number from {min} to {max}")]
    OutOfRange {
        /// The key.
        key: &'static str,
        /// The rejected value.
        got: String,
        /// The lowest valid value.
        min: u64,
        /// The highest valid value.
        max: u64,
    },
}

impl Settings {
    /// Takes each key from the first of the `layers` that has it.
    ///
    /// # Errors
    /// If a value in effect is invalid.
    pub fn read(layers: &[&Entries]) -> Result<Self, InvalidSetting> {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let text = |key: &str| layers.iter().find_map(|it| it.get(key)).map(|it| it.trim());
        let number = |key: &'static str, valid: RangeInclusive<u64>| {
            let parse = |got: &str| {
                let number = got.parse::<u64>().ok().filter(|it| valid.contains(it));
                number.ok_or_else(|| InvalidSetting::OutOfRange {
                    key,
                    got: got.into(),
                    min: *valid.start(),
                    max: *valid.end(),
                })
            };
            text(key).map(parse).transpose()
        };
        let default = Self::default();
        Ok(Self {
            is_enabled: match text(ENABLE) {
                None => default.is_enabled,
                Some(got) if got.eq_ignore_ascii_case("true") => true,
                Some(got) if got.eq_ignore_ascii_case("false") => false,
                Some(got) => return Err(InvalidSetting::NotABoolean { got: got.into() }),
            },
            interval: number(INTERVAL, 100..=DAY_MS)?
                .map_or(default.interval, Duration::from_millis),
            dead_after: number(DEAD_AFTER, 1000..=3650 * DAY_MS)?
                .map_or(default.dead_after, Duration::from_millis),
            rate: number(RATE, 1 << 10..=1 << 40)?.unwrap_or(default.rate),
            disk_max_percent: number(DISK_MAX, 20..=100)?.unwrap_or(default.disk_max_percent),
        })
    }

    /// How long a partition stays where it was moved to even out the load, and how long the
    /// balancer pauses after a client has overruled it.
    pub(crate) fn cooldown(&self) -> Duration {
        60 * self.interval
    }

    /// The age from which a report is ignored. It allows for two lost ones and slow heartbeats.
    pub(crate) fn report_age_max(&self) -> Duration {
        3 * self.interval + Duration::from_secs(10)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> Entries {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()));
        pairs.collect()
    }

    #[test]
    fn balancing_is_off_unless_the_first_layer_with_the_key_turns_it_on() {
        let (on, off) = (
            entries(&[(ENABLE, " TRUE ")]),
            entries(&[(ENABLE, "false")]),
        );
        let is_enabled = |layers: &[&Entries]| Settings::read(layers).unwrap().is_enabled;
        assert!(!is_enabled(&[]));
        assert!(is_enabled(&[&Entries::new(), &on]));
        assert!(!is_enabled(&[&off, &on]));
    }

    #[test]
    fn invalid_value_is_rejected_with_its_key() {
        for (key, value) in [
            (ENABLE, "yes"),
            (ENABLE, ""),
            (INTERVAL, "30s"),
            (INTERVAL, "0"),
            (DEAD_AFTER, "-1"),
            (RATE, "50"),
            (DISK_MAX, "0.85"),
            (DISK_MAX, "101"),
        ] {
            let error = Settings::read(&[&entries(&[(key, value)])]).unwrap_err();
            let expected = alloc::format!("{key} is {value}, expected ");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
