//! The Rust expressions for one field: its type and default, and how it is read and written.

use crate::names;
use crate::parse::{Field, Message, Struct, Type, Versions, number};

/// Returns a Rust expression that tests whether the version `v` is in `versions`.
pub(crate) fn condition(versions: Versions, message: Versions) -> String {
    let within = versions.intersect(message);
    if message.is_empty() || within.is_empty() {
        "false".into()
    } else if within == message {
        "true".into()
    } else if within.lo == within.hi {
        format!("v == {}", within.lo)
    } else if within.hi == message.hi {
        format!("v >= {}", within.lo)
    } else if within.lo == message.lo {
        format!("v <= {}", within.hi)
    } else {
        format!("({}..={}).contains(&v)", within.lo, within.hi)
    }
}

/// A field with the precomputed expressions that the generator needs for it.
pub(crate) struct FieldPlan<'a> {
    pub(crate) field: &'a Field,
    pub(crate) name: String,
    /// `present`, `null` and `flex` are Rust expressions: whether the version has the field, allows
    /// null, and uses compact lengths.
    pub(crate) present: String,
    null: String,
    flex: String,
    optional: bool,
    /// The field's position in its struct, if it is stored as an addition.
    pub(crate) added: Option<usize>,
    /// The expression for the value: a field of `self`, or a local variable for an addition.
    value: String,
}

impl<'a> FieldPlan<'a> {
    pub(crate) fn new(field: &'a Field, def: &Struct, message: &Message) -> Self {
        let flexible = field.flexible.unwrap_or(message.flexible);
        let flex = match condition(flexible, message.versions).as_str() {
            "true" => "true",
            "false" => "false",
            _ => "flex",
        };
        let name = names::field(&field.name);
        let position = def.fields.iter().position(|it| it.name == field.name);
        let added = position.filter(|_| message.is_added_field(def, field));
        FieldPlan {
            field,
            value: added.map_or_else(|| format!("self.{name}"), |_| name.clone()),
            name,
            added,
            present: condition(field.versions, message.versions),
            null: condition(field.nullable, message.versions),
            flex: flex.into(),
            optional: !field.nullable.is_empty(),
        }
    }

    pub(crate) fn rust_type(&self) -> String {
        let ty = rust_type(&self.field.ty);
        if self.optional {
            format!("Option<{ty}>")
        } else {
            ty
        }
    }

    pub(crate) fn default(&self) -> String {
        let value = match (&self.field.ty, self.field.default.as_deref()) {
            (_, Some("null")) => return "None".into(),
            (Type::Bool, d) => d.unwrap_or("false").into(),
            (Type::I8 | Type::I16 | Type::U16 | Type::I32 | Type::U32 | Type::I64, d) => {
                let n = d.and_then(number).unwrap_or(0);
                match (&self.field.ty, n) {
                    (Type::I32, n) if n == i64::from(i32::MAX) => "i32::MAX".into(),
                    (Type::I32, n) if n == i64::from(i32::MIN) => "i32::MIN".into(),
                    (Type::I64, i64::MAX) => "i64::MAX".into(),
                    _ => n.to_string(),
                }
            }
            (Type::F64, _) => "0.0".into(),
            (Type::Uuid, _) => "Uuid::ZERO".into(),
            (Type::Str, _) => "Str::new()".into(),
            (Type::Bytes, _) => "Bytes::new()".into(),
            (Type::Array(_), _) => "Vec::new()".into(),
            (Type::Struct(name), _) => format!("{name}::default()"),
        };
        if self.optional {
            format!("Some({value})")
        } else {
            value
        }
    }

    /// Returns a Rust expression that tests whether the field differs from its default.
    pub(crate) fn differs(&self) -> String {
        let x = self.value.clone();
        let collection = matches!(self.field.ty, Type::Str | Type::Bytes | Type::Array(_));
        match (self.optional, self.field.default.as_deref()) {
            (true, Some("null")) => format!("{x}.is_some()"),
            (true, _) if collection => format!("{x}.as_ref().is_none_or(|x| !x.is_empty())"),
            (true, _) => format!("{x}.as_ref().is_none_or(|x| *x != Default::default())"),
            (false, _) if collection => format!("!{x}.is_empty()"),
            (false, Some("true")) => format!("!{x}"),
            (false, _) if self.field.ty == Type::Bool => x,
            (false, _) => format!("{x} != {}", self.default()),
        }
    }

    pub(crate) fn read(&self) -> String {
        let (flex, null) = (&self.flex, &self.null);
        match (&self.field.ty, self.optional) {
            (Type::Str, false) => format!("d.str({flex})?"),
            (Type::Str, true) => format!("d.opt_str({flex}, {null})?"),
            (Type::Bytes, false) => format!("d.bytes({flex})?"),
            (Type::Bytes, true) => format!("d.opt_bytes({flex}, {null})?"),
            (Type::Array(_), false) => format!("d.array({flex}, v)?"),
            (Type::Array(_), true) => format!("d.opt_array({flex}, {null}, v)?"),
            (Type::Struct(name), false) => format!("{name}::read(d, v)?"),
            (Type::Struct(_), true) if self.field.tag.is_some() => {
                format!("d.opt_tagged_struct({null}, v)?")
            }
            (Type::Struct(_), true) => format!("d.opt_struct({null}, v)?"),
            (fixed, _) => format!("d.{}()?", method(fixed)),
        }
    }

    pub(crate) fn write(&self, at: &str) -> String {
        let (flex, null, x) = (&self.flex, &self.null, &self.value);
        match (&self.field.ty, self.optional) {
            (Type::Str, false) => format!("e.str({flex}, &{x}, {at})?"),
            (Type::Str, true) => format!("e.opt_str({flex}, {null}, {x}.as_ref(), {at})?"),
            (Type::Bytes, false) => format!("e.bytes({flex}, &{x}, {at})?"),
            (Type::Bytes, true) => {
                format!("e.opt_bytes({flex}, {null}, {x}.as_ref(), {at})?")
            }
            (Type::Array(_), false) => format!("e.array({flex}, &{x}, v, {at})?"),
            (Type::Array(_), true) => {
                format!("e.opt_array({flex}, {null}, {x}.as_deref(), v, {at})?")
            }
            (Type::Struct(_), false) => format!("{x}.write(e, v)?"),
            (Type::Struct(_), true) => {
                let null_marker = if self.field.tag.is_some() { "0" } else { "-1" };
                format!("e.opt_struct({null}, {null_marker}, {x}.as_ref(), v, {at})?")
            }
            (fixed, _) => format!("e.{}({x})", method(fixed)),
        }
    }

    /// Whether a value can be too long to encode.
    pub(crate) fn is_fallible(&self) -> bool {
        matches!(
            self.field.ty,
            Type::Str | Type::Bytes | Type::Array(_) | Type::Struct(_)
        )
    }

    pub(crate) fn arbitrary(&self) -> String {
        let (present, null) = (&self.present, &self.null);
        let value = match &self.field.ty {
            Type::Array(_) => "g.array(v)".into(),
            Type::Struct(name) => format!("{name}::arbitrary(g, v)"),
            Type::Str => "g.str()".into(),
            Type::Bytes => "g.bytes()".into(),
            fixed => format!("g.{}()", method(fixed)),
        };
        let value = if self.optional {
            format!("if {null} && g.bool() {{ None }} else {{ Some({value}) }}")
        } else {
            value
        };
        format!("if {present} {{ {value} }} else {{ {} }}", self.default())
    }
}

fn rust_type(ty: &Type) -> String {
    match ty {
        Type::Bool => "bool".into(),
        Type::I8 => "i8".into(),
        Type::I16 => "i16".into(),
        Type::U16 => "u16".into(),
        Type::I32 => "i32".into(),
        Type::U32 => "u32".into(),
        Type::I64 => "i64".into(),
        Type::F64 => "f64".into(),
        Type::Uuid => "Uuid".into(),
        Type::Str => "Str".into(),
        Type::Bytes => "Bytes".into(),
        Type::Struct(name) => name.clone(),
        Type::Array(element) => format!("Vec<{}>", rust_type(element)),
    }
}

/// The name of the `Decoder` and `Encoder` method for a fixed-size type.
fn method(ty: &Type) -> String {
    rust_type(ty).to_lowercase()
}
