//! Iceberg's schema types, and their equivalents of Parquet's.

use parquet::{
    basic::{
        ConvertedType, DecimalType, LogicalType, Repetition, TimeType, TimeUnit, TimestampType,
        Type as Physical,
    },
    schema::types::{Type as Column, TypePtr},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::decode::within;

/// A field of the table schema.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Field {
    pub(super) id: i32,
    pub(super) name: String,
    pub(super) required: bool,
    #[serde(rename = "type")]
    pub(super) kind: Kind,
    /// Attributes from other writers, which are preserved.
    #[serde(flatten)]
    more: Map<String, Value>,
}

/// An Iceberg type.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Kind {
    /// A primitive type, by name.
    Primitive(String),
    Nested(Nested),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(
    tag = "type",
    rename_all = "lowercase",
    rename_all_fields = "kebab-case"
)]
pub(super) enum Nested {
    Struct {
        fields: Vec<Field>,
    },
    List {
        element_id: i32,
        element_required: bool,
        element: Box<Kind>,
    },
    Map {
        key_id: i32,
        key: Box<Kind>,
        value_id: i32,
        value_required: bool,
        value: Box<Kind>,
    },
}

impl Field {
    pub(super) fn new(id: i32, name: &str, required: bool, kind: Kind) -> Self {
        Self {
            id,
            name: name.into(),
            required,
            kind,
            more: Map::new(),
        }
    }
}

impl Kind {
    pub(super) fn children(&self) -> Vec<Field> {
        match self {
            Self::Primitive(_) => Vec::new(),
            Self::Nested(nested) => nested.fields(),
        }
    }
}

impl Nested {
    fn list(fields: &[Field]) -> Option<Self> {
        let [element] = fields else { return None };
        Some(Self::List {
            element_id: element.id,
            element_required: element.required,
            element: element.kind.clone().into(),
        })
    }

    fn map(fields: &[Field]) -> Option<Self> {
        let [key, value] = fields else { return None };
        Some(Self::Map {
            key_id: key.id,
            key: key.kind.clone().into(),
            value_id: value.id,
            value_required: value.required,
            value: value.kind.clone().into(),
        })
    }

    /// The same kind of type with other child fields; `None` if their number is wrong for it.
    pub(super) fn with_fields(&self, fields: Vec<Field>) -> Option<Self> {
        match self {
            Self::Struct { .. } => Some(Self::Struct { fields }),
            Self::List { .. } => Self::list(&fields),
            Self::Map { .. } => Self::map(&fields),
        }
    }

    /// The child fields.
    pub(super) fn fields(&self) -> Vec<Field> {
        match self {
            Self::Struct { fields } => fields.clone(),
            Self::List {
                element_id,
                element_required,
                element,
            } => vec![Field::new(
                *element_id,
                "element",
                *element_required,
                Kind::clone(element),
            )],
            Self::Map {
                key_id,
                key,
                value_id,
                value_required,
                value,
            } => vec![
                Field::new(*key_id, "key", true, Kind::clone(key)),
                Field::new(*value_id, "value", *value_required, Kind::clone(value)),
            ],
        }
    }
}

/// Converts a file's columns to fields, whose IDs are all 0.
///
/// # Errors
/// The name of a column that has no Iceberg type.
pub(super) fn of_file(columns: &[TypePtr]) -> Result<Vec<Field>, String> {
    let field = |column: &TypePtr| {
        let kind = kind(column).map_err(|below| within(column.name(), &below))?;
        let required = column.get_basic_info().repetition() == Repetition::REQUIRED;
        Ok(Field::new(0, column.name(), required, kind))
    };
    columns.iter().map(field).collect()
}

fn kind(column: &Column) -> Result<Kind, String> {
    let info = column.get_basic_info();
    let logical = info.logical_type_ref();
    if column.is_primitive() {
        // The legacy UTF8 annotation has no logical type.
        let text = (info.converted_type() == ConvertedType::UTF8).then_some(&LogicalType::String);
        let found = primitive(column, logical.or(text));
        return Ok(Kind::Primitive(found.ok_or("")?));
    }
    // A repeated group wraps the items.
    let items = || match column.get_fields() {
        [repeated] if repeated.is_group() => of_file(repeated.get_fields()),
        _ => Err(String::new()),
    };
    Ok(Kind::Nested(match logical {
        Some(LogicalType::List) => Nested::list(&items()?).ok_or("")?,
        Some(LogicalType::Map) => Nested::map(&items()?).ok_or("")?,
        _ => Nested::Struct {
            fields: of_file(column.get_fields())?,
        },
    }))
}

/// The Iceberg name of a primitive Parquet type.
fn primitive(column: &Column, logical: Option<&LogicalType>) -> Option<String> {
    use LogicalType as L;
    let name = match (column.get_physical_type(), logical) {
        (_, Some(L::Decimal(DecimalType { scale, precision }))) => {
            return Some(format!("decimal({precision}, {scale})"));
        }
        (_, Some(L::Date)) => "date",
        (_, Some(L::Uuid)) => "uuid",
        (_, Some(L::Time(TimeType { unit, .. }))) if *unit == TimeUnit::MICROS => "time",
        // Readers interpret a file's timestamp bounds as microseconds.
        (
            _,
            Some(L::Timestamp(TimestampType {
                is_adjusted_to_u_t_c,
                unit: TimeUnit::MICROS,
            })),
        ) => match is_adjusted_to_u_t_c {
            true => "timestamptz",
            false => "timestamp",
        },
        (Physical::BYTE_ARRAY, Some(L::String | L::Json | L::Enum)) => "string",
        (Physical::BYTE_ARRAY, _) => "binary",
        (Physical::BOOLEAN, None) => "boolean",
        (Physical::INT32, None) => "int",
        (Physical::INT64, None) => "long",
        (Physical::FLOAT, None) => "float",
        (Physical::DOUBLE, None) => "double",
        _ => return None,
    };
    Some(name.into())
}

/// The name mapping for files whose columns have the fields' current names.
pub(super) fn names(fields: &[Field]) -> Value {
    let name = |field: &Field| {
        let mut named = json!({"field-id": field.id, "names": [field.name]});
        if let Kind::Nested(nested) = &field.kind {
            named["fields"] = names(&nested.fields());
        }
        named
    };
    fields.iter().map(name).collect()
}
