//! Computes the layout id of the flight recorder: a hash of the definitions of all recorded types.
//!
//! The encoding does not describe itself, so only a build with the same id reads a recording. The
//! id ignores comments, formatting and function bodies. A build with other logic can therefore
//! replay a recording, and shows where it decides differently.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// The files that are hashed whole: message schemas, and encodings that are written by hand.
const WHOLE: [&str; 9] = [
    "wire/schema/group",
    "wire/schema/metadata",
    "wire/schema/rpc",
    "wire/build/emit_serde.rs",
    "wire/src/recorded.rs",
    "src/group/redact.rs",
    "src/metadata/redact.rs",
    "src/recorder/entry.rs",
    "src/recorder/machines.rs",
];

fn main() -> io::Result<()> {
    let mut text = String::new();
    for root in WHOLE {
        println!("cargo::rerun-if-changed={root}");
        for file in files(Path::new(root))? {
            text.extend(code(&fs::read_to_string(file)?));
        }
    }
    // A new file changes its parent module. A change to a test must not rebuild the library.
    let is_test = |file: &PathBuf| file.iter().any(|it| it == "tests" || it == "tests.rs");
    for file in files(Path::new("src"))?.iter().filter(|it| !is_test(it)) {
        println!("cargo::rerun-if-changed={}", file.display());
        let source = fs::read_to_string(file)?;
        if source.contains("Serialize") {
            add_definitions(&source, &mut text);
        }
    }
    // FNV-1a.
    let bytes = text.bytes().filter(|byte| !byte.is_ascii_whitespace());
    let id = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(out.join("layout.rs"), format!("{id}_u64"))
}

/// The Rust files and schema tables at or below `path`, sorted.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        let is_source = path.extension().is_some_and(|it| it == "rs" || it == "tbl");
        return Ok(is_source.then(|| path.to_owned()).into_iter().collect());
    }
    let mut all = Vec::new();
    for entry in fs::read_dir(path)? {
        all.extend(files(&entry?.path())?);
    }
    all.sort();
    Ok(all)
}

/// The lines that are not comments.
fn code(source: &str) -> impl Iterator<Item = &str> {
    let lines = source.lines();
    lines.filter(|line| !line.trim_start().starts_with("//"))
}

/// Adds the type aliases and the serialized types of a file. Relies on rustfmt: an item ends at
/// the first line that is not indented and ends with `}` or `;`.
fn add_definitions(source: &str, text: &mut String) {
    let mut is_inside = false;
    for line in code(source) {
        let is_top_level = !line.starts_with(' ');
        let is_alias =
            line.starts_with("type ") || line.starts_with("pub") && line.contains(" type ");
        let is_serialized = line.contains("Serialize") && !line.starts_with("use ");
        is_inside |= is_alias || is_serialized;
        if is_inside {
            text.push_str(line);
        }
        is_inside &= !(is_top_level && line.ends_with(['}', ';']));
    }
}
