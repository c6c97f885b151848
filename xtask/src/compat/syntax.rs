//! Prints rustdoc's types, bounds and generics as Rust. `None` means that a user cannot name one.

use serde_json::Value;

use super::rustdoc::{Api, Library, list, text, variant};

/// The items of std that its prelude or `xtask/api/prelude.rs` imports.
const IMPORTED: &str = "Arc AsRef BTreeMap BTreeSet Box Clone Copy Debug Default Duration Eq Fn \
    FnMut FnOnce From Future Hash Into IntoIterator Iterator Option Ord PartialEq PartialOrd \
    RefUnwindSafe Send Sized String Sync TryFrom Unpin UnwindSafe Vec";

/// The start of a definition's path in another project, and the module that exports the item.
const EXPORTS: [(&str, &str); 14] = [
    (
        "alloc::collections::btree::map::",
        "std::collections::btree_map",
    ),
    ("core::sync::atomic::", "std::sync::atomic"),
    ("std::os::fd::", "std::os::fd"),
    ("bytes::", "bytes"),
    ("clap_builder::", "clap"),
    ("futures_core::future::", "futures_util::future"),
    ("madsim::sim::runtime::", "madsim::runtime"),
    ("serde_core::de::", "serde::de"),
    ("serde_core::ser::", "serde"),
    ("tokio::io::", "tokio::io"),
    ("tokio::runtime::", "tokio::runtime"),
    ("tokio::sync::mutex::", "tokio::sync"),
    ("toml::de::", "toml::de"),
    ("toml::", "toml"),
];

/// The context in which a type is printed.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) api: &'a Api,
    pub(super) library: &'a Library,
    /// The module whose names are imported.
    pub(super) module: &'a str,
    /// The replacement of `Self`.
    pub(super) this: &'a str,
    /// The replacement of an elided lifetime.
    pub(super) elided: Option<&'a str>,
    /// Whether the item may gain variants and public fields.
    pub(super) may_grow: bool,
}

/// The parameters and predicates of an item, together with those of the block around it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generics {
    pub(super) lifetimes: Vec<String>,
    /// The name and the declaration of each type or constant.
    pub(super) types: Vec<(String, String)>,
    pub(super) predicates: Vec<String>,
}

impl Generics {
    pub(super) fn and(mut self, other: &Self) -> Self {
        self.lifetimes.extend_from_slice(&other.lifetimes);
        self.types.extend_from_slice(&other.types);
        self.predicates.extend_from_slice(&other.predicates);
        self
    }

    pub(super) fn declaration(&self) -> String {
        let types = self.types.iter().map(|(_, declaration)| declaration);
        enclose("<", self.lifetimes.iter().chain(types), ">")
    }

    pub(super) fn arguments(&self) -> String {
        let types = self.types.iter().map(|(name, _)| name);
        enclose("<", self.lifetimes.iter().chain(types), ">")
    }

    pub(super) fn turbofish(&self) -> String {
        enclose("::<", self.types.iter().map(|(name, _)| name), ">")
    }

    pub(super) fn clause(&self) -> String {
        enclose(" where ", &self.predicates, "")
    }

    /// A function with these generics. `signature` has its parameters and its result.
    pub(super) fn function(&self, name: &str, signature: &str, body: &str) -> String {
        let (declaration, clause) = (self.declaration(), self.clause());
        format!("fn {name}{declaration}{signature}{clause} {{ {body} }}")
    }
}

/// A comma-separated list between `open` and `close`, or nothing if it is empty.
fn enclose<'a>(open: &str, parts: impl IntoIterator<Item = &'a String>, close: &str) -> String {
    let parts: Vec<&str> = parts.into_iter().map(String::as_str).collect();
    match parts.is_empty() {
        true => String::new(),
        false => format!("{open}{}{close}", parts.join(", ")),
    }
}

fn each(values: &Value, print: impl Fn(&Value) -> Option<String>) -> Option<Vec<String>> {
    list(values).map(print).collect()
}

/// The `for<'a>` of a bound or a function pointer.
fn binder(owner: &Value) -> String {
    let names = list(&owner["generic_params"]).map(|it| text(&it["name"]).to_owned());
    enclose("for<", &names.collect::<Vec<_>>(), "> ")
}

impl Scope<'_> {
    /// A path by which a user names the item `id`.
    pub(super) fn name(self, id: &Value) -> Option<String> {
        let definition = self.library.definition(id);
        if let Some((module, name)) = self.api.public.get(&definition) {
            let is_imported = module == self.module && !IMPORTED.split(' ').any(|it| it == name);
            return Some(if is_imported {
                name.clone()
            } else {
                format!("{module}::{name}")
            });
        }
        let segments: Vec<&str> = definition.split("::").collect();
        let (library, module, name) = (segments[0], segments.get(1)?, *segments.last()?);
        let is_std = ["core", "alloc", "std"].contains(&library);
        let is_imported = *module == "result" || IMPORTED.split(' ').any(|it| it == name);
        if is_std && is_imported && !self.api.names[self.module].contains(name) {
            return Some(name.to_owned());
        }
        match EXPORTS.iter().find(|it| definition.starts_with(it.0)) {
            Some((_, module)) => Some(format!("{module}::{name}")),
            None if is_std => Some(format!("std::{module}::{name}")),
            None => (!self.api.names.contains_key(library)).then(|| definition.clone()),
        }
    }

    /// A path with its arguments, followed by the constraints `more`.
    pub(super) fn path(self, path: &Value, more: &[String]) -> Option<String> {
        Some(self.name(&path["id"])? + &self.arguments(&path["args"], more)?)
    }

    fn arguments(self, arguments: &Value, more: &[String]) -> Option<String> {
        let (kind, it) = variant(arguments);
        if kind == "parenthesized" {
            return self.callable(it);
        }
        let given = each(&it["args"], |argument| match variant(argument) {
            ("lifetime", name) => Some(self.lifetime(name)),
            ("const", value) => Some(text(&value["expr"]).to_owned()),
            (_, ty) => self.ty(ty),
        })?;
        let constraints = each(&it["constraints"], |constraint| {
            let name = text(&constraint["name"]);
            Some(match variant(&constraint["binding"]) {
                ("equality", term) => format!("{name} = {}", self.ty(&term["type"])?),
                (_, bounds) => format!("{name}: {}", self.bounds(bounds)?),
            })
        })?;
        Some(enclose(
            "<",
            given.iter().chain(&constraints).chain(more),
            ">",
        ))
    }

    /// The inputs and output of a closure or function pointer, which elide their own lifetimes.
    fn callable(mut self, signature: &Value) -> Option<String> {
        self.elided = None;
        let inputs = each(&signature["inputs"], |it| self.ty(it.get(1).unwrap_or(it)))?;
        Some(format!(
            "({}){}",
            inputs.join(", "),
            self.output(signature)?
        ))
    }

    pub(super) fn output(self, signature: &Value) -> Option<String> {
        match &signature["output"] {
            Value::Null => Some(String::new()),
            output => Some(format!(" -> {}", self.ty(output)?)),
        }
    }

    fn lifetime(self, name: &Value) -> String {
        let named = name.as_str().filter(|name| *name != "'_");
        named.or(self.elided).unwrap_or("'_").to_owned()
    }

    pub(super) fn ty(self, ty: &Value) -> Option<String> {
        let (kind, it) = variant(ty);
        Some(match kind {
            "resolved_path" => self.path(it, &[])?,
            "generic" if it == "Self" => self.this.to_owned(),
            "primitive" if it == "never" => "!".to_owned(),
            "generic" | "primitive" => text(it).to_owned(),
            "tuple" if list(it).count() == 1 => format!("({},)", self.ty(&it[0])?),
            "tuple" => format!("({})", each(it, |it| self.ty(it))?.join(", ")),
            "slice" => format!("[{}]", self.ty(it)?),
            "array" => format!("[{}; {}]", self.ty(&it["type"])?, text(&it["len"])),
            "impl_trait" => format!("(impl {})", self.bounds(it)?),
            "function_pointer" => format!("{}fn{}", binder(it), self.callable(&it["sig"])?),
            "dyn_trait" => {
                let mut bounds = each(&it["traits"], |it| self.trait_bound(it))?;
                bounds.extend(
                    it["lifetime"]
                        .is_string()
                        .then(|| self.lifetime(&it["lifetime"])),
                );
                format!("(dyn {})", bounds.join(" + "))
            }
            "borrowed_ref" => {
                let start = format!("&{} ", self.lifetime(&it["lifetime"])).replace("'_ ", "");
                let mutable = if it["is_mutable"] == true { "mut " } else { "" };
                format!("{start}{mutable}{}", self.ty(&it["type"])?)
            }
            "qualified_path" => {
                let (owner, name) = (self.ty(&it["self_type"])?, text(&it["name"]));
                let arguments = self.arguments(&it["args"], &[])?;
                match text(&it["trait"]["path"]) {
                    "" => format!("{owner}::{name}{arguments}"),
                    _ => format!(
                        "<{owner} as {}>::{name}{arguments}",
                        self.path(&it["trait"], &[])?
                    ),
                }
            }
            _ => return None,
        })
    }

    fn trait_bound(self, bound: &Value) -> Option<String> {
        let maybe = if bound["modifier"] == "maybe" {
            "?"
        } else {
            ""
        };
        Some(binder(bound) + maybe + &self.path(&bound["trait"], &[])?)
    }

    pub(super) fn bounds(self, bounds: &Value) -> Option<String> {
        let captured = |it: &Value| match variant(it) {
            ("lifetime", name) => Some(self.lifetime(name)),
            (_, name) => Some(text(name).replace("Self", self.this)),
        };
        let bounds = each(bounds, |bound| match variant(bound) {
            ("outlives", name) => Some(self.lifetime(name)),
            ("use", names) => Some(format!("use<{}>", each(names, captured)?.join(", "))),
            (_, bound) => self.trait_bound(bound),
        })?;
        Some(bounds.join(" + "))
    }

    /// The generics of `item`, without the parameters that stand for an `impl Trait`.
    pub(super) fn generics(self, item: &Value) -> Option<Generics> {
        let mut all = Generics::default();
        let outlives = |name: &Value, it: &Value| -> Vec<String> {
            let others = list(&it["outlives"]);
            others
                .map(|other| format!("{}: {}", text(name), text(other)))
                .collect()
        };
        for parameter in list(&item["generics"]["params"]) {
            let name = text(&parameter["name"]).to_owned();
            let declaration = match variant(&parameter["kind"]) {
                ("lifetime", it) => {
                    all.predicates.extend(outlives(&parameter["name"], it));
                    all.lifetimes.push(name);
                    continue;
                }
                ("const", it) => format!("const {name}: {}", self.ty(&it["type"])?),
                (_, it) if it["is_synthetic"] == true => continue,
                (_, it) if it["bounds"][0].is_null() => name.clone(),
                (_, it) => format!("{name}: {}", self.bounds(&it["bounds"])?),
            };
            all.types.push((name, declaration));
        }
        for predicate in list(&item["generics"]["where_predicates"]) {
            match variant(predicate) {
                ("lifetime_predicate", it) => all.predicates.extend(outlives(&it["lifetime"], it)),
                (_, it) => {
                    let (ty, bounds) = (self.ty(&it["type"])?, self.bounds(&it["bounds"])?);
                    all.predicates.push(format!("{}{ty}: {bounds}", binder(it)));
                }
            }
        }
        Some(all)
    }
}
