//! Converts decoded columns to the schema and values of Avro output files.

use apache_avro::{Decimal, types::Value};
use parquet::basic::{DecimalType, LogicalType, TimestampType, Type as Physical};
use serde_json::{Value as Json, json};

use super::{
    columns::{Datum, Field, Node, distribute, route},
    leaf::Leaf,
};

/// The Avro fields for the column `name`: one, or one for each of its variants.
pub(crate) fn declare(node: &Node, name: &str, namespace: &str) -> Vec<Json> {
    let field = |(suffix, node): (&str, &Node)| {
        let name = format!("{name}{suffix}");
        json!({"name": name, "type": schema(node, &name, namespace), "default": null})
    };
    node.variants().map(field).collect()
}

/// The type of a column. Every column is nullable, so a reader with more columns can read older
/// files. A record's namespace is its path, because full names must be unique in a schema.
fn schema(node: &Node, name: &str, namespace: &str) -> Json {
    let inside = format!("{namespace}.{name}");
    let inner = match node {
        Node::Leaf(leaf) => leaf_schema(leaf),
        Node::Record(fields) => {
            let declared = |field: &Field| declare(&field.node, &field.name, &inside);
            let fields: Vec<_> = fields.iter().flat_map(declared).collect();
            json!({"type": "record", "name": name, "namespace": namespace, "fields": fields})
        }
        Node::List(item) => json!({"type": "array", "items": schema(item, "element", &inside)}),
        Node::Map(value) => json!({"type": "map", "values": schema(value, "value", &inside)}),
        Node::Variants(_) => return schema(node.primary(), name, namespace),
    };
    json!(["null", inner])
}

fn leaf_schema(leaf: &Leaf) -> Json {
    let annotated = |plain: &str, logical: &str| json!({"type": plain, "logicalType": logical});
    match (leaf.physical, &leaf.logical) {
        (Physical::BOOLEAN, _) => json!("boolean"),
        (Physical::INT32, Some(LogicalType::Date)) => annotated("int", "date"),
        (Physical::INT32, _) => json!("int"),
        (
            Physical::INT64,
            Some(LogicalType::Timestamp(TimestampType {
                is_adjusted_to_u_t_c,
                ..
            })),
        ) => match is_adjusted_to_u_t_c {
            true => annotated("long", "timestamp-micros"),
            false => annotated("long", "local-timestamp-micros"),
        },
        (Physical::INT64, _) => json!("long"),
        (Physical::FLOAT, _) => json!("float"),
        (Physical::DOUBLE, _) => json!("double"),
        (_, Some(LogicalType::String)) => json!("string"),
        (_, Some(LogicalType::Decimal(DecimalType { scale, precision }))) => {
            json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        _ => json!("bytes"),
    }
}

/// The values of the fields that [`declare`] returns. The datum must have passed [`Node::check`].
pub(crate) fn values(node: &Node, name: &str, datum: Datum) -> Vec<(String, Value)> {
    let Node::Variants(variants) = node else {
        return vec![(name.to_owned(), value(node, datum))];
    };
    let routed = variants.iter().zip(route(variants, datum));
    routed
        .map(|((suffix, node), datum)| (format!("{name}{suffix}"), value(node, datum)))
        .collect()
}

fn value(node: &Node, datum: Datum) -> Value {
    let inner = match (node, datum) {
        (_, Datum::Null) => None,
        (Node::Leaf(leaf), datum) => leaf_value(leaf, leaf.store(datum)),
        (Node::Record(fields), datum) => {
            let all = fields.iter().zip(distribute(fields, datum));
            let all = all.flat_map(|(field, datum)| values(&field.node, &field.name, datum));
            Some(Value::Record(all.collect()))
        }
        (Node::List(item), Datum::List(items)) => {
            let items = items.into_iter().map(|datum| value(item, datum));
            Some(Value::Array(items.collect()))
        }
        (Node::Map(of), Datum::Record(data)) => {
            let data = data.into_iter().map(|(key, datum)| (key, value(of, datum)));
            Some(Value::Map(data.collect()))
        }
        _ => None,
    };
    match inner {
        Some(inner) => Value::Union(1, inner.into()),
        None => Value::Union(0, Value::Null.into()),
    }
}

fn leaf_value(leaf: &Leaf, datum: Datum) -> Option<Value> {
    Some(match (leaf.physical, &leaf.logical, datum) {
        (_, _, Datum::Boolean(value)) => Value::Boolean(value),
        (Physical::INT32, logical, Datum::Long(value)) => {
            let value = i32::try_from(value).ok()?;
            match logical {
                Some(LogicalType::Date) => Value::Date(value),
                _ => Value::Int(value),
            }
        }
        (
            _,
            Some(LogicalType::Timestamp(TimestampType {
                is_adjusted_to_u_t_c,
                ..
            })),
            Datum::Long(value),
        ) => match is_adjusted_to_u_t_c {
            true => Value::TimestampMicros(value),
            false => Value::LocalTimestampMicros(value),
        },
        (_, _, Datum::Long(value)) => Value::Long(value),
        (Physical::FLOAT, _, Datum::Double(value)) => Value::Float(value as f32),
        (_, _, Datum::Double(value)) => Value::Double(value),
        (_, Some(LogicalType::String), Datum::Bytes(text)) => {
            Value::String(String::from_utf8_lossy(&text).into_owned())
        }
        (_, Some(LogicalType::Decimal(_)), Datum::Bytes(number)) => {
            Value::Decimal(Decimal::new(&number).ok()?)
        }
        (_, _, Datum::Bytes(bytes)) => Value::Bytes(bytes.into()),
        _ => return None,
    })
}
