//! The type of a single column, and the values that it can hold.

use parquet::basic::{DecimalType, LogicalType, TimeUnit, TimestampType, Type as Physical};

use super::{
    columns::{ColumnMismatch, Datum},
    number::NumberType,
};

/// The most digits that a decimal may have for Spark, Hive, Trino and Iceberg.
pub(super) const DIGITS_MAX: i32 = 38;

/// A Parquet type.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Leaf {
    pub(super) physical: Physical,
    pub(super) logical: Option<LogicalType>,
}

const fn timestamp(is_adjusted_to_u_t_c: bool) -> Option<LogicalType> {
    Some(LogicalType::Timestamp(TimestampType {
        is_adjusted_to_u_t_c,
        unit: TimeUnit::MICROS,
    }))
}

/// Every type except decimals, by its name in messages and in the catalog.
static NAMED: [(&str, Leaf); 11] = [
    ("boolean", Leaf::BOOLEAN),
    ("int", Leaf::new(Physical::INT32, None)),
    ("long", Leaf::LONG),
    ("float", Leaf::new(Physical::FLOAT, None)),
    ("double", Leaf::DOUBLE),
    ("binary", Leaf::BINARY),
    ("string", Leaf::STRING),
    ("number as text", Leaf::NUMBER_TEXT),
    ("date", Leaf::DATE),
    ("timestamp", Leaf::TIMESTAMP),
    ("local timestamp", Leaf::LOCAL_TIMESTAMP),
];

impl Leaf {
    pub(super) const BOOLEAN: Self = Self::new(Physical::BOOLEAN, None);
    pub(super) const LONG: Self = Self::new(Physical::INT64, None);
    pub(super) const DOUBLE: Self = Self::new(Physical::DOUBLE, None);
    pub(super) const BINARY: Self = Self::new(Physical::BYTE_ARRAY, None);
    pub(super) const STRING: Self = Self::new(Physical::BYTE_ARRAY, Some(LogicalType::String));
    /// JSON numbers as they were written. Data files declare it as a string.
    pub(super) const NUMBER_TEXT: Self = Self::new(Physical::BYTE_ARRAY, Some(LogicalType::Json));
    pub(super) const DATE: Self = Self::new(Physical::INT32, Some(LogicalType::Date));
    pub(super) const TIMESTAMP: Self = Self::new(Physical::INT64, timestamp(true));
    pub(super) const LOCAL_TIMESTAMP: Self = Self::new(Physical::INT64, timestamp(false));

    const fn new(physical: Physical, logical: Option<LogicalType>) -> Self {
        Self { physical, logical }
    }

    pub(super) fn decimal(precision: i32, scale: i32) -> Self {
        let logical = LogicalType::Decimal(DecimalType { scale, precision });
        Self::readable(Physical::BYTE_ARRAY, Some(logical))
    }

    /// The closest type that every reader supports. Spark has no time of day, no nanoseconds and
    /// no decimal of more than 38 digits, so those become plain numbers or bytes.
    pub(super) fn readable(physical: Physical, logical: Option<LogicalType>) -> Self {
        let logical = logical.and_then(|logical| match logical {
            LogicalType::Decimal(DecimalType { scale, .. }) if scale > DIGITS_MAX => None,
            LogicalType::Decimal(DecimalType { scale, precision }) => {
                Some(LogicalType::Decimal(DecimalType {
                    scale,
                    precision: precision.min(DIGITS_MAX),
                }))
            }
            LogicalType::Time(_) => None,
            LogicalType::Timestamp(TimestampType {
                unit: TimeUnit::NANOS,
                ..
            }) => None,
            known => Some(known),
        });
        Self::new(physical, logical)
    }

    pub(super) fn name(&self) -> String {
        if let Some(LogicalType::Decimal(DecimalType { scale, precision })) = self.logical {
            return format!("decimal({precision},{scale})");
        }
        let named = NAMED.iter().find(|(_, leaf)| leaf == self);
        named.map_or_else(|| format!("{self:?}"), |(name, _)| (*name).to_owned())
    }

    /// The inverse of [`Self::name`].
    pub(super) fn named(name: &str) -> Option<Self> {
        if let Some((_, leaf)) = NAMED.iter().find(|(known, _)| *known == name) {
            return Some(leaf.clone());
        }
        let digits = name.strip_prefix("decimal(")?.strip_suffix(')')?;
        let (precision, scale) = digits.split_once(',')?;
        Some(Self::decimal(precision.parse().ok()?, scale.parse().ok()?))
    }

    /// Checks that the column holds the value exactly.
    pub(super) fn check(&self, datum: &Datum) -> Result<(), ColumnMismatch> {
        if datum.is_number()
            && let Some(number) = NumberType::of(self)
        {
            return match number.store(datum) {
                Some(_) => Ok(()),
                None => Err(ColumnMismatch::new(format!(
                    "is a number that its column of type {} cannot hold exactly",
                    self.name()
                ))),
            };
        }
        let holds = match (self.physical, &self.logical, datum) {
            (
                _,
                Some(LogicalType::Decimal(DecimalType { precision, .. })),
                Datum::Bytes(number),
            ) if !has_digits(number, *precision) => {
                return Err(ColumnMismatch::new("has more digits than its column"));
            }
            (Physical::BOOLEAN, _, Datum::Boolean(_))
            | (Physical::INT64, _, Datum::Long(_))
            | (Physical::FLOAT, _, Datum::Double(_))
            | (Physical::BYTE_ARRAY, _, Datum::Bytes(_))
            | (_, Some(LogicalType::String), Datum::Text(_)) => true,
            (Physical::INT32, _, Datum::Long(value)) => i32::try_from(*value).is_ok(),
            _ => false,
        };
        match holds {
            true => Ok(()),
            false => Err(ColumnMismatch::of_another_type(datum, &self.name())),
        }
    }

    /// Converts a value that passed [`Self::check`] to the column's physical type.
    pub(super) fn store(&self, datum: Datum) -> Datum {
        match datum {
            Datum::Text(text) => Datum::Bytes(text),
            datum => NumberType::of(self)
                .and_then(|number| number.store(&datum))
                .unwrap_or(datum),
        }
    }
}

/// Whether a big-endian two's complement number has at most `most` decimal digits.
fn has_digits(number: &[u8], most: i32) -> bool {
    let sign = number.first().map_or(0, |first| -i128::from(first >> 7));
    let mut bytes = number.iter().map(|byte| i128::from(*byte));
    let value = bytes.try_fold(sign, |value, byte| {
        value.checked_mul(256)?.checked_add(byte)
    });
    let bound = u32::try_from(most)
        .ok()
        .and_then(|most| 10_u128.checked_pow(most));
    value.is_some_and(|value| bound.is_none_or(|bound| value.unsigned_abs() < bound))
}

#[cfg(test)]
mod tests {
    use super::{super::columns::Node, *};

    #[test]
    fn digits_are_counted_without_the_sign_extension() {
        for (number, digits) in [(0, 1), (9, 1), (-9, 1), (10, 2), (-100, 3), (99_999, 5)] {
            let mut bytes = i64::to_be_bytes(number).to_vec();
            for _ in 0..20 {
                assert!(has_digits(&bytes, digits), "{number}");
                assert!(number == 0 || !has_digits(&bytes, digits - 1), "{number}");
                bytes.insert(0, if number < 0 { 0xff } else { 0 });
            }
        }
        let bound = 10_i128.pow(38);
        assert!(has_digits(&(1 - bound).to_be_bytes(), 38));
        assert!(!has_digits(&bound.to_be_bytes(), 38));
        assert!(!has_digits(&[0x7f; 17], 38));
        assert!(has_digits(&[], 1));
    }

    #[test]
    fn stored_types_that_spark_cannot_read_become_plain() {
        let (long, bytes) = (Physical::INT64, Physical::BYTE_ARRAY);
        let unit = TimeUnit::NANOS;
        let decimal =
            |scale, precision| Some(LogicalType::Decimal(DecimalType { scale, precision }));
        let time = LogicalType::time(true, TimeUnit::MICROS);
        let nanos = LogicalType::Timestamp(TimestampType {
            is_adjusted_to_u_t_c: false,
            unit,
        });
        for (physical, logical, readable) in [
            (bytes, decimal(2, 64), decimal(2, 38)),
            (bytes, decimal(38, 38), decimal(38, 38)),
            (bytes, decimal(39, 64), None),
            (long, Some(time), None),
            (long, Some(nanos), None),
            (bytes, Some(LogicalType::String), Some(LogicalType::String)),
        ] {
            let declared = Node::Leaf(Leaf::new(physical, logical)).declare("a");
            let read = Node::declared(&declared.unwrap()[0]);
            assert_eq!(read, Node::Leaf(Leaf::new(physical, readable)));
        }
    }
}
