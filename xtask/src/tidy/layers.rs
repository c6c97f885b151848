//! The top-level modules of a crate form layers: their imports have no cycle.
//!
//! A module imports another if its production code has a path that leads there through the crate
//! root: from `crate`, from enough `super`s, or through a name that the root imports. Items that
//! the root defines belong to no layer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    File, Finding,
    tokens::{Token, production_tokens, text_at},
};

/// Holds the aliases of released names, so it imports from the modules that re-export it.
const EXEMPT: &str = "compat";

pub(super) fn check(files: &[File], findings: &mut Vec<Finding>) {
    for root in crate_roots(files) {
        findings.extend(check_crate(files, root));
    }
}

/// The files where Cargo looks for a crate with modules, and those that a manifest names instead.
/// Integration tests are left out, like all test code.
fn crate_roots(files: &[File]) -> impl Iterator<Item = &File> {
    let mut named = BTreeSet::new();
    for file in files {
        if let Some(directory) = file.path.strip_suffix("Cargo.toml") {
            let strings = file.text.split(['"', '\'']);
            let sources = strings.filter(|text| text.ends_with(".rs"));
            named.extend(sources.map(|it| format!("{directory}{}", it.trim_start_matches("./"))));
        }
    }
    files.iter().filter(move |file| {
        let mut parts = file.path.rsplit('/');
        let is_root = matches!(parts.next(), Some("lib.rs" | "main.rs"))
            || matches!(parts.next(), Some("bin" | "examples"))
            || named.contains(&file.path);
        is_root && file.path.ends_with(".rs") && !file.production_text().is_empty()
    })
}

fn check_crate(files: &[File], root: &File) -> Vec<Finding> {
    let mut source = Crate {
        files,
        directory: root.path.rsplit_once('/').unwrap_or_default().0,
        modules: BTreeSet::new(),
        paths: Vec::new(),
    };
    source.scan(root, &[], &production_tokens(&root.text));
    let mut findings = source.root_globs();
    let imports = source.imports();
    let modules = source.modules.iter();
    let cycles = modules.filter_map(|module| shortest_cycle(&imports, module));
    for cycle in cycles.collect::<BTreeSet<_>>() {
        let names = cycle.join(" -> ");
        for edge in cycle.windows(2) {
            let (from, to) = (edge[0], edge[1]);
            let path = imports[&(from, to)];
            let what = format!("`{from}` imports `{to}`, in the module cycle {names}");
            findings.push(path.file.finding(path.line, what));
        }
    }
    findings
}

/// A path in production code. Each leaf of a `use` group is one.
#[derive(Clone)]
struct Path<'a> {
    file: &'a File,
    line: usize,
    /// The top-level module that contains the path; `None` in the crate root.
    module: Option<&'a str>,
    /// The segments, starting at the crate root.
    segments: Vec<&'a str>,
    /// The name after `as`.
    alias: Option<&'a str>,
}

/// For each importing and imported module, the first path between them.
type Imports<'a> = BTreeMap<(&'a str, &'a str), &'a Path<'a>>;

struct Crate<'a> {
    files: &'a [File],
    /// The directory of the crate root.
    directory: &'a str,
    /// The top-level modules, except [`EXEMPT`].
    modules: BTreeSet<&'a str>,
    paths: Vec<Path<'a>>,
}

impl<'a> Crate<'a> {
    /// Collects the paths in `tokens`, which belong to `module`, and in the modules they declare.
    fn scan(&mut self, file: &'a File, module: &[&'a str], mut tokens: &[Token<'a>]) {
        while let [token, rest @ ..] = tokens {
            let start = |segments: &[&'a str]| Path {
                file,
                line: token.line,
                module: module.first().copied(),
                segments: segments.to_vec(),
                alias: None,
            };
            tokens = match (token.text, rest) {
                // The second form is `mod $name` in a macro.
                ("mod", [name, body, rest @ ..] | [_, name, body, rest @ ..])
                    if matches!(body.text, ";" | "{") =>
                {
                    self.scan_module(file, &[module, &[name.text]].concat(), body);
                    rest
                }
                // Only the root names top-level modules without a prefix.
                ("use", _) if module.is_empty() => self.read_path(start(&[]), rest),
                ("crate" | "super" | "self", [next, ..]) if next.text == "::" => {
                    self.read_path(start(module), tokens)
                }
                _ => {
                    self.scan(file, module, &token.children);
                    rest
                }
            };
        }
    }

    fn scan_module(&mut self, parent: &'a File, module: &[&'a str], body: &Token<'a>) {
        if module[0] == EXEMPT {
            return;
        }
        self.modules.insert(module[0]);
        if body.text == "{" {
            return self.scan(parent, module, &body.children);
        }
        let stem = format!("{}/{}", self.directory, module.join("/"));
        let paths = [format!("{stem}.rs"), format!("{stem}/mod.rs")];
        if let Some(file) = self.files.iter().find(|file| paths.contains(&file.path)) {
            self.scan(file, module, &production_tokens(&file.text));
        }
    }

    /// Extends `path` with the segments and groups that `tokens` starts with. Returns the tokens
    /// after them.
    fn read_path<'t>(&mut self, mut path: Path<'a>, tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
        let [token, rest @ ..] = tokens else {
            return tokens;
        };
        path.line = token.line;
        match token.text {
            "{" => {
                for branch in token.children.split(|token| token.text == ",") {
                    self.read_path(path.clone(), branch);
                }
                return rest;
            }
            "crate" => path.segments.clear(),
            "super" => _ = path.segments.pop(),
            "self" => {}
            name => path.segments.push(name),
        }
        match text_at(rest, 0) {
            "::" => return self.read_path(path, &rest[1..]),
            "as" => path.alias = Some(text_at(rest, 1)),
            _ => {}
        }
        self.paths.push(path);
        rest
    }

    /// After a glob import in or from the root, a name no longer shows its module.
    fn root_globs(&self) -> Vec<Finding> {
        let hides_module = |path: &&Path<'_>| match (path.module, &path.segments[..]) {
            (Some(_), ["*"]) => true,
            (None, [module, .., "*"]) => self.modules.contains(module),
            _ => false,
        };
        let what = "a glob import through the crate root can hide a module cycle: name the items";
        let globs = self.paths.iter().filter(hides_module);
        globs
            .map(|path| path.file.finding(path.line, what.to_owned()))
            .collect()
    }

    fn imports(&self) -> Imports<'_> {
        // The module behind each name in the root.
        let mut owners = BTreeMap::new();
        for path in self.paths.iter().filter(|path| path.module.is_none()) {
            if let (Some(module), Some(&last)) = (path.segments.first(), path.segments.last())
                && self.modules.contains(module)
            {
                owners.insert(path.alias.unwrap_or(last), *module);
            }
        }
        owners.extend(self.modules.iter().map(|&module| (module, module)));
        let mut imports = Imports::new();
        for path in &self.paths {
            if let Some(from) = path.module
                && let Some(&to) = path.segments.first().and_then(|name| owners.get(name))
                && from != to
            {
                imports.entry((from, to)).or_insert(path);
            }
        }
        imports
    }
}

/// A shortest cycle through `start`. It begins and ends with its alphabetically first module, so
/// that the same cycle through another module compares equal.
fn shortest_cycle<'a>(imports: &Imports<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut routes = VecDeque::from([vec![start]]);
    while let Some(mut route) = routes.pop_front() {
        let last = *route.last()?;
        if imports.contains_key(&(last, start)) {
            let first = (0..route.len()).min_by_key(|&index| route[index])?;
            route.rotate_left(first);
            route.push(route[0]);
            return Some(route);
        }
        for &(from, to) in imports.keys() {
            if from == last && visited.insert(to) {
                routes.push_back([&route[..], &[to]].concat());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(path, text): &(&str, &str)| File::new(&format!("src/{path}"), text);
        let files: Vec<File> = files.iter().map(file).collect();
        let mut found = Vec::new();
        check(&files, &mut found);
        found
            .iter()
            .map(|found| format!("{}:{}: {}", found.path, found.line, found.what))
            .collect()
    }

    /// Whether `text`, as the module `low` or `low::inner`, closes a cycle with `high`.
    fn imports_high(path: &str, text: &str) -> bool {
        let root = "mod compat; mod high; mod low; mod other;
            pub use high::{Exported, deep::Item as Renamed}; use self::high::Private;
            pub use compat::*; pub use other::Other; use std::fmt; struct InRoot;";
        let found = findings(&[
            (path, text),
            ("lib.rs", root),
            ("compat.rs", "use crate::{high::A, low::B};"),
            ("high.rs", "use crate::low::A;"),
            ("low.rs", "mod inner;"),
            ("low/tests.rs", "use crate::high::A;"),
        ]);
        assert!(
            found
                .iter()
                .all(|line| line.ends_with("high -> low -> high")),
            "{found:?}"
        );
        !found.is_empty()
    }

    #[test]
    fn cycle_is_reported_once_with_a_file_and_line_for_each_edge() {
        let found = findings(&[
            ("lib.rs", "mod a; mod b; pub mod c; mod d;"),
            ("a.rs", "use crate::{\n    d::D,\n    b::B,\n};"),
            ("b/mod.rs", "mod inner;"),
            ("b/inner.rs", "\nfn f() { crate::c::g() }"),
            ("c.rs", "use super::a::A;"),
            ("d.rs", ""),
        ]);
        let expected = [
            "src/a.rs:3: `a` imports `b`, in the module cycle a -> b -> c -> a",
            "src/b/inner.rs:2: `b` imports `c`, in the module cycle a -> b -> c -> a",
            "src/c.rs:1: `c` imports `a`, in the module cycle a -> b -> c -> a",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn every_form_of_path_is_an_import() {
        for text in [
            "use crate::high;",
            "use crate::high::*;",
            "use crate::{other::{self, A}, high::{b::C, D}};",
            "use {std::fmt, crate::high as renamed};",
            "fn f() -> Vec<crate::high::A> {}",
            "fn f() { crate::other::g::<crate::high::A>() }",
            "macro_rules! m { () => { $crate::high::f() } }",
            "struct S(#[serde(with = \"crate::high::f\")] A);",
            "#[cfg_attr(unix, serde(bound(serialize = r\"T: super::high::A\")))] struct S<T>(T);",
            "use super::high::A;",
            "mod inline { use super::super::high::A; }",
            "#[cfg(test)] mod tests; use crate::high::A;",
            "mod tests;",
        ] {
            assert!(imports_high("low.rs", text), "{text}");
        }
    }

    #[test]
    fn super_is_an_import_only_if_it_reaches_the_root() {
        assert!(imports_high("low/inner.rs", "use super::super::high::A;"));
        assert!(imports_high("low/inner.rs", "use super::{A, super::high};"));
        assert!(!imports_high("low/inner.rs", "use super::high::A;"));
        assert!(!imports_high(
            "low.rs",
            "mod inline { use super::{high, *}; }"
        ));
    }

    #[test]
    fn name_in_the_root_belongs_to_the_module_that_defines_it() {
        for name in ["Exported", "Renamed", "Private"] {
            assert!(
                imports_high("low.rs", &format!("use crate::{name};")),
                "{name}"
            );
        }
        assert!(!imports_high("low.rs", "use crate::{InRoot, Other, fmt};"));
    }

    #[test]
    fn comments_strings_tests_and_compat_are_not_imports() {
        for text in [
            "/// [`crate::high`]\nfn f() {}",
            "const A: &str = \"crate::high::A\";",
            "#[serde(default)] #[doc = \"crate::high::A\"] struct S;",
            "#[cfg(test)] mod tests { use crate::high::A; }",
            "#[cfg(test)] mod tests;",
            "pub use crate::compat::low::*;",
            "use crate::other::high; use self::high::A; pub(crate) fn high() {}",
        ] {
            assert!(!imports_high("low.rs", text), "{text}");
        }
    }

    #[test]
    fn glob_through_the_root_is_reported() {
        let found = findings(&[
            ("lib.rs", "mod a;\npub use a::*;"),
            ("a.rs", "use super::*;"),
        ]);
        assert_eq!(found.len(), 2, "{found:?}");
    }

    #[test]
    fn module_in_a_macro_is_not_part_of_the_root() {
        let root = "mod a; macro_rules! m { ($name:ident) => { mod $name { use crate::a::*; } } }";
        assert_eq!(findings(&[("lib.rs", root)]), [""; 0]);
    }

    #[test]
    fn cycle_is_found_in_any_crate_without_listing_it() {
        let cycle = "mod a { use crate::b::B; } mod b { use crate::a::A; }";
        let manifest = ("new/Cargo.toml", "[lib]\npath = \"code/root.rs\"");
        for (path, edges) in [
            ("new/src/lib.rs", 2),
            ("new/src/main.rs", 2),
            ("new/src/bin/tool.rs", 2),
            ("new/code/root.rs", 2),
            ("new/src/module.rs", 0),
            ("new/tests/suite/main.rs", 0),
        ] {
            assert_eq!(findings(&[manifest, (path, cycle)]).len(), edges, "{path}");
        }
    }
}
