//! The Iceberg schema for Parquet files that have no field IDs.
//!
//! Iceberg identifies columns by ID, but the files only have names. So the table has the union of
//! all files' columns and a name mapping (`schema.name-mapping.default`). A column that is added to
//! the table also resolves in earlier files that have it.

use std::sync::Arc;

use parquet::{
    basic::{ConvertedType, LogicalType, Repetition, TimeUnit, Type as Physical},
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
    required: bool,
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
    fn new(id: i32, name: &str, required: bool, kind: Kind) -> Self {
        Self {
            id,
            name: name.into(),
            required,
            kind,
            more: Map::new(),
        }
    }
}

impl Nested {
    /// The child fields.
    fn fields(&self) -> Vec<Field> {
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

/// Merges a file's columns into the table's fields. New columns get the IDs after `last`.
///
/// # Errors
/// The name of a column whose types conflict, or that has no Iceberg type.
pub(super) fn widen(
    known: &[Field],
    file: &[TypePtr],
    last: &mut i32,
) -> Result<Vec<Field>, String> {
    let mut fields = known.to_vec();
    for column in file {
        let name = column.name();
        let index = fields.iter().position(|field| field.name == name);
        let found = field(index.map(|at| &fields[at]), column, last);
        let found = found.map_err(|below| within(name, &below))?;
        match index {
            Some(at) => fields[at] = found,
            None => fields.push(found),
        }
    }
    Ok(fields)
}

/// Merges a file's column into the field of the same name, or creates the field.
fn field(known: Option<&Field>, column: &Column, last: &mut i32) -> Result<Field, String> {
    let id = known.map_or_else(
        || {
            *last += 1;
            *last
        },
        |known| known.id,
    );
    let kind = kind(known.map(|field| &field.kind), column, last)?;
    // Other files may lack the column, so only columns that every record has are required.
    let is_required = column.get_basic_info().repetition() == Repetition::REQUIRED;
    let required = is_required && known.is_none_or(|field| field.required);
    Ok(Field {
        more: known.map(|known| known.more.clone()).unwrap_or_default(),
        ..Field::new(id, column.name(), required, kind)
    })
}

fn kind(known: Option<&Kind>, column: &Column, last: &mut i32) -> Result<Kind, String> {
    let info = column.get_basic_info();
    let logical = info.logical_type_ref();
    if column.is_primitive() {
        // The legacy UTF8 annotation has no logical type.
        let text = (info.converted_type() == ConvertedType::UTF8).then_some(&LogicalType::String);
        let found = primitive(column, logical.or(text)).ok_or("")?;
        return match known {
            None => Some(found),
            Some(Kind::Primitive(known)) => wider(known, &found),
            Some(Kind::Nested(_)) => None,
        }
        .map(Kind::Primitive)
        .ok_or_else(String::new);
    }
    let known = match known {
        None => None,
        Some(Kind::Nested(known)) => Some(known),
        Some(Kind::Primitive(_)) => return Err(String::new()),
    };
    let is_same = match (logical, known) {
        (_, None) => true,
        (Some(LogicalType::List), Some(known)) => matches!(known, Nested::List { .. }),
        (Some(LogicalType::Map), Some(known)) => matches!(known, Nested::Map { .. }),
        (_, Some(known)) => matches!(known, Nested::Struct { .. }),
    };
    if !is_same {
        return Err(String::new());
    }
    let is_repeated = matches!(logical, Some(LogicalType::List | LogicalType::Map));
    let inner = match column.get_fields() {
        // A repeated group wraps the items.
        [repeated] if is_repeated => Arc::clone(repeated),
        _ if is_repeated => return Err(String::new()),
        _ => Arc::new(column.clone()),
    };
    let fields = known.map(Nested::fields).unwrap_or_default();
    let fields = widen(&fields, inner.get_fields(), last)?;
    let nested = match (logical, fields.as_slice()) {
        (Some(LogicalType::List), [element]) => Nested::List {
            element_id: element.id,
            element_required: element.required,
            element: element.kind.clone().into(),
        },
        (Some(LogicalType::Map), [key, value]) => Nested::Map {
            key_id: key.id,
            key: key.kind.clone().into(),
            value_id: value.id,
            value_required: value.required,
            value: value.kind.clone().into(),
        },
        _ if is_repeated => return Err(String::new()),
        _ => Nested::Struct { fields },
    };
    Ok(Kind::Nested(nested))
}

/// The Iceberg name of a primitive Parquet type.
fn primitive(column: &Column, logical: Option<&LogicalType>) -> Option<String> {
    use LogicalType as L;
    let name = match (column.get_physical_type(), logical) {
        (_, Some(L::Decimal { scale, precision })) => {
            return Some(format!("decimal({precision}, {scale})"));
        }
        (_, Some(L::Date)) => "date",
        (_, Some(L::Uuid)) => "uuid",
        (_, Some(L::Time { unit, .. })) if *unit == TimeUnit::MICROS => "time",
        // Readers interpret a file's timestamp bounds as microseconds.
        (
            _,
            Some(L::Timestamp {
                is_adjusted_to_u_t_c,
                unit: TimeUnit::MICROS,
            }),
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

/// The common type of both, if Iceberg allows the promotion.
fn wider(one: &str, other: &str) -> Option<String> {
    let wider = match (one, other) {
        (one, other) if one == other => one,
        ("int", "long") | ("long", "int") => "long",
        ("float", "double") | ("double", "float") => "double",
        _ => return None,
    };
    Some(wider.into())
}

/// The name mapping for files without field IDs.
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
