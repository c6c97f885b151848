//! Parses the message tables under `schema/`. `schema/README.md` describes their syntax.
//!
//! The parser rejects any table that would produce incorrect or uncompilable code, and reports the
//! file and line. A mistake in a table therefore never appears as an error in generated code.

use std::fmt;
use std::path::{Path, PathBuf};

/// An inclusive range of versions; empty when `lo > hi`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) lo: i16,
    pub(crate) hi: i16,
}

impl Versions {
    pub(crate) const NONE: Versions = Versions { lo: 0, hi: -1 };

    pub(crate) fn is_empty(self) -> bool {
        self.lo > self.hi
    }

    pub(crate) fn contains(self, version: i16) -> bool {
        (self.lo..=self.hi).contains(&version)
    }

    pub(crate) fn intersect(self, other: Versions) -> Versions {
        Versions {
            lo: self.lo.max(other.lo),
            hi: self.hi.min(other.hi),
        }
    }

    fn parse(text: &str) -> Option<Versions> {
        if text == "none" {
            return Some(Versions::NONE);
        }
        if let Some(lo) = text.strip_suffix('+') {
            return Some(Versions {
                lo: lo.parse().ok()?,
                hi: i16::MAX,
            });
        }
        let (lo, hi) = text.split_once('-').unwrap_or((text, text));
        let (lo, hi) = (lo.parse().ok()?, hi.parse().ok()?);
        (0 <= lo && lo <= hi).then_some(Versions { lo, hi })
    }
}

/// The type of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Bool,
    I8,
    I16,
    U16,
    I32,
    U32,
    I64,
    F64,
    Uuid,
    Str,
    Bytes,
    Struct(String),
    Array(Box<Type>),
}

impl Type {
    fn parse(text: &str) -> Option<Type> {
        if let Some(element) = text.strip_prefix("[]") {
            return match Type::parse(element)? {
                Type::Array(_) | Type::Bytes | Type::Bool | Type::F64 | Type::U16 | Type::U32 => {
                    None
                }
                element => Some(Type::Array(Box::new(element))),
            };
        }
        Some(match text {
            "bool" => Type::Bool,
            "int8" => Type::I8,
            "int16" => Type::I16,
            "uint16" => Type::U16,
            "int32" => Type::I32,
            "uint32" => Type::U32,
            "int64" => Type::I64,
            "float64" => Type::F64,
            "uuid" => Type::Uuid,
            "string" => Type::Str,
            "bytes" | "records" => Type::Bytes,
            name if name.starts_with(|c: char| c.is_ascii_uppercase()) => {
                Type::Struct(name.to_owned())
            }
            _ => return None,
        })
    }

    /// The name of the struct, if this type is a struct or an array of structs.
    pub(crate) fn struct_name(&self) -> Option<&str> {
        match self {
            Type::Struct(name) => Some(name),
            Type::Array(element) => element.struct_name(),
            _ => None,
        }
    }
}

/// A field of a struct. Fields are listed in wire order.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) line: usize,
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) versions: Versions,
    pub(crate) nullable: Versions,
    pub(crate) tag: Option<u32>,
    pub(crate) default: Option<String>,
    pub(crate) ignorable: bool,
    /// Whether the released struct lacks the field, although it has the field's versions.
    is_added: bool,
    /// Overrides the message's flexible versions for this field.
    pub(crate) flexible: Option<Versions>,
}

/// A struct definition. A message's first struct is the message itself.
#[derive(Clone, Debug)]
pub(crate) struct Struct {
    pub(crate) line: usize,
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Request,
    Response,
    Header,
    Metadata,
    CoordinatorKey,
    CoordinatorValue,
    Data,
}

/// A parsed table.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) key: Option<i16>,
    pub(crate) versions: Versions,
    /// The first version that the released types lack. 0 if they lack the whole message.
    pub(crate) added: Option<i16>,
    pub(crate) flexible: Versions,
    pub(crate) latest_unstable: bool,
    pub(crate) listeners: Vec<String>,
    pub(crate) structs: Vec<Struct>,
}

impl Message {
    pub(crate) fn find(&self, name: &str) -> Option<&Struct> {
        self.structs.iter().find(|s| s.name == name)
    }

    /// Whether the released enums lack this message.
    pub(crate) fn is_added(&self) -> bool {
        self.added == Some(0)
    }

    /// The highest version whose fields are all fields of the Rust structs.
    pub(crate) fn released_max(&self) -> i16 {
        let added = self.added.filter(|version| *version > 0);
        added.map_or(self.versions.hi, |version| version - 1)
    }

    /// Whether `def` is a released struct that lacks `field`.
    pub(crate) fn is_added_field(&self, def: &Struct, field: &Field) -> bool {
        let is_new = |field: &Field| self.added.is_some_and(|first| field.versions.lo >= first);
        field.is_added || is_new(field) && !def.fields.iter().all(is_new)
    }
}

/// An error in a table, with its location.
#[derive(Debug)]
pub(crate) struct TableError {
    pub(crate) file: PathBuf,
    pub(crate) line: usize,
    pub(crate) reason: String,
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file.display(), self.line, self.reason)
    }
}

/// Parses and validates one table.
pub(crate) fn table(file: &Path, text: &str) -> Result<Message, TableError> {
    let at = |line: usize, reason: String| TableError {
        file: file.to_owned(),
        line,
        reason,
    };
    let mut lines = text
        .lines()
        .enumerate()
        .map(|(i, l)| (i + 1, l))
        .filter(|(_, l)| {
            let l = l.trim();
            !l.is_empty() && !l.starts_with('#')
        });
    let (line, first) = lines
        .next()
        .ok_or_else(|| at(1, "the table is empty".into()))?;
    let mut message = heading(file, first).map_err(|reason| at(line, reason))?;
    message.structs[0].line = line;

    // The index of the struct that is open at each indentation level.
    let mut open: Vec<usize> = vec![0];
    for (line, text) in lines {
        let indent = text.len() - text.trim_start().len();
        let words: Vec<&str> = text.split_whitespace().collect();
        if indent == 0 {
            let ["struct", name, versions] = words[..] else {
                return Err(at(line, "expected `struct NAME VERSIONS`".into()));
            };
            Versions::parse(versions)
                .ok_or_else(|| at(line, format!("bad versions `{versions}`")))?;
            open = vec![message.structs.len()];
            message.structs.push(Struct {
                line,
                name: name.to_owned(),
                fields: Vec::new(),
            });
            continue;
        }
        let depth = indent / 2;
        if indent % 2 != 0 || depth > open.len() {
            return Err(at(
                line,
                format!("an indentation of {indent} does not continue the lines above"),
            ));
        }
        open.truncate(depth);
        let field = field(line, &words).map_err(|reason| at(line, reason))?;
        let parent = open[depth - 1];
        if message.structs[parent]
            .fields
            .iter()
            .any(|f| f.name == field.name)
        {
            return Err(at(line, format!("duplicate field `{}`", field.name)));
        }
        // An inline struct gets its fields from the indented lines below. If the struct is defined
        // elsewhere, this entry stays empty and `merge_structs` drops it.
        if let Some(name) = field.ty.struct_name().map(str::to_owned) {
            open.push(message.structs.len());
            message.structs.push(Struct {
                line,
                name,
                fields: Vec::new(),
            });
        }
        message.structs[parent].fields.push(field);
    }
    merge_structs(&mut message).map_err(|(line, reason)| at(line, reason))?;
    check(&message).map_err(|(line, reason)| at(line, reason))?;
    Ok(message)
}

/// Reads `message NAME KIND [key=N] versions=V [flexible=V] [listeners=A,B] [latest-unstable]`.
fn heading(file: &Path, text: &str) -> Result<Message, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let ["message", name, kind, attributes @ ..] = &words[..] else {
        return Err("expected `message NAME KIND ...`".into());
    };
    if file.file_stem().and_then(|s| s.to_str()) != Some(name) {
        return Err(format!("the table of `{name}` must be in {name}.tbl"));
    }
    let kind = match *kind {
        "request" => Kind::Request,
        "response" => Kind::Response,
        "header" => Kind::Header,
        "metadata" => Kind::Metadata,
        "coordinator-key" => Kind::CoordinatorKey,
        "coordinator-value" => Kind::CoordinatorValue,
        "data" => Kind::Data,
        other => return Err(format!("unknown kind `{other}`")),
    };
    let mut message = Message {
        name: (*name).to_owned(),
        kind,
        key: None,
        versions: Versions::NONE,
        added: None,
        flexible: Versions::NONE,
        latest_unstable: false,
        listeners: Vec::new(),
        structs: vec![Struct {
            line: 1,
            name: (*name).to_owned(),
            fields: Vec::new(),
        }],
    };
    for word in attributes {
        match word.split_once('=').unwrap_or((word, "")) {
            ("key", v) => message.key = Some(v.parse().map_err(|_| format!("bad key `{v}`"))?),
            ("versions", v) => message.versions = versions(v)?,
            ("added", v) => message.added = Some(versions(v)?.lo),
            ("flexible", v) => message.flexible = versions(v)?,
            ("listeners", v) => message.listeners = v.split(',').map(str::to_owned).collect(),
            ("latest-unstable", "") => message.latest_unstable = true,
            _ => return Err(format!("unknown attribute `{word}`")),
        }
    }
    if message.versions.hi == i16::MAX {
        return Err("a message's version range must have an upper bound".into());
    }
    if message.key.is_none() && !matches!(kind, Kind::Header | Kind::Data) {
        return Err("a message of this kind needs a key".into());
    }
    Ok(message)
}

fn versions(text: &str) -> Result<Versions, String> {
    Versions::parse(text).ok_or_else(|| format!("bad versions `{text}`"))
}

/// Reads `NAME TYPE VERSIONS [null=V] [tag=N] [default=X] [ignorable] [flexible=V] [key]`.
fn field(line: usize, words: &[&str]) -> Result<Field, String> {
    let [name, ty, versions_text, attributes @ ..] = words else {
        return Err("expected `NAME TYPE VERSIONS ...`".into());
    };
    if !name.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Err(format!("bad field name `{name}`"));
    }
    let mut field = Field {
        line,
        name: (*name).to_owned(),
        ty: Type::parse(ty).ok_or_else(|| format!("unknown type `{ty}`"))?,
        versions: versions(versions_text)?,
        nullable: Versions::NONE,
        tag: None,
        default: None,
        ignorable: false,
        is_added: false,
        flexible: None,
    };
    for word in attributes {
        match word.split_once('=').unwrap_or((word, "")) {
            ("null", v) => field.nullable = versions(v)?,
            ("tag", v) => field.tag = Some(v.parse().map_err(|_| format!("bad tag `{v}`"))?),
            ("default", v) => field.default = Some(v.to_owned()),
            ("flexible", v) => field.flexible = Some(versions(v)?),
            ("ignorable", "") => field.ignorable = true,
            ("added", "") => field.is_added = true,
            // A lookup key, and a later name in Kafka, do not affect the encoding.
            ("key", "") | ("kafka", _) => {}
            _ => return Err(format!("unknown attribute `{word}`")),
        }
    }
    Ok(field)
}

/// Resolves struct references to their definitions by name.
fn merge_structs(message: &mut Message) -> Result<(), (usize, String)> {
    let mut merged: Vec<Struct> = Vec::new();
    for def in message.structs.drain(..) {
        match merged.iter_mut().find(|s| s.name == def.name) {
            None => merged.push(def),
            Some(_) if def.fields.is_empty() => {}
            Some(seen) if seen.fields.is_empty() => *seen = def,
            Some(_) => return Err((def.line, format!("duplicate struct `{}`", def.name))),
        }
    }
    message.structs = merged;
    Ok(())
}

fn check(message: &Message) -> Result<(), (usize, String)> {
    for (i, def) in message.structs.iter().enumerate() {
        if i > 0 && def.fields.is_empty() {
            return Err((def.line, format!("struct `{}` has no fields", def.name)));
        }
        for field in &def.fields {
            let bad = |reason: String| Err((field.line, reason));
            let can_be_null = matches!(
                field.ty,
                Type::Str | Type::Bytes | Type::Struct(_) | Type::Array(_)
            );
            if !field.nullable.is_empty() && !can_be_null {
                return bad(format!("`{}` cannot be null", field.name));
            }
            if let Some(tag) = field.tag {
                if def.fields.iter().filter(|f| f.tag == Some(tag)).count() > 1 {
                    return bad(format!("tag {tag} is used twice in `{}`", def.name));
                }
                if field
                    .versions
                    .intersect(message.versions)
                    .intersect(message.flexible)
                    != field.versions.intersect(message.versions)
                {
                    return bad(format!(
                        "`{}` is tagged in versions that are not flexible",
                        field.name
                    ));
                }
            }
            match (&field.default, &field.ty) {
                (None, _) => {}
                (Some(d), _) if d == "null" => {
                    if field.versions.intersect(field.nullable) != field.versions {
                        return bad(format!(
                            "`{}` is null by default but not always nullable",
                            field.name
                        ));
                    }
                }
                (Some(d), Type::Bool) if d == "true" || d == "false" => {}
                (Some(d), Type::I8 | Type::I16 | Type::U16 | Type::I32 | Type::U32 | Type::I64) => {
                    if number(d).is_none_or(|n| !fits(&field.ty, n)) {
                        return bad(format!("bad default `{d}`"));
                    }
                }
                (Some(d), _) => return bad(format!("default `{d}` is invalid for this type")),
            }
        }
    }
    Ok(())
}

/// Whether `n` is in the range of the integer type `ty`.
fn fits(ty: &Type, n: i64) -> bool {
    match ty {
        Type::I8 => i8::try_from(n).is_ok(),
        Type::I16 => i16::try_from(n).is_ok(),
        Type::U16 => u16::try_from(n).is_ok(),
        Type::I32 => i32::try_from(n).is_ok(),
        Type::U32 => u32::try_from(n).is_ok(),
        _ => true,
    }
}

/// Parses a decimal or `0x`-prefixed hexadecimal default.
pub(crate) fn number(text: &str) -> Option<i64> {
    match text.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    }
}
