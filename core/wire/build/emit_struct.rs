//! Generates one struct: its fields, its defaults, and its decoder and encoder for all versions.

use std::fmt::Write;

use crate::field::{FieldPlan, condition};
use crate::parse::{Message, Struct, Type};

/// Emits a struct and its codec.
pub(crate) fn structure(out: &mut String, message: &Message, def: &Struct) {
    let fields: Vec<FieldPlan<'_>> = def
        .fields
        .iter()
        .filter(|f| !f.versions.intersect(message.versions).is_empty())
        .map(|f| FieldPlan::new(f, def, message))
        .collect();
    let flexible = !message.flexible.is_empty();
    definition(out, def, &fields, flexible);
    accessors(out, message, def, &fields);
    let name = &def.name;
    let sizes: Vec<String> = (message.versions.lo..=message.versions.hi)
        .map(|v| min_size(message, def, v).to_string())
        .collect();
    let _ = writeln!(
        out,
        "impl Struct for {name} {{ const STRUCT_NAME: &'static str = \"{name}\"; \
         const MIN_SIZES: (i16, &'static [u16]) = ({}, &[{}]);",
        message.versions.lo,
        sizes.join(",")
    );
    read(out, message, &fields, flexible);
    write(out, message, def, &fields, flexible);
    out.push_str("}\n");
    arbitrary(out, name, message, &fields, flexible);
}

fn definition(out: &mut String, def: &Struct, fields: &[FieldPlan<'_>], flexible: bool) {
    let name = &def.name;
    let fields = || fields.iter().filter(|it| it.added.is_none());
    let _ = writeln!(
        out,
        "#[derive(Clone, Debug, PartialEq)]\npub struct {name} {{"
    );
    for field in fields() {
        let _ = writeln!(out, "pub {}: {},", field.name, field.rust_type());
    }
    if flexible {
        out.push_str("pub unknown_tagged_fields: Vec<RawTaggedField>,\n");
    }
    let _ = writeln!(
        out,
        "}}\nimpl Default for {name} {{ fn default() -> Self {{ Self {{"
    );
    for field in fields() {
        let _ = writeln!(out, "{}: {},", field.name, field.default());
    }
    if flexible {
        out.push_str("unknown_tagged_fields: Vec::new(),\n");
    }
    out.push_str("} } }\n");
}

/// Emits the methods of the fields that the released struct lacks.
fn accessors(out: &mut String, message: &Message, def: &Struct, fields: &[FieldPlan<'_>]) {
    let version = format!("let (v, flex) = ({}_i16, true);", message.versions.hi);
    for (field, index) in fields.iter().filter_map(|it| Some((it, it.added?))) {
        let (name, ty) = (&field.name, field.rust_type());
        let (result, end) = match field.is_fallible() {
            true => ("Result<Self, EncodeError>", "stored.map(|()| self)"),
            false => ("Self", "debug_assert!(stored.is_ok()); self"),
        };
        let _ = writeln!(
            out,
            "impl {} {{ pub fn {name}(&self) -> {ty} {{ {version} \
             added::get(&self.unknown_tagged_fields, {index}, |d| Ok({})).unwrap_or({}) }}\n\
             pub fn with_{name}(mut self, {name}: {ty}) -> {result} {{ \
             let stored = {}; {end} }} }}",
            def.name,
            field.read(),
            field.default(),
            store(message, field, "self.unknown_tagged_fields"),
        );
    }
}

/// Returns an expression that stores an added field's local variable in `list`.
fn store(message: &Message, field: &FieldPlan<'_>, list: &str) -> String {
    format!(
        "added::set(&mut {list}, {}, {}, |e| {{ let (v, flex) = ({}_i16, true); {}; Ok(()) }})",
        field.added.unwrap_or_default(),
        field.differs(),
        message.versions.hi,
        field.write(&format!("\"{}\"", field.name)),
    )
}

/// Returns the expression for whether the version is flexible. Emits a `flex` variable if the
/// answer depends on the version.
fn bind_flex(out: &mut String, message: &Message) -> String {
    match condition(message.flexible, message.versions) {
        c if c == "true" || c == "false" => c,
        c => {
            let _ = writeln!(out, "let flex = {c};");
            "flex".into()
        }
    }
}

fn read(out: &mut String, message: &Message, fields: &[FieldPlan<'_>], flexible: bool) {
    out.push_str("fn read(d: &mut Decoder, v: i16) -> Result<Self, DecodeError> {\n");
    let flex = bind_flex(out, message);
    for field in fields {
        let name = &field.name;
        let _ = match (field.field.tag, field.present.as_str()) {
            (Some(_), _) => writeln!(out, "let mut {name} = {};", field.default()),
            (None, "true") => writeln!(out, "let {name} = {};", field.read()),
            (None, present) => {
                writeln!(
                    out,
                    "let {name}: {} = if {present} {{ {} }} else {{ {} }};",
                    field.rust_type(),
                    field.read(),
                    field.default()
                )
            }
        };
    }
    if flexible {
        out.push_str("let mut unknown_tagged_fields = Vec::new();\n");
        let tagged: Vec<_> = fields.iter().filter(|f| f.field.tag.is_some()).collect();
        if tagged.is_empty() {
            let _ = writeln!(
                out,
                "if {flex} {{ d.unknown_tags(&mut unknown_tagged_fields)?; }}"
            );
        } else {
            let _ = writeln!(
                out,
                "if {flex} {{ for _ in 0..d.tag_count()? {{ match d.begin_tag()? {{"
            );
            for field in tagged {
                let guard = match field.present.as_str() {
                    "true" => String::new(),
                    present => format!("if {present} "),
                };
                let _ = writeln!(
                    out,
                    "({}, end) {guard}=> {{ {} = {}; d.end_tag(end)?; }}",
                    field.field.tag.unwrap_or_default(),
                    field.name,
                    field.read()
                );
            }
            out.push_str(
                "(tag, end) => d.unknown_tag(tag, end, &mut unknown_tagged_fields)?,\n} } }\n",
            );
        }
    }
    construct(out, message, fields, flexible);
}

/// Emits the end of `read`, which builds the struct from the local variables.
fn construct(out: &mut String, message: &Message, fields: &[FieldPlan<'_>], flexible: bool) {
    let (added, own): (Vec<_>, Vec<_>) = fields.iter().partition(|f| f.added.is_some());
    if !added.is_empty() {
        out.push_str("added::clear(&mut unknown_tagged_fields);\n");
    }
    for field in added {
        // What was decoded can be encoded.
        let stored = store(message, field, "unknown_tagged_fields");
        let _ = writeln!(out, "let _ = {stored};");
    }
    let names: Vec<&str> = own.iter().map(|f| f.name.as_str()).collect();
    let _ = writeln!(
        out,
        "Ok(Self {{ {}{} }})\n}}",
        names.iter().map(|n| format!("{n}, ")).collect::<String>(),
        if flexible {
            "unknown_tagged_fields"
        } else {
            ""
        }
    );
}

/// Emits a variable for each added field. Returns the expression for the unknown tagged fields.
fn bind_added(out: &mut String, fields: &[FieldPlan<'_>]) -> &'static str {
    for field in fields.iter().filter(|it| it.added.is_some()) {
        let _ = writeln!(out, "let {0} = self.{0}();", field.name);
    }
    if fields.iter().all(|it| it.added.is_none()) {
        return "self.unknown_tagged_fields";
    }
    out.push_str("let unknown_tagged_fields = added::others(&self.unknown_tagged_fields);\n");
    "unknown_tagged_fields"
}

fn write(
    out: &mut String,
    message: &Message,
    def: &Struct,
    fields: &[FieldPlan<'_>],
    flexible: bool,
) {
    out.push_str("fn write(&self, e: &mut Encoder, v: i16) -> Result<(), EncodeError> {\n");
    let flex = bind_flex(out, message);
    let at = |field: &FieldPlan<'_>| format!("\"{}.{}\"", def.name, field.name);
    let unknown = bind_added(out, fields);
    for field in fields {
        let at = at(field);
        let mut lacks = String::new();
        if field.present != "true" && !field.field.ignorable {
            lacks = format!("if {} {{ return Err(lacks({at}, v)); }}", field.differs());
        }
        let _ = match (field.field.tag, field.present.as_str()) {
            (Some(_), _) if lacks.is_empty() => Ok(()),
            (Some(_), present) => writeln!(out, "if !({present}) {{ {lacks} }}"),
            (None, "true") => writeln!(out, "{};", field.write(&at)),
            (None, present) if lacks.is_empty() => {
                writeln!(out, "if {present} {{ {}; }}", field.write(&at))
            }
            (None, present) => {
                writeln!(out, "if {present} {{ {}; }} else {lacks}", field.write(&at))
            }
        };
    }
    if flexible {
        let mut tagged: Vec<_> = fields.iter().filter(|f| f.field.tag.is_some()).collect();
        tagged.sort_by_key(|f| f.field.tag);
        let _ = writeln!(out, "if {flex} {{");
        if tagged.is_empty() {
            let _ = writeln!(out, "e.unknown_tags(&{unknown})?;");
        } else {
            for (i, field) in tagged.iter().enumerate() {
                let present = match field.present.as_str() {
                    "true" => String::new(),
                    present => format!("{present} && "),
                };
                let _ = writeln!(out, "let t{i} = {present}({});", field.differs());
            }
            let count = (0..tagged.len())
                .map(|i| format!("usize::from(t{i})"))
                .collect::<Vec<_>>()
                .join(" + ");
            let _ = writeln!(out, "let mut raw = e.begin_tags({count}, &{unknown})?;");
            for (i, field) in tagged.iter().enumerate() {
                let tag = field.field.tag.unwrap_or_default();
                let _ = writeln!(
                    out,
                    "if t{i} {{ let start = e.begin_tag({tag}, &mut raw)?; {}; e.end_tag(start)?; }}",
                    field.write(&at(field))
                );
            }
            let _ = writeln!(out, "e.rest_of_tags(raw)?;");
        }
        let _ = match flex.as_str() {
            "true" => writeln!(out, "}}"),
            _ => writeln!(
                out,
                "}} else if !{unknown}.is_empty() {{ \
                 return Err(lacks(\"{}.unknown_tagged_fields\", v)); }}",
                def.name
            ),
        };
    }
    out.push_str("Ok(())\n}\n");
}

/// The minimum encoded size of a struct in `version`, in bytes.
fn min_size(message: &Message, def: &Struct, version: i16) -> usize {
    let flex = message.flexible.contains(version);
    let fields: usize = def
        .fields
        .iter()
        .filter(|f| f.tag.is_none() && f.versions.contains(version))
        .map(|f| {
            let compact = f.flexible.unwrap_or(message.flexible).contains(version);
            match &f.ty {
                Type::Bool | Type::I8 => 1,
                Type::I16 | Type::U16 => 2,
                Type::I32 | Type::U32 => 4,
                Type::I64 | Type::F64 => 8,
                Type::Uuid => 16,
                Type::Str => {
                    if compact {
                        1
                    } else {
                        2
                    }
                }
                Type::Bytes | Type::Array(_) => {
                    if compact {
                        1
                    } else {
                        4
                    }
                }
                Type::Struct(_) if f.nullable.contains(version) => 1,
                Type::Struct(name) => message
                    .find(name)
                    .map_or(0, |s| min_size(message, s, version)),
            }
        })
        .sum();
    fields + usize::from(flex)
}

/// Emits a generator of values, for the tests of this crate.
fn arbitrary(
    out: &mut String,
    name: &str,
    message: &Message,
    fields: &[FieldPlan<'_>],
    flexible: bool,
) {
    let _ = writeln!(
        out,
        "#[cfg(test)]\nimpl crate::arbitrary::Arbitrary for {name} {{ \
         fn arbitrary(g: &mut crate::arbitrary::Gen<'_>, v: i16) -> Self {{ Self {{"
    );
    for field in fields.iter().filter(|it| it.added.is_none()) {
        let _ = writeln!(out, "{}: {},", field.name, field.arbitrary());
    }
    if flexible {
        let first = fields
            .iter()
            .filter_map(|f| f.field.tag)
            .max()
            .map_or(0, |t| t + 1);
        let _ = writeln!(
            out,
            "unknown_tagged_fields: if {} {{ g.tags({first}) }} else {{ Vec::new() }},",
            condition(message.flexible, message.versions)
        );
    }
    out.push('}');
    for field in fields.iter().filter(|it| it.added.is_some()) {
        let unwrap = if field.is_fallible() { ".unwrap()" } else { "" };
        let _ = write!(out, ".with_{}({}){unwrap}", field.name, field.arbitrary());
    }
    out.push_str(" } }\n");
}
