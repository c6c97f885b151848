//! How Kafka reads and writes configuration values.
//!
//! [`Key::parse`] accepts more spellings than Kafka does, such as `GZIP`. Kafka must be able to
//! load everything in the metadata log, so the controller stores [`Key::stored_form`].
//! DescribeConfigs returns [`Key::canonical`].

use alloc::{
    borrow::Cow,
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::{InvalidValue, Key, Kind, Valid, Value, connections};

/// The keys whose words Kafka accepts in any letter case, and describes as they were typed.
const ANY_CASE_IN_KAFKA: [&str; 2] = [
    "group.consumer.migration.policy",
    "sasl.oauthbearer.assertion.algorithm",
];

impl Key {
    /// The value as Kafka describes it. Text that is not a valid value is returned unchanged.
    #[must_use]
    pub fn canonical<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match self.parse(text) {
            Ok(value) => Cow::Owned(self.format(&value)),
            Err(_) => Cow::Borrowed(text),
        }
    }

    /// The text to store for a value: as it was typed if Kafka can load that, otherwise in Kafka's
    /// spelling.
    pub(crate) fn stored_form(&self, text: &str) -> Result<String, InvalidValue> {
        let value = self.parse(text)?;
        Ok(match (self.kafka_loads(text, &value), self.valid) {
            (true, _) => text.into(),
            (false, Valid::PerIpLimits) => connections::valid_overrides(text),
            (false, _) => self.format(&value),
        })
    }

    fn kafka_loads(&self, text: &str, value: &Value) -> bool {
        let trimmed = java_trim(text);
        match (self.valid, value) {
            _ if self.kind == Kind::Password => true,
            // Kafka splits the stored text a second time, without trimming it.
            (Valid::ThrottledReplicas, _) => text == self.format(value),
            (Valid::PerIpLimits, _) => connections::kafka_loads_overrides(trimmed),
            (Valid::OneOf(words), _) => words.contains(&trimmed),
            (_, Value::List(items)) => {
                let kafkas = trimmed.split(',').map(str::trim_ascii);
                trimmed.is_empty() || kafkas.eq(items) && !items.iter().any(String::is_empty)
            }
            (_, Value::Double(_)) => parse_java_double(trimmed).is_some(),
            (_, Value::Text(_)) => true,
            // Kafka's group coordinator parses these a second time, without trimming them.
            _ if self.name.ends_with(".assignment.interval.ms") => text == trim(text),
            _ => trimmed == trim(text),
        }
    }

    fn format(&self, value: &Value) -> String {
        match (self.valid, value) {
            (_, Value::Boolean(flag)) => flag.to_string(),
            (_, Value::Integer(number)) => number.to_string(),
            (_, Value::Double(number)) => format_java_double(*number),
            (Valid::OneOf(words), Value::Text(text)) if !ANY_CASE_IN_KAFKA.contains(&self.name) => {
                let word = words.iter().find(|word| word.eq_ignore_ascii_case(text));
                word.map_or(text.as_str(), |word| word).into()
            }
            (_, Value::Text(text)) => text.clone(),
            (Valid::ThrottledReplicas, Value::List(items)) => {
                let items = items.iter().filter(|item| !item.is_empty());
                let unsigned: Vec<_> = items.map(|item| item.replace('+', "")).collect();
                unsigned.join(",")
            }
            (_, Value::List(items)) => join_distinct(items.iter().map(String::as_str)),
        }
    }
}

/// Joins list items as Kafka describes them: the first of each, and no empty one.
pub(crate) fn join_distinct<'a>(items: impl Iterator<Item = &'a str>) -> String {
    let mut seen = BTreeSet::new();
    let distinct = items.filter(|item| !item.is_empty() && seen.insert(*item));
    distinct.collect::<Vec<_>>().join(",")
}

/// Removes what either Java or Unicode counts as white space from both ends.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ' || c.is_whitespace())
}

/// Java's `String.trim`, which leaves a no-break space in place.
pub(crate) fn java_trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

/// A number in Java's syntax, or an infinity in any of Rust's spellings.
pub(super) fn parse_double(text: &str) -> Option<f64> {
    parse_java_double(text).or_else(|| text.parse().ok().filter(|n: &f64| n.is_infinite()))
}

/// Java's `Double.parseDouble`.
fn parse_java_double(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned
        .strip_suffix(['d', 'D', 'f', 'F'])
        .unwrap_or(unsigned);
    let magnitude = match (unsigned, digits.split_at_checked(2)) {
        ("NaN", _) => f64::NAN,
        ("Infinity", _) => f64::INFINITY,
        (_, Some(("0x" | "0X", hex))) => parse_hex_double(hex)?,
        _ if digits.starts_with(|c: char| c == '.' || c.is_ascii_digit()) => digits.parse().ok()?,
        _ => return None,
    };
    Some(match text.starts_with('-') {
        true => -magnitude,
        false => magnitude,
    })
}

/// What follows `0x` in a number such as `0x1.8p-1`.
fn parse_hex_double(text: &str) -> Option<f64> {
    /// Doubling or halving this often takes every finite number to infinity or to zero.
    const EXPONENT_MAX: u64 = 2200;
    let (mantissa, exponent) = text.split_once(['p', 'P'])?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits = whole.chars().chain(fraction.chars());
    let first = f64::from(digits.next()?.to_digit(16)?);
    let number = digits.try_fold(first, |n, c| Some(n * 16.0 + f64::from(c.to_digit(16)?)))?;
    let shift = i64::try_from(fraction.len()).ok()? * 4;
    let exponent = i64::from(exponent.parse::<i32>().ok()?) - shift;
    let factor = if exponent < 0 { 0.5 } else { 2.0 };
    Some((0..exponent.unsigned_abs().min(EXPONENT_MAX)).fold(number, |n, _| n * factor))
}

/// Java's `Double.toString`.
fn format_java_double(number: f64) -> String {
    if number.is_nan() {
        return "NaN".into();
    }
    if number.is_infinite() {
        return if number < 0.0 {
            "-Infinity"
        } else {
            "Infinity"
        }
        .into();
    }
    let is_plain = number == 0.0 || (1e-3..1e7).contains(&number.abs());
    let mut text = match is_plain {
        true => format!("{number}"),
        false => format!("{number:E}"),
    };
    if !text.contains('.') {
        text.insert_str(text.find('E').unwrap_or(text.len()), ".0");
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{broker_key, topic_key};
    use super::*;

    const RATE: &str = "log.cleaner.io.max.bytes.per.second";
    const THROTTLED: &str = "leader.replication.throttled.replicas";
    const OVERRIDES: &str = "max.connections.per.ip.overrides";

    fn key(name: &str) -> &'static Key {
        topic_key(name).or_else(|| broker_key(name)).unwrap()
    }

    #[test]
    fn values_are_described_in_kafkas_spelling() {
        for (name, typed, described) in [
            (RATE, "1", "1.0"),
            (RATE, "-0", "-0.0"),
            (RATE, "0.001", "0.001"),
            (RATE, "0.0001", "1.0E-4"),
            (RATE, "9999999.5", "9999999.5"),
            (RATE, "1e7", "1.0E7"),
            (RATE, "12345678", "1.2345678E7"),
            (RATE, ".25f", "0.25"),
            (RATE, "0x1.8p-1", "0.75"),
            (RATE, "1e999", "Infinity"),
            (RATE, "NaN", "NaN"),
            (RATE, "nan", "nan"),
            ("retention.ms", " +007 ", "7"),
            ("preallocate", "TRUE", "true"),
            (
                "cleanup.policy",
                "compact , delete,compact",
                "compact,delete",
            ),
            ("message.timestamp.type", "logappendtime", "LogAppendTime"),
            ("group.consumer.migration.policy", "upgrade", "upgrade"),
        ] {
            assert_eq!(key(name).canonical(typed), described, "{name}={typed}");
        }
    }

    #[test]
    fn a_value_is_stored_as_typed_unless_kafka_cannot_load_that() {
        for (name, typed, stored) in [
            ("compression.type", " gzip ", " gzip "),
            ("compression.type", "GZIP", "gzip"),
            ("retention.ms", "+007", "+007"),
            ("group.share.assignment.interval.ms", " 7", "7"),
            ("retention.ms", "7\u{a0}", "7"),
            ("cleanup.policy", "compact, delete", "compact, delete"),
            ("cleanup.policy", "compact,\u{a0}delete", "compact,delete"),
            ("ssl.cipher.suites", "a,,b", "a,b"),
            ("ssl.key.password", " secret\u{a0}", " secret\u{a0}"),
            (RATE, "inf", "Infinity"),
            (THROTTLED, "+0:1, 1:1,", "0:1,1:1"),
            (OVERRIDES, "a:1, ::1 : 2,", "a:1, ::1 : 2,"),
            (OVERRIDES, ",a:1,[::1]:2", "a:1,::1:2"),
        ] {
            assert_eq!(key(name).stored_form(typed).unwrap(), stored, "{name}");
        }
    }

    proptest! {
        #[test]
        fn a_formatted_double_parses_to_the_same_bits(bits: u64) {
            let number = f64::from_bits(bits);
            prop_assume!(!number.is_nan());
            let parsed = parse_java_double(&format_java_double(number));
            prop_assert_eq!(parsed.map(f64::to_bits), Some(bits));
        }

        /// Otherwise every new controller would rewrite the value.
        #[test]
        fn a_stored_form_is_its_own_stored_form(
            name in prop::sample::select(&[
                RATE, THROTTLED, OVERRIDES, "retention.ms", "ssl.cipher.suites", "compression.type",
            ][..]),
            text in "(GZIP|inf|1|:1|\\[::1\\]|[+*, \u{a0}\u{b}]){0,6}",
        ) {
            if let Ok(stored) = key(name).stored_form(&text) {
                prop_assert_eq!(key(name).stored_form(&stored), Ok(stored.clone()));
            }
        }
    }
}
