//! Derives columns from a JSON Schema.
//!
//! Fields that the schema omits or leaves untyped get their types from the values.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;

use super::{
    columns::{Field, Node},
    infer,
    json::JsonText,
    leaf::Leaf,
};

/// The maximum nesting depth. It stops the expansion of recursive schemas.
const DEPTH_MAX: usize = 64;

/// The columns that a schema declares; none if it has no types. `used` holds the referenced schemas
/// by name.
///
/// # Errors
/// If the schema is invalid or cannot be represented as columns.
pub(super) fn columns(schema: &[u8], used: &[(String, String)]) -> Result<Node, String> {
    let named = |(name, text): &(String, String)| Ok((name.clone(), parse(text.as_bytes())?));
    let documents = used.iter().map(named).collect::<Result<_, String>>()?;
    let schema = parse(schema)?;
    let of = Schema {
        documents: &documents,
        document: &schema,
        part: &schema,
        depth: 0,
    };
    Ok(of.node()?.unwrap_or(Node::UNKNOWN))
}

fn parse(text: &[u8]) -> Result<Value, String> {
    let text = JsonText::read(&Bytes::copy_from_slice(text));
    let text = text.map_err(|why| format!("the schema {why}"))?;
    match serde_json::from_slice(text.ok_or("the schema is empty")?.as_bytes()) {
        Ok(schema @ (Value::Object(_) | Value::Bool(_))) => Ok(schema),
        Ok(_) => Err("the schema is not a JSON object".into()),
        Err(error) => Err(format!("the schema cannot be read: {error}")),
    }
}

/// The type of a value in `enum` or `const`.
fn type_of(value: &Value) -> Option<Node> {
    let text = JsonText::read(&value.to_string().into()).ok()??;
    infer::type_of(&text.datum().ok()?)
}

/// A subschema, with the documents needed to resolve its references.
#[derive(Clone, Copy)]
struct Schema<'a> {
    documents: &'a BTreeMap<String, Value>,
    document: &'a Value,
    part: &'a Value,
    depth: usize,
}

impl<'a> Schema<'a> {
    fn below(self, part: &'a Value) -> Self {
        let depth = self.depth + 1;
        Self {
            part,
            depth,
            ..self
        }
    }

    /// Looks up a keyword in any letter case. A misspelt keyword would be ignored otherwise.
    fn keyword(self, name: &str) -> Option<&'a Value> {
        let mut all = self.part.as_object()?.iter();
        let alike = all.find(|(keyword, _)| keyword.eq_ignore_ascii_case(name));
        self.part.get(name).or(alike.map(|(_, value)| value))
    }

    /// `None` if the subschema is untyped or only allows null.
    fn node(self) -> Result<Option<Node>, String> {
        if self.depth > DEPTH_MAX {
            return Err("its schema has itself among its fields, which no table can have".into());
        }
        if let Some(Value::String(to)) = self.keyword("$ref") {
            return self.referred(to)?.node();
        }
        let mut node = self.typed()?;
        for several in ["allOf", "anyOf", "oneOf"] {
            for part in self
                .keyword(several)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
            {
                add(&mut node, self.below(part).node()?)?;
            }
        }
        if node.is_none() {
            let values = self.keyword("enum").and_then(Value::as_array);
            let values = values.into_iter().flatten().chain(self.keyword("const"));
            for value in values {
                add(&mut node, type_of(value))?;
            }
        }
        Ok(node)
    }

    /// Resolves a `$ref`: `#/definitions/page` in this document, or `page.json#/definitions/page`
    /// in another.
    fn referred(self, to: &str) -> Result<Self, String> {
        let (name, path) = to.split_once('#').unwrap_or((to, ""));
        let document = match name {
            "" => Some(self.document),
            name => self.documents.get(name),
        };
        let found = document.and_then(|document| Some((document, document.pointer(path)?)));
        let (document, part) = found.ok_or_else(|| format!("its schema lacks {to}"))?;
        Ok(Self {
            document,
            ..self.below(part)
        })
    }

    fn typed(self) -> Result<Option<Node>, String> {
        let kinds = match self.keyword("type") {
            Some(Value::Array(kinds)) => kinds.as_slice(),
            Some(kind) => std::slice::from_ref(kind),
            None => return self.object(),
        };
        let mut node = None;
        for kind in kinds {
            let kind = match kind.as_str().map(str::to_ascii_lowercase).as_deref() {
                Some("boolean") => Some(Node::Leaf(Leaf::BOOLEAN)),
                Some("integer") => Some(Node::Leaf(Leaf::LONG)),
                Some("number") => Some(Node::Leaf(Leaf::DOUBLE)),
                Some("string") => Some(Node::Leaf(Leaf::STRING)),
                Some("array") => match self.keyword("items") {
                    Some(items) => {
                        let items = self.below(items).node()?;
                        items.map(|items| Node::List(items.into()))
                    }
                    None => None,
                },
                Some("object") => self.object()?,
                Some("null") => None,
                _ => {
                    return Err(format!(
                        "the schema has the type {kind}, which JSON Schema lacks"
                    ));
                }
            };
            add(&mut node, kind)?;
        }
        Ok(node)
    }

    fn object(self) -> Result<Option<Node>, String> {
        let fields = self.keyword("properties").and_then(Value::as_object);
        let mut columns = Vec::new();
        for (name, part) in fields.into_iter().flatten() {
            let node = self.below(part).node()?;
            columns.extend(node.map(|node| Field::new(name, node)));
        }
        if !columns.is_empty() {
            return Ok(Some(Node::record(columns)));
        }
        // Arbitrary keys with one value type form a map.
        let patterns = self.keyword("patternProperties").and_then(Value::as_object);
        let patterns = patterns.into_iter().flat_map(|patterns| patterns.values());
        let mut value = None;
        for part in patterns.chain(self.keyword("additionalProperties")) {
            // Values of several types need a column for each key, which the values determine.
            if add(&mut value, self.below(part).node()?).is_err() {
                return Ok(None);
            }
        }
        Ok(value.map(|value| Node::Map(value.into())))
    }
}

/// Widens `node` to also hold an alternative type.
fn add(node: &mut Option<Node>, more: Option<Node>) -> Result<(), String> {
    match (node, more) {
        (Some(node), Some(more)) => match node.widen(&more) {
            Ok(()) => Ok(()),
            Err(name) if name.is_empty() => Err("its schema has values of several types".into()),
            Err(name) => Err(format!("its schema has {name} of several types")),
        },
        (node, Some(more)) => {
            *node = Some(more);
            Ok(())
        }
        (_, None) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(schema: &str) -> Result<Node, String> {
        let used = r#"{"definitions": {"at": {"type": "integer"}}}"#;
        columns(
            schema.as_bytes(),
            &[("time.json".to_owned(), used.to_owned())],
        )
    }

    fn record(fields: &[(&str, Node)]) -> Node {
        let fields = fields.iter().cloned();
        Node::Record(fields.map(|(name, node)| Field::new(name, node)).collect())
    }

    #[test]
    fn types_references_and_alternatives_become_columns() {
        let long = Node::Leaf(Leaf::LONG);
        let double = Node::Leaf(Leaf::DOUBLE);
        let schema = r##"{
            "type": "object",
            "properties": {
                "page": {"$ref": "#/$defs/page"},
                "at": {"$ref": "time.json#/definitions/at"},
                "by": {"type": ["null", "string"]},
                "size": {"oneOf": [{"type": "null"}, {"type": "integer"}, {"type": "number"}]},
                "tags": {"type": "array", "items": {"enum": ["a", "b"]}},
                "counts": {"type": "object", "additionalProperties": {"type": "integer"}},
                "open": {}
            },
            "$defs": {"page": {"properties": {"path": {"type": "string"}}}}
        }"##;
        let wanted = record(&[
            ("at", long.clone()),
            ("by", Node::Leaf(Leaf::STRING)),
            ("counts", Node::Map(long.into())),
            ("page", record(&[("path", Node::Leaf(Leaf::STRING))])),
            ("size", double),
            ("tags", Node::List(Node::Leaf(Leaf::STRING).into())),
        ]);
        assert_eq!(of(schema), Ok(wanted));
        assert_eq!(of("{}"), Ok(record(&[])));
        assert_eq!(of("true"), Ok(record(&[])));
    }

    #[test]
    fn a_schema_without_possible_columns_is_an_error() {
        let error = |schema| of(schema).unwrap_err();
        let tree = r##"{"properties": {"left": {"$ref": "#"}, "a": {"type": "string"}}}"##;
        assert!(error(tree).contains("has itself among its fields"));
        assert!(error(r#"{"$ref": "other.json"}"#).contains("lacks other.json"));
        let mixed = r#"{"properties": {"a": {"type": ["string", "integer"]}}}"#;
        assert!(error(mixed).contains("several types"));
        assert!(error("{").contains("not valid JSON"));
    }

    #[test]
    fn a_schema_file_may_have_a_mark_another_encoding_or_another_case() {
        let clean = r#"{"patternProperties": {"^u": {"type": "number"}}}"#;
        let expected = Ok(Node::Map(Node::Leaf(Leaf::DOUBLE).into()));
        let marked = format!("\u{feff}{clean}\r\n");
        let utf16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [marked.as_bytes(), &utf16, clean.to_uppercase().as_bytes()] {
            assert_eq!(columns(file, &[]), expected);
        }
        for (file, cause) in [
            (&b"\r\n"[..], "is empty"),
            (b"[]", "not a JSON object"),
            (b"{\"title\": \"Gr\xf6\xdfe\"}", "Latin-1"),
            (br#"{"type": "record"}"#, "has the type \"record\""),
        ] {
            assert!(columns(file, &[]).unwrap_err().contains(cause), "{cause}");
        }
    }
}
