//! Writes, for each public item, lines of Rust that compile only while the item stays compatible.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    rustdoc::{Api, list, text, variant},
    syntax::{Generics, Scope},
};

/// Traits that stable Rust cannot name, or that say nothing as a bound.
const IGNORED: [&str; 5] = [
    "Drop",
    "Freeze",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
];

/// The traits that `Auto` of `xtask/api/prelude.rs` stands for.
const AUTO: [&str; 5] = ["RefUnwindSafe", "Send", "Sync", "Unpin", "UnwindSafe"];

/// Whether the type at this path may gain variants and public fields. The inputs, outputs and
/// settings of the broker and the simulator may; the types that are meant for users do not.
fn may_grow(definition: &str) -> bool {
    let is_in = |module: &str| definition.starts_with(module);
    ["ottla_core::", "ottla::", "ottla_sim::"]
        .into_iter()
        .any(is_in)
        && !is_in("ottla_sim::app::")
}

/// The lines of each public module.
pub(super) fn by_module(api: &Api) -> BTreeMap<&str, Vec<String>> {
    let mut sections = BTreeMap::<&str, Vec<String>>::new();
    for (module, names) in &api.names {
        let names = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
        sections.insert(module, vec![format!("use {module}::{{{names}}};")]);
    }
    for library in &api.libraries {
        let mut items = Vec::from_iter(library.items());
        items.sort_by_key(|item| text(&item["name"]));
        for item in items {
            let definition = library.definition(&item["id"]);
            let Some((module, _)) = api.public.get(&definition) else {
                continue;
            };
            let scope = Scope {
                api,
                library,
                module,
                this: "Self",
                elided: None,
                may_grow: may_grow(&definition),
            };
            let lines = of_item(scope, item).unwrap_or_else(|| vec![unchecked(item)]);
            sections.entry(module).or_default().extend(lines);
        }
    }
    sections
}

fn unchecked(item: &Value) -> String {
    format!(
        "// The signature of `{}` has a private bound.",
        text(&item["name"])
    )
}

fn of_item(scope: Scope<'_>, item: &Value) -> Option<Vec<String>> {
    let (name, (kind, inner)) = (scope.name(&item["id"])?, variant(&item["inner"]));
    let generics = scope.generics(inner)?;
    let this = &format!("{name}{}", generics.arguments());
    let scope = Scope { this, ..scope };
    let mut lines = match kind {
        "struct" | "enum" => {
            let body = shape(scope, item, &name);
            let line = generics.function("f", &format!("(x: &{this})"), &body);
            Vec::from_iter((!body.is_empty()).then_some(line))
        }
        "type_alias" => {
            let signature = format!("(x: {this}) -> {}", scope.ty(&inner["type"])?);
            // An alias omits the bounds of its target.
            let target = scope.library.item(&inner["type"]["resolved_path"]["id"]);
            let bounded = scope.generics(variant(&target["inner"]).1);
            let bounded = bounded.filter(|it| it.arguments() == generics.arguments());
            vec![
                bounded
                    .as_ref()
                    .unwrap_or(&generics)
                    .function("f", &signature, "x"),
            ]
        }
        "trait" => of_trait(scope, inner, &generics),
        "function" | "constant" | "static" => {
            vec![value(scope, item, &name, &Generics::default())?]
        }
        _ => Vec::new(),
    };
    // The implementations of a trait for public types are listed with those types.
    let is_foreign = |id: &&Value| {
        let ty = &scope.library.item(id)["inner"]["impl"]["for"]["resolved_path"];
        !scope
            .api
            .public
            .contains_key(&scope.library.definition(&ty["id"]))
    };
    let blocks = list(&inner["impls"]).chain(list(&inner["implementations"]).filter(is_foreign));
    let mut traits = Traits::new();
    for block in blocks.map(|id| &scope.library.item(id)["inner"]["impl"]) {
        if block["blanket_impl"].is_null() && block["is_negative"] == false {
            lines.extend(of_impl(scope, block, &generics, &mut traits).unwrap_or_default());
        }
    }
    lines.extend(
        traits
            .into_iter()
            .map(|((ty, generics), all)| requirement(&ty, &generics, all)),
    );
    Some(lines)
}

fn is_non_exhaustive(item: &Value) -> bool {
    list(&item["attrs"]).any(|attribute| attribute == "non_exhaustive")
}

/// Statements that take apart `x`, which is a reference to the struct or enum `name`.
fn shape(scope: Scope<'_>, item: &Value, name: &str) -> String {
    let Some(inner) = item["inner"].get("enum") else {
        return fields(scope, item, name);
    };
    let (mut body, mut patterns) = (format!("use {name} as V; "), Vec::new());
    for case in list(&inner["variants"]).map(|id| scope.library.item(id)) {
        let path = format!("V::{}", text(&case["name"]));
        let rest = match variant(&case["inner"]["variant"]["kind"]).0 {
            "plain" => "",
            "tuple" => "(..)",
            _ => " { .. }",
        };
        if !rest.is_empty() {
            body += &fields(scope, case, &path);
        }
        patterns.push(path + rest);
    }
    if scope.may_grow || is_non_exhaustive(item) || patterns.is_empty() {
        patterns.push("_".to_owned());
    }
    format!("{body}let ({}) = x;", patterns.join(" | "))
}

/// Statements that require the public fields of a struct or variant.
fn fields(scope: Scope<'_>, item: &Value, path: &str) -> String {
    let (owner, inner) = variant(&item["inner"]);
    let (kind, ids) = variant(&inner["kind"]);
    let mut is_open = ids["has_stripped_fields"] == true || is_non_exhaustive(item);
    let mut fields = Vec::new();
    for field in list(ids.get("fields").unwrap_or(ids)).map(|id| scope.library.item(id)) {
        let ty = scope
            .ty(&field["inner"]["struct_field"])
            .unwrap_or("_".into());
        fields.extend(field["name"].as_str().map(|name| format!("{name}: {ty}")));
        is_open |= field.is_null();
    }
    let grows = scope.may_grow && kind != "tuple";
    let rest = match (is_open, grows, owner) {
        (true, ..) if fields.is_empty() => return String::new(),
        (false, false, _) => ");".to_owned(),
        // This fails if the struct gains a private field.
        (false, true, "struct") => format!(" ..); loop {{}} [x, &{path} {{ ..any() }}];"),
        _ => " ..);".to_owned(),
    };
    format!("fields!(x, {path} {{ {} }}{rest} ", fields.join(", "))
}

/// A line that calls the function, or reads the constant, at `path`.
fn value<'a>(
    mut scope: Scope<'a>,
    item: &'a Value,
    path: &str,
    outer: &Generics,
) -> Option<String> {
    let (kind, inner) = variant(&item["inner"]);
    if kind != "function" {
        // A table such as `ALL` grows with its enum.
        let element = inner["type"]["array"]
            .get("type")
            .filter(|_| scope.may_grow);
        let ty = match element {
            Some(element) => scope.ty(element).map(|element| format!("[{element}; _]")),
            None => scope.ty(&inner["type"]),
        };
        let body = format!("let _: {} = {path};", ty.unwrap_or("_".into()));
        return Some(outer.function("f", "()", &body));
    }
    let own = scope.generics(inner)?;
    let (mut generics, signature) = (outer.clone().and(&own), &inner["sig"]);
    let (inputs, first) = (scope, &signature["inputs"][0]);
    // Outside an `impl` block, the result must name the lifetime that it takes from `&self`.
    if let Some(reference) = first[1].get("borrowed_ref").filter(|_| first[0] == "self") {
        scope.elided = reference["lifetime"].as_str().or(Some("'this"));
        match scope.output(signature) == inputs.output(signature) {
            true => scope.elided = None,
            false if scope.elided == Some("'this") => generics.lifetimes.push("'this".into()),
            false => {}
        }
    }
    let (mut parameters, mut arguments) = (Vec::new(), Vec::new());
    for (name, input) in ('a'..).zip(list(&signature["inputs"])) {
        let ty = if name == 'a' { scope } else { inputs }.ty(&input[1]);
        arguments.push(ty.as_ref().map_or("any()".into(), |_| name.to_string()));
        parameters.extend(ty.map(|ty| format!("{name}: {ty}")));
    }
    let (qualifiers, output) = (qualifiers(inner), scope.output(signature));
    let mut call = format!("{path}{}({})", own.turbofish(), arguments.join(", "));
    call.extend(qualifiers.contains("async").then_some(".await"));
    call.extend(output.is_none().then_some(";"));
    let signature = format!("({}){}", parameters.join(", "), output.unwrap_or_default());
    Some(qualifiers + &generics.function("f", &signature, &call))
}

fn qualifiers(function: &Value) -> String {
    let is_set = |word: &&str| function["header"][format!("is_{}", word.trim())] == true;
    ["const ", "async ", "unsafe "]
        .into_iter()
        .filter(is_set)
        .collect()
}

/// The lines for the functions and constants of a trait or an inherent `impl` block.
fn members(scope: Scope<'_>, block: &Value, owner: &str, generics: &Generics) -> Vec<String> {
    let items = list(&block["items"]).map(|id| scope.library.item(id));
    let line = |item: &Value| {
        let path = format!("<{owner}>::{}", text(&item["name"]));
        let line = match item["inner"].get("assoc_type") {
            Some(ty) => scope
                .generics(ty)
                .zip(scope.bounds(&ty["bounds"]))
                .map(|(own, bounds)| {
                    requirement(
                        &(path + &own.arguments()),
                        &own.and(generics),
                        [bounds].into(),
                    )
                }),
            None => value(scope, item, &path, generics),
        };
        line.unwrap_or_else(|| unchecked(item))
    };
    items.map(line).collect()
}

/// The traits that a type implements under the same conditions.
type Traits = BTreeMap<(String, Generics), BTreeSet<String>>;

/// Returns the lines of an inherent block, or adds the block's trait to `traits`.
fn of_impl(
    scope: Scope<'_>,
    block: &Value,
    of_type: &Generics,
    traits: &mut Traits,
) -> Option<Vec<String>> {
    let named = Scope {
        elided: Some("'any"),
        ..scope
    };
    let this = &named.ty(&block["for"])?;
    let (scope, named) = (Scope { this, ..scope }, Scope { this, ..named });
    let mut generics = scope.generics(block)?;
    if block["is_synthetic"] == true {
        // The block of an auto trait omits the bounds of the type itself.
        generics.types.clone_from(&of_type.types);
        generics.predicates.extend_from_slice(&of_type.predicates);
    }
    let associated = list(&block["items"]).filter_map(|id| {
        let item = scope.library.item(id);
        let ty = &item["inner"]["assoc_type"];
        let value = scope
            .ty(&ty["type"])
            .filter(|_| ty["generics"]["params"][0].is_null());
        Some(format!("{} = {}", text(&item["name"]), value?))
    });
    let bound = named.path(&block["trait"], &Vec::from_iter(associated));
    if bound.iter().chain([this]).any(|it| it.contains("'any")) {
        generics.lifetimes.push("'any".to_owned());
    }
    if block["trait"].is_null() {
        return Some(members(scope, block, this, &generics));
    }
    let mut bound = bound.filter(|it| !IGNORED.contains(&it.rsplit("::").next().unwrap_or(it)))?;
    if generics.lifetimes == ["'de"] && generics.types.is_empty() && !this.contains("'de") {
        (bound, generics) = ("serde::de::DeserializeOwned".into(), Generics::default());
    }
    traits
        .entry((this.clone(), generics))
        .or_default()
        .insert(bound);
    None
}

/// A line that requires `ty` to implement `traits`. rustc checks a predicate without parameters
/// where it is declared, and any other at a call.
fn requirement(ty: &str, generics: &Generics, mut traits: BTreeSet<String>) -> String {
    if AUTO.iter().all(|name| traits.contains(*name)) {
        traits.retain(|name| !AUTO.contains(&name.as_str()));
        traits.insert("Auto".to_owned());
    }
    let mut stricter = generics.clone();
    stricter
        .predicates
        .push(format!("{ty}: {}", Vec::from_iter(traits).join(" + ")));
    let callee = stricter.function("g", "()", "");
    if *generics == Generics::default() {
        return callee;
    }
    generics.function("f", "()", &format!("{callee} g{}()", generics.turbofish()))
}

/// The lines that use the trait `scope.this`, and implement it.
fn of_trait(scope: Scope<'_>, inner: &Value, own: &Generics) -> Vec<String> {
    let (name, mut generics) = (scope.this, own.clone());
    generics
        .types
        .push(("This".into(), format!("This: {name}")));
    let user = Scope {
        this: "This",
        ..scope
    };
    let mut lines = members(user, inner, &format!("This as {name}"), &generics);
    let supertraits = user.bounds(&inner["bounds"]).filter(|it| !it.is_empty());
    lines.extend(supertraits.map(|bounds| requirement("This", &generics, [bounds].into())));
    let has_type = |id| scope.library.item(id)["inner"].get("assoc_type").is_some();
    if inner["is_dyn_compatible"] == true && !list(&inner["items"]).any(has_type) {
        lines.push(own.function("f", &format!("(_: &dyn {name})"), ""));
    }
    let is_blanket = |id| scope.library.item(id)["inner"]["impl"]["for"]["generic"].is_string();
    if !list(&inner["implementations"]).any(is_blanket) {
        lines.extend(implementation(scope, inner, generics));
    }
    lines
}

/// An implementation with only the required items. It takes its types from another one, `This`.
fn implementation(mut scope: Scope<'_>, inner: &Value, mut generics: Generics) -> Option<String> {
    let name = std::mem::replace(&mut scope.this, "Self");
    generics
        .predicates
        .push(format!("Self: {}", scope.bounds(&inner["bounds"])?));
    let mut items = String::new();
    for item in list(&inner["items"]).map(|id| scope.library.item(id)) {
        let (name, (kind, it)) = (text(&item["name"]), variant(&item["inner"]));
        let own = scope.generics(it)?;
        match kind {
            "assoc_type" => {
                let (left, right, clause) = (own.declaration(), own.arguments(), own.clause());
                items += &format!("type {name}{left} = This::{name}{right}{clause}; ");
            }
            "assoc_const" if it["value"].is_null() => {
                items += &format!("const {name}: {} = any(); ", scope.ty(&it["type"])?);
            }
            "function" if it["has_body"] == false => {
                let inputs = list(&it["sig"]["inputs"]).map(|input| {
                    let name = if input[0] == "self" { "self" } else { "_" };
                    Some(format!("{name}: {}", scope.ty(&input[1])?))
                });
                let inputs = inputs.collect::<Option<Vec<_>>>()?.join(", ");
                let output = scope.output(&it["sig"])?.replace("use<Self", "use<This");
                let body = match output.split('<').next() {
                    Some(" -> (impl Future") => "std::future::pending()",
                    Some(" -> (impl Iterator") => "std::iter::empty()",
                    _ => "any()",
                };
                let function = own.function(name, &format!("({inputs}){output}"), body);
                items += &format!("{}{function} ", qualifiers(it));
            }
            _ => {}
        }
    }
    let (declaration, clause) = (generics.declaration(), generics.clause());
    Some(format!(
        "struct Own<T>(*mut T); impl{declaration} {name} for Own<This>{clause} {{ {items}}}"
    ))
}
