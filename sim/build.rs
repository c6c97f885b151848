//! Embeds the log directory of the first release, on which `cluster.upgraded` starts a broker.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

const FIXTURE: &str = "../server/tests/fixtures/format-1/data";

fn list(dir: &Path, target: &str, entries: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, target) = (
            entry.path(),
            format!("{target}/{}", entry.file_name().display()),
        );
        match path.is_dir() {
            true => list(&path, &target, entries)?,
            false => entries.push(format!(
                "({target:?}, include_bytes!({:?})),",
                path.display().to_string()
            )),
        }
    }
    Ok(())
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={FIXTURE}");
    let mut entries = Vec::new();
    list(&fs::canonicalize(FIXTURE)?, "/data", &mut entries)?;
    entries.sort();
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(
        out.join("first_release.rs"),
        format!("&[{}]", entries.concat()),
    )
}
