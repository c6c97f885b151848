//! Generates the Rust module for one directory of schema tables.

use std::fmt::Write;

use crate::names::{self, snake};
use crate::parse::{Kind, Message, Type};
use crate::{emit_serde, emit_struct};

/// Returns the generated code for the schema directory `group`.
pub(crate) fn group(group: &str, messages: &[Message]) -> String {
    let mut out = String::new();
    for message in messages {
        self::message(&mut out, message);
    }
    for message in messages {
        let _ = writeln!(
            out,
            "pub use self::{}::{};",
            snake(&message.name),
            message.name
        );
    }
    match group {
        "rpc" => {
            crate::emit_api::apis(&mut out, messages);
            crate::emit_api::added_apis(&mut out, messages);
        }
        "metadata" => crate::emit_api::metadata_records(&mut out, messages),
        "group" | "transaction" | "share" => {
            crate::emit_api::coordinator_records(&mut out, messages)
        }
        _ => {}
    }
    each(&mut out, group, "each", messages, |_| true);
    if group == "rpc" {
        each(&mut out, group, "each_request", messages, |message| {
            message.kind == Kind::Request && !message.is_added()
        });
    }
    out
}

/// Emits the test macro `name`, which invokes another macro for each message that passes `filter`.
fn each(
    out: &mut String,
    group: &str,
    name: &str,
    messages: &[Message],
    filter: fn(&Message) -> bool,
) {
    let calls: String = messages
        .iter()
        .filter(|message| !message.versions.is_empty() && filter(message))
        .map(|message| format!("$f!({}::{});", group_path(group), message.name))
        .collect();
    let _ = writeln!(
        out,
        "#[cfg(test)]\nmacro_rules! {name} {{ ($f:ident) => {{ {calls} }} }}\n\
         #[cfg(test)]\npub(crate) use {name};"
    );
}

fn group_path(group: &str) -> String {
    let module = if group == "rpc" { "messages" } else { group };
    format!("crate::{module}")
}

fn message(out: &mut String, message: &Message) {
    let _ = writeln!(
        out,
        "/// `{}`{}.\npub mod {} {{\nuse crate::codec::prelude::*;",
        message.name,
        message
            .key
            .map_or(String::new(), |key| format!(", key {key}")),
        snake(&message.name)
    );
    for definition in &message.structs {
        emit_struct::structure(out, message, definition);
        emit_serde::structure(out, message, definition);
    }
    let (name, versions) = (&message.name, message.versions);
    let flexible = if message.flexible.is_empty() {
        "i16::MAX".into()
    } else {
        message.flexible.lo.to_string()
    };
    let _ = writeln!(
        out,
        "impl Message for {name} {{ const MIN_VERSION: i16 = {}; const MAX_VERSION: i16 = {}; \
         const LATEST_VERSION: i16 = {}; const FLEXIBLE_FROM: i16 = {flexible}; }}",
        versions.lo,
        message.released_max(),
        versions.hi
    );
    if let Some(key) = message.key {
        match message.kind {
            Kind::Request | Kind::Response if message.is_added() => {}
            Kind::Request => {
                let response = name.replace("Request", "Response");
                let api = name.strip_suffix("Request").unwrap_or(name);
                let _ = writeln!(
                    out,
                    "impl ApiRequest for {name} {{ const KEY: ApiKey = ApiKey::{api}; \
                     type Response = super::{}::{response}; }}",
                    snake(&response)
                );
            }
            Kind::Response => {
                let api = name.strip_suffix("Response").unwrap_or(name);
                let _ = writeln!(
                    out,
                    "impl ApiResponse for {name} {{ const KEY: ApiKey = ApiKey::{api};\n\
                     fn for_each_error(&self, mut visit: impl FnMut(i16)) {{ let it = self; {} }} }}",
                    visit_errors(message, name)
                );
            }
            _ => {
                let _ = writeln!(
                    out,
                    "impl {name} {{ /// The record type ID.\npub const KEY: i16 = {key}; }}"
                );
            }
        }
    }
    out.push_str("}\n");
}

/// Returns statements that pass each nonzero error code in `it`, a struct `name`, to `visit`.
fn visit_errors(message: &Message, name: &str) -> String {
    let mut out = String::new();
    let fields = message.find(name).into_iter().flat_map(|it| &it.fields);
    for field in fields.filter(|it| !it.versions.intersect(message.versions).is_empty()) {
        let at = format!("it.{}", names::field(&field.name));
        let (inner, is_list) = match &field.ty {
            Type::Array(element) => (&**element, true),
            other => (other, false),
        };
        let body = match inner {
            Type::I16 if field.name.ends_with("ErrorCode") => "if *it != 0 { visit(*it); }".into(),
            Type::Struct(inner) => visit_errors(message, inner),
            _ => String::new(),
        };
        let _ = match (is_list, !field.nullable.is_empty()) {
            _ if body.is_empty() => continue,
            (true, true) => write!(out, "for it in {at}.iter().flatten() {{ {body} }}"),
            (true, false) => write!(out, "for it in &{at} {{ {body} }}"),
            (false, true) => write!(out, "if let Some(it) = &{at} {{ {body} }}"),
            (false, false) => write!(out, "{{ let it = &{at}; {body} }}"),
        };
    }
    out
}
