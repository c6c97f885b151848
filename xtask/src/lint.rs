//! `cargo xtask lint`: linters and type checkers for Python, JavaScript and Go.
//!
//! Linters read all files, and type checkers read those that are not tests. Both skip the files in
//! `xtask/lint/exempt.txt`. A tool is installed into `target/lint` when a file first needs it.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use crate::process::{Failure, output, root, run};

const EXEMPT: &str = include_str!("../lint/exempt.txt");

/// It configures ESLint, which therefore checks it only together with other JavaScript files.
const ESLINT_CONFIG: &str = "xtask/lint/eslint.config.mjs";

const PYTHON_TOOLS: [&str; 2] = ["ruff==0.17.8", "mypy==2.5.0"];
const NODE_TOOLS: [&str; 5] = [
    "eslint@10",
    "@eslint/js@10",
    "globals@17",
    "typescript@7",
    "@types/node@26",
];

/// Checks every tracked file, and every untracked one that git does not ignore.
pub(crate) fn lint() -> Result<(), Failure> {
    let list = [
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ];
    let listed = output(in_root("git").args(list))?;
    let files: Vec<&str> = listed
        .split('\0')
        .filter(|file| root().join(file).is_file())
        .collect();
    python(&select(&files, &["py"]))?;
    javascript(&select(&files, &["js", "mjs", "cjs"]))?;
    go(&select(&files, &["go"]))
}

fn select<'a>(files: &[&'a str], extensions: &[&str]) -> Vec<&'a str> {
    let is_selected = |file: &&str| {
        let extension = file.rsplit_once('.').map_or("", |(_, extension)| extension);
        extensions.contains(&extension) && !EXEMPT.lines().any(|exempt| exempt == *file)
    };
    files.iter().copied().filter(is_selected).collect()
}

/// The files that are neither tests nor the linter's configuration.
fn sources<'a>(files: &[&'a str]) -> Vec<&'a str> {
    let is_test = |file: &str| file.starts_with("xtask/interop/") || file.contains("/tests/");
    let is_source = |file: &&str| !is_test(file) && *file != ESLINT_CONFIG;
    files.iter().copied().filter(is_source).collect()
}

fn in_root(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    command.current_dir(root());
    command
}

fn python(files: &[&str]) -> Result<(), Failure> {
    if files.is_empty() {
        return Ok(());
    }
    let venv = root().join("target/lint/venv");
    let tool = |name: &str| in_root(venv.join("bin").join(name));
    if !venv.join("bin/pip").exists() {
        run(in_root("python3").args(["-m", "venv"]).arg(&venv))?;
    }
    run(tool("pip").args(["install", "-q"]).args(PYTHON_TOOLS))?;
    run(tool("ruff").args(["check", "--no-cache"]).args(files))?;
    let sources = sources(files);
    if sources.is_empty() {
        return Ok(());
    }
    let options = [
        "--strict",
        "--ignore-missing-imports",
        "--follow-imports=silent",
    ];
    run(tool("mypy")
        .args(options)
        .arg("--cache-dir=target/lint/mypy")
        .args(sources))
}

fn javascript(files: &[&str]) -> Result<(), Failure> {
    if files.iter().all(|file| *file == ESLINT_CONFIG) {
        return Ok(());
    }
    let folder = root().join("target/lint/node");
    let install = ["install", "--silent", "--no-audit", "--no-fund", "--prefix"];
    run(in_root("npm").args(install).arg(&folder).args(NODE_TOOLS))?;
    let config = folder.join("eslint.config.mjs");
    fs::copy(root().join(ESLINT_CONFIG), &config)
        .map_err(|error| Failure::Start(ESLINT_CONFIG.into(), error))?;
    let tool = |name: &str| in_root(folder.join("node_modules/.bin").join(name));
    run(tool("eslint").arg("--config").arg(config).args(files))?;
    let sources = sources(files);
    if sources.is_empty() {
        return Ok(());
    }
    let options = [
        "--noEmit",
        "--allowJs",
        "--checkJs",
        "--strict",
        "--module",
        "nodenext",
    ];
    let types = folder.join("node_modules/@types");
    run(tool("tsc")
        .args(options)
        .arg("--typeRoots")
        .arg(types)
        .args(sources))
}

/// `go vet` also type-checks. It reads whole packages.
fn go(files: &[&str]) -> Result<(), Failure> {
    let packages: BTreeSet<&Path> = files
        .iter()
        .filter_map(|file| Path::new(file).parent())
        .collect();
    packages.into_iter().try_for_each(|package| {
        run(Command::new("go")
            .current_dir(root().join(package))
            .args(["vet", "."]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_are_linted_and_only_sources_are_type_checked() {
        let (exempt, test) = (
            "xtask/interop/python/load.py",
            "xtask/interop/python/new.py",
        );
        let source = "client/load/examples/new.py";
        let selected = select(&[exempt, test, source, "README.md"], &["py"]);
        assert_eq!(selected, [test, source]);
        assert_eq!(sources(&selected), [source]);
    }
}
