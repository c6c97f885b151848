//! Reads rustdoc's JSON, and finds the public paths of each item.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use serde_json::Value;

use super::read;
use crate::process::Failure;

/// The public items of several libraries.
#[derive(Default)]
pub(super) struct Api {
    pub(super) libraries: Vec<Library>,
    /// The names in each public module.
    pub(super) names: BTreeMap<String, BTreeSet<String>>,
    /// The public module and name of each item, by the path of its definition.
    pub(super) public: BTreeMap<String, (String, String)>,
}

/// The JSON of one crate.
pub(super) struct Library(Value);

impl Library {
    /// Null for an item that is private, or belongs to another crate.
    pub(super) fn item(&self, id: &Value) -> &Value {
        &self.0["index"][id.to_string()]
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &Value> {
        let items = self.0["index"].as_object().into_iter().flatten();
        items
            .map(|(_, item)| item)
            .filter(|item| item["crate_id"] == 0)
    }

    /// The path at which an item of any crate is defined. It may lead through private modules.
    pub(super) fn definition(&self, id: &Value) -> String {
        let segments = list(&self.0["paths"][id.to_string()]["path"]);
        segments.map(text).collect::<Vec<_>>().join("::")
    }
}

impl Api {
    pub(super) fn read(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut api = Self::default();
        for file in files {
            let invalid = |error| Failure::Found(format!("{}: {error}", file.display()));
            let library = Library(serde_json::from_str(&read(file)?).map_err(invalid)?);
            let root = library.item(&library.0["root"]);
            api.visit(&library, root, text(&root["name"]))?;
            api.libraries.push(library);
        }
        Ok(api)
    }

    /// Adds the items of `module`, which is public as `path`.
    fn visit(&mut self, library: &Library, module: &Value, path: &str) -> Result<(), Failure> {
        if module.is_null() {
            let text = format!("cannot record {path}: it has a glob import from another crate");
            return Err(Failure::Found(text));
        }
        for id in list(&module["inner"]["module"]["items"]) {
            let entry = library.item(id);
            let entry = entry["inner"].get("use").unwrap_or(entry);
            let (name, item) = (text(&entry["name"]), library.item(&entry["id"]));
            if entry["is_glob"] == true {
                self.visit(library, item, path)?;
                continue;
            }
            self.names
                .entry(path.into())
                .or_default()
                .insert(name.into());
            if item["inner"].get("module").is_some() {
                self.visit(library, item, &format!("{path}::{name}"))?;
            } else if item["crate_id"] == 0 {
                // Prefer the item's own name to an alias, and then the shortest path.
                let rank = |it: &(String, String)| (item["name"] != it.1, it.0.len());
                let found = (path.to_owned(), name.to_owned());
                let best = self.public.entry(library.definition(&item["id"]));
                let best = best.or_insert(found.clone());
                if rank(&found) < rank(best) {
                    *best = found;
                }
            }
        }
        Ok(())
    }
}

/// A JSON string; empty for any other value.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The elements of a JSON array; none for any other value.
pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> + Clone {
    value.as_array().into_iter().flatten()
}

/// The name and contents of a serialized enum variant.
pub(super) fn variant(value: &Value) -> (&str, &Value) {
    let entry = value.as_object().and_then(|map| map.iter().next());
    entry.map_or((text(value), &Value::Null), |(name, inner)| (name, inner))
}
