//! Collects the archive's supporting files and creates the archive.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::{Release, at};
use crate::process::{Failure, output, run};

/// Source files, each with its path in the archive.
const FILES: [(&str, &str); 7] = [
    ("LICENSE", "LICENSE"),
    ("xtask/dist/README.md", "README.md"),
    ("xtask/dist/Dockerfile", "Dockerfile"),
    ("xtask/dist/compose.yaml", "compose.yaml"),
    (
        "xtask/dist/container.properties",
        "config/container.properties",
    ),
    ("xtask/dist/server.properties", "config/server.properties"),
    ("xtask/dist/ottla.service", "config/ottla.service"),
];

/// Directories whose files keep their source paths, so that relative links still work.
const COPIED_AS_IS: [&str; 7] = [
    "docs",
    "docs/adr",
    "xtask/dist/helm",
    "xtask/dist/helm/templates",
    "xtask/dist/monitoring",
    "client/load/examples",
    "scenarios",
];

/// Has the binaries generate their manual pages and completion scripts.
pub(super) fn help(dir: &Path) -> Result<(), Failure> {
    let (manual, completions) = (dir.join("man/man1"), dir.join("completions"));
    for new in [&manual, &completions] {
        fs::create_dir_all(new).map_err(at(new))?;
    }
    for name in ["ottla", "ottla-load", "ottla-sim"] {
        run(Command::new(dir.join("bin").join(name))
            .arg("help-files")
            .arg(&completions))?;
    }
    for entry in fs::read_dir(&completions)
        .map_err(at(&completions))?
        .flatten()
    {
        let path = entry.path();
        if path.extension().is_some_and(|end| end == "1") {
            fs::rename(&path, manual.join(entry.file_name())).map_err(at(&path))?;
        }
    }
    Ok(())
}

/// Copies the configuration, documents and scenarios.
pub(super) fn files(root: &Path, dir: &Path) -> Result<(), Failure> {
    let mut copies = Vec::new();
    for name in COPIED_AS_IS {
        let path = root.join(name);
        let entries = fs::read_dir(&path).map_err(at(&path))?.flatten();
        for file in entries.filter(|entry| entry.path().is_file()) {
            let name = format!("{name}/{}", file.file_name().to_string_lossy());
            copies.push((name.clone(), name));
        }
    }
    let named = FILES.map(|(from, to)| (from.to_owned(), to.to_owned()));
    for (from, to) in named.into_iter().chain(copies) {
        let (from, to) = (root.join(from), dir.join(to));
        let parent = to.parent().unwrap_or(dir);
        fs::create_dir_all(parent).map_err(at(parent))?;
        fs::copy(&from, &to).map_err(at(&from))?;
    }
    Ok(())
}

/// Creates the archive of `dir`. It contains the checksums of its files, and its own checksum is
/// written next to it.
pub(super) fn archive(release: &Release, dir: &Path) -> Result<PathBuf, Failure> {
    let sums = output(Command::new("sh").current_dir(dir).args([
        "-c",
        "find . -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum",
    ]))?;
    let list = dir.join("SHA256SUMS");
    fs::write(&list, sums).map_err(at(&list))?;
    let name = Release::name();
    let archive = release.dir.join(format!("{name}.tar.gz"));
    let file = fs::File::create(&archive).map_err(at(&archive))?;
    let mut tar = Command::new("tar");
    let mut tar = tar
        .env("LC_ALL", "C")
        .args([
            "--create",
            "--format=gnu",
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        ])
        .args([
            "--mode=u+rw,go+r,go-w,a+X",
            &format!("--mtime=@{}", release.time),
        ])
        .arg("--directory")
        .args([&release.dir, Path::new(&name)])
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| Failure::Start("tar".into(), error))?;
    // Omit the file name and timestamp from the gzip header.
    let mut gzip = Command::new("gzip");
    gzip.args(["-9", "--no-name"]).stdout(file);
    run(gzip.stdin(tar.stdout.take().map_or_else(Stdio::null, Stdio::from)))?;
    let packed = tar
        .wait()
        .map_err(|error| Failure::Start("tar".into(), error))?;
    if !packed.success() {
        return Err(Failure::Status("tar".into(), packed.code()));
    }
    let mut sum = Command::new("sha256sum");
    let sum = output(sum.current_dir(&release.dir).arg(format!("{name}.tar.gz")))?;
    let checksum_file = release.dir.join(format!("{name}.tar.gz.sha256"));
    fs::write(&checksum_file, sum).map_err(at(&checksum_file))?;
    Ok(archive)
}
