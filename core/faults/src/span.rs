//! Durations in scenario files.

use alloc::{format, string::String};
use core::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A duration, written as `200us`, `250ms` or `5s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

impl Span {
    #[doc(hidden)]
    pub const fn millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    /// Parses a whole number of microseconds, milliseconds or seconds.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let parse = |number: &str, unit: u64| {
            let number = number.parse::<u64>().ok()?;
            Some(Self(Duration::from_millis(number.checked_mul(unit)?)))
        };
        if let Some(micros) = text.strip_suffix("us") {
            return Some(Self(Duration::from_micros(micros.parse().ok()?)));
        }
        match text.strip_suffix("ms") {
            Some(number) => parse(number, 1),
            None => text
                .strip_suffix('s')
                .and_then(|number| parse(number, 1000)),
        }
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        #[cfg(not(feature = "jiff"))]
        let span = Self::parse(text);
        #[cfg(feature = "jiff")]
        let span = text.parse::<jiff::Span>().ok().and_then(|span| {
            let signed = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours());
            signed.ok()?.try_into().ok().map(Self)
        });
        span.ok_or_else(|| format!(r#"expected a duration such as "250ms" or "5s", got {text:?}"#))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.subsec_micros() {
            0 => write!(f, "{}s", self.0.as_secs()),
            micros if micros % 1000 == 0 => write!(f, "{}ms", self.0.as_millis()),
            _ => write!(f, "{}us", self.0.as_micros()),
        }
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.subsec_micros() % 1000 {
            0 => serializer.serialize_str(&format!("{}ms", self.0.as_millis())),
            _ => serializer.serialize_str(&format!("{}us", self.0.as_micros())),
        }
    }
}
