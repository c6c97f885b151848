//! Durations in scenario files.

use alloc::{format, string::String};
use core::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A duration, written as `200us`, `250ms`, `1.5s`, `1m` or `2h`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

impl Span {
    #[doc(hidden)]
    pub const fn millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    /// Parses a decimal number with a unit. It must be a whole number of microseconds.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
        let unit: u128 = match unit {
            "us" => 1,
            "ms" => 1_000,
            "s" => 1_000_000,
            "m" => 60_000_000,
            "h" => 3_600_000_000,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scaled = format!("{whole}{fraction}")
            .parse::<u128>()
            .ok()?
            .checked_mul(unit)?;
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let micros =
            (!whole.is_empty() && scaled.is_multiple_of(scale)).then_some(scaled / scale)?;
        let millis = Duration::from_millis((micros / 1000).try_into().ok()?);
        Some(Self(millis + Duration::from_micros((micros % 1000) as u64)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_a_decimal_number_of_whole_microseconds() {
        for (text, micros) in [
            ("200us", 200),
            ("0.25ms", 250),
            ("1.5s", 1_500_000),
            ("1m", 60_000_000),
            ("0.5h", 1_800_000_000),
        ] {
            assert_eq!(Span::parse(text), Some(Span(Duration::from_micros(micros))));
        }
        for text in "5 s .+5s -1s 1.2.3s 1e3s 0.5us 1,5s 5é 99999999999999999h".split(' ') {
            assert_eq!(Span::parse(text), None, "{text}");
        }
    }
}
