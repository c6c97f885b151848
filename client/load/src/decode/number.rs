//! JSON numbers, and the column types that hold them without rounding.

use bytes::Bytes;
use parquet::basic::{DecimalType, LogicalType, Type as Physical};

use super::{
    columns::Datum,
    leaf::{DIGITS_MAX, Leaf},
};

/// A double holds every integer up to this magnitude.
const DOUBLE_INTEGER_MAX: u64 = 1 << 53;
/// A double holds every decimal number with this many significant digits.
const DOUBLE_DIGITS_SAFE: usize = 15;
/// This many significant digits identify a double. More digits mean that the producer has none.
const DOUBLE_DIGITS_MAX: usize = 17;
/// The scale of [`NumberType::Decimal`]. It leaves 20 digits before the point, enough for any
/// 64-bit integer, and is Spark's default.
const DECIMAL_SCALE: i32 = 18;

/// A JSON number as it was written.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Number {
    text: Bytes,
    /// The double that prints as the same digits, if there is one. Never set for an integer
    /// literal: those are ids or counts, and nearby ones would not be exact.
    double: Option<f64>,
}

impl Number {
    /// Decodes a valid JSON number.
    pub(super) fn parse(text: &str) -> Datum {
        let double = match (text.contains(['.', 'e', 'E']), text.parse()) {
            (_, Ok(long)) => return Datum::Long(long),
            (true, _) => text.parse().ok().filter(|it| prints_as(*it, text)),
            (false, _) => None,
        };
        let text = Bytes::copy_from_slice(text.as_bytes());
        Datum::Number(Self { text, double })
    }

    /// The number in a directory name: equal doubles have one spelling.
    pub(super) fn canonical(&self) -> String {
        let double = self.double.and_then(serde_json::Number::from_f64);
        double.map_or_else(|| self.text().to_owned(), |double| double.to_string())
    }

    /// Whether it has no fraction, however large it is.
    pub(super) fn is_integer(&self) -> bool {
        Digits::of(self.text()).exponent >= 0
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.text).unwrap_or_default()
    }

    /// The number times 10^`scale`, if that is an integer of at most 38 digits.
    fn scaled(&self, scale: i32) -> Option<i128> {
        let Digits { digits, exponent } = Digits::of(self.text());
        if digits.is_empty() {
            return Some(0);
        }
        let factor = 10_i128.checked_pow(u32::try_from(exponent + i64::from(scale)).ok()?)?;
        let value = digits.parse::<i128>().ok()?.checked_mul(factor)?;
        let sign = if self.text.starts_with(b"-") { -1 } else { 1 };
        (value < 10_i128.pow(DIGITS_MAX.unsigned_abs())).then_some(sign * value)
    }
}

/// A magnitude as `digits` times 10^`exponent`, without leading or trailing zeros.
#[derive(Debug, PartialEq, Eq)]
struct Digits {
    digits: String,
    exponent: i64,
}

impl Digits {
    fn of(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let significant = all.trim_start_matches(['-', '0']);
        let digits = significant.trim_end_matches('0');
        let overflow = match exponent.starts_with('-') {
            true => i32::MIN,
            false => i32::MAX,
        };
        let exponent = i64::from(exponent.parse().unwrap_or(overflow));
        let shift = (significant.len() - digits.len()) as i64 - fraction.len() as i64;
        Self {
            exponent: if digits.is_empty() {
                0
            } else {
                exponent + shift
            },
            digits: digits.to_owned(),
        }
    }
}

/// Whether printing `double` gives the digits of `text`: in its shortest form, or with as many
/// digits as `text` has, as C's `%.17g` does.
fn prints_as(double: f64, text: &str) -> bool {
    if text.len() <= DOUBLE_DIGITS_SAFE && double.is_normal() {
        return true;
    }
    let written = Digits::of(text);
    let decimals = written.digits.len().saturating_sub(1);
    double.is_finite()
        && decimals < DOUBLE_DIGITS_MAX
        && (Digits::of(&format!("{double:e}")) == written
            || Digits::of(&format!("{double:.decimals$e}")) == written)
}

/// The column types for numbers, in the order in which a column is widened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NumberType {
    Long,
    Double,
    /// `decimal(38,0)`.
    Integer,
    /// `decimal(38,18)`.
    Decimal,
    /// The number as it was written. Holds every number.
    Text,
}

impl NumberType {
    pub(super) fn of(leaf: &Leaf) -> Option<Self> {
        match (leaf.physical, &leaf.logical) {
            (Physical::INT64, None) => Some(Self::Long),
            (Physical::DOUBLE, None) => Some(Self::Double),
            (_, Some(LogicalType::Json)) => Some(Self::Text),
            (_, Some(LogicalType::Decimal(DecimalType { scale, precision }))) => {
                match (*precision, *scale) {
                    (DIGITS_MAX, 0) => Some(Self::Integer),
                    (DIGITS_MAX, DECIMAL_SCALE) => Some(Self::Decimal),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    pub(super) fn leaf(self) -> Leaf {
        match self {
            Self::Long => Leaf::LONG,
            Self::Double => Leaf::DOUBLE,
            Self::Integer => Leaf::decimal(DIGITS_MAX, 0),
            Self::Decimal => Leaf::decimal(DIGITS_MAX, DECIMAL_SCALE),
            Self::Text => Leaf::NUMBER_TEXT,
        }
    }

    /// The end of the name of a sibling column of this type.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Long => "long",
            Self::Double => "double",
            Self::Integer => "integer",
            Self::Decimal => "decimal",
            Self::Text => "text",
        }
    }

    /// The type of a new column for this number. `10.0` starts a column of doubles.
    pub(super) fn first(datum: &Datum) -> Self {
        match datum {
            Datum::Long(_) => Self::Long,
            _ => Self::Long.next(datum),
        }
    }

    /// The first wider type that holds this number.
    pub(super) fn next(self, datum: &Datum) -> Self {
        let wider: &[Self] = match self {
            Self::Long => &[Self::Double, Self::Integer, Self::Decimal],
            // A column of doubles has fractions, so it skips the integers.
            Self::Double | Self::Integer => &[Self::Decimal],
            Self::Decimal | Self::Text => &[],
        };
        let holding = wider.iter().find(|wider| wider.store(datum).is_some());
        holding.copied().unwrap_or(Self::Text)
    }

    /// The number in the column's physical type, if the column holds it exactly.
    pub(super) fn store(self, datum: &Datum) -> Option<Datum> {
        let decimal = |scale: i32| {
            let unscaled = match datum {
                Datum::Long(value) => i128::from(*value) * 10_i128.pow(scale.unsigned_abs()),
                Datum::Number(number) => number.scaled(scale)?,
                _ => return None,
            };
            Some(Datum::Bytes(twos_complement(unscaled)))
        };
        match (self, datum) {
            (Self::Long, Datum::Long(_)) | (Self::Double, Datum::Double(_)) => Some(datum.clone()),
            (Self::Long, Datum::Number(number)) => {
                number.scaled(0)?.try_into().ok().map(Datum::Long)
            }
            (Self::Double, Datum::Long(value)) => {
                (value.unsigned_abs() <= DOUBLE_INTEGER_MAX).then_some(Datum::Double(*value as f64))
            }
            (Self::Double, Datum::Number(number)) => number.double.map(Datum::Double),
            (Self::Integer, _) => decimal(0),
            (Self::Decimal, _) => decimal(DECIMAL_SCALE),
            (Self::Text, Datum::Long(value)) => Some(Datum::Bytes(value.to_string().into())),
            (Self::Text, Datum::Number(number)) => Some(Datum::Bytes(number.text.clone())),
            _ => None,
        }
    }
}

/// Big-endian and in the fewest bytes, as Parquet stores a decimal.
fn twos_complement(value: i128) -> Bytes {
    let magnitude = if value < 0 { !value } else { value };
    let unused = (magnitude.leading_zeros() as usize - 1) / 8;
    Bytes::copy_from_slice(&value.to_be_bytes()[unused..])
}

#[cfg(test)]
mod tests {
    use super::{NumberType::*, *};

    fn number(text: &str) -> Datum {
        Number::parse(text)
    }

    #[test]
    fn a_number_gets_the_first_type_that_holds_it_exactly() {
        for (text, expected) in [
            ("-9223372036854775808", Long),
            ("-0", Long),
            ("10.0", Double),
            ("1E3", Double),
            ("0e999999999999", Double),
            ("0.30000000000000004", Double),
            ("0.10000000000000001", Double),
            ("0.500000000000000000000000", Double),
            ("1.7976931348623157e308", Double),
            ("4.9E-324", Double),
            ("9223372036854775808", Integer),
            ("9007199254740993.0", Integer),
            ("-99999999999999999999999999999999999999", Integer),
            ("1.00000000000000001", Decimal),
            ("12345678901234567890.12", Decimal),
            ("100000000000000000000000000000000000000", Text),
            ("0.1234567890123456789", Text),
            ("1e400", Text),
            ("1e-400", Text),
            ("1.23456e-322", Text),
            ("1e99999999999999999999", Text),
        ] {
            assert_eq!(NumberType::first(&number(text)), expected, "{text}");
        }
    }

    #[test]
    fn a_column_stores_a_number_exactly_or_not_at_all() {
        let bytes = |bytes: &'static [u8]| Some(Datum::Bytes(bytes.into()));
        for (column, text, expected) in [
            (Long, "1.20e2", Some(Datum::Long(120))),
            (Long, "-0.0", Some(Datum::Long(0))),
            (Long, "0.5", None),
            (Long, "1e19", None),
            (
                Double,
                "9007199254740992",
                Some(Datum::Double(2e0_f64.powi(53))),
            ),
            (Double, "9007199254740993", None),
            (
                Double,
                "2.638344616030823e-256",
                Some(Datum::Double(2.638344616030823e-256)),
            ),
            (Integer, "128", bytes(&[0, 0x80])),
            (Integer, "-128", bytes(&[0x80])),
            (Integer, "0", bytes(&[0])),
            (Decimal, "-2e-18", bytes(&[0xfe])),
            (Decimal, "1e20", None),
            (Text, "1.10E+400", bytes(b"1.10E+400")),
        ] {
            assert_eq!(column.store(&number(text)), expected, "{text}");
        }
    }
}
