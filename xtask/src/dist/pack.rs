//! What is in the archive beside the binaries, and the archive itself.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::{Release, at};
use crate::process::{Failure, output, run};

/// Files of the sources, and where they are in the archive.
const FILES: [(&str, &str); 5] = [
    ("LICENSE", "LICENSE"),
    ("xtask/dist/README.md", "README.md"),
    ("xtask/dist/Dockerfile", "Dockerfile"),
    ("xtask/dist/server.properties", "config/server.properties"),
    ("xtask/dist/ottla.service", "config/ottla.service"),
];

/// Documents and scenarios, which are where they are in the sources, so that what points from one to the other does there too. Of a
/// folder all files.
const KEPT: [&str; 8] = [
    "docs/operations.md",
    "docs/configuration.md",
    "docs/compatibility.md",
    "docs/loading.md",
    "docs/adr",
    "docs/benchmarks",
    "client/load/examples",
    "scenarios",
];

/// Manual pages and completion scripts, which the binaries write themselves.
pub(super) fn help(folder: &Path) -> Result<(), Failure> {
    let (manual, completions) = (folder.join("man/man1"), folder.join("completions"));
    for new in [&manual, &completions] {
        fs::create_dir_all(new).map_err(at(new))?;
    }
    for name in ["ottla", "ottla-load", "ottla-sim"] {
        run(Command::new(folder.join("bin").join(name))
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

/// Configuration, documents and scenarios.
pub(super) fn files(root: &Path, folder: &Path) -> Result<(), Failure> {
    let mut kept = Vec::new();
    for name in KEPT {
        let path = root.join(name);
        if path.is_file() {
            kept.push((name.to_owned(), name.to_owned()));
            continue;
        }
        for file in fs::read_dir(&path).map_err(at(&path))?.flatten() {
            let name = format!("{name}/{}", file.file_name().to_string_lossy());
            kept.push((name.clone(), name));
        }
    }
    let named = FILES.map(|(from, to)| (from.to_owned(), to.to_owned()));
    for (from, to) in named.into_iter().chain(kept) {
        let (from, to) = (root.join(from), folder.join(to));
        let parent = to.parent().unwrap_or(folder);
        fs::create_dir_all(parent).map_err(at(parent))?;
        fs::copy(&from, &to).map_err(at(&from))?;
    }
    Ok(())
}

/// Packs a folder, with the sums of its files in it and its own beside it.
pub(super) fn archive(release: &Release, folder: &Path) -> Result<PathBuf, Failure> {
    let sums = output(Command::new("sh").current_dir(folder).args([
        "-c",
        "find . -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum",
    ]))?;
    let list = folder.join("SHA256SUMS");
    fs::write(&list, sums).map_err(at(&list))?;
    let name = Release::name();
    let archive = release.folder.join(format!("{name}.tar.gz"));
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
        .args([&release.folder, Path::new(&name)])
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| Failure::Start("tar".into(), error))?;
    // Its own name and time are left out.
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
    let sum = output(
        sum.current_dir(&release.folder)
            .arg(format!("{name}.tar.gz")),
    )?;
    let beside = release.folder.join(format!("{name}.tar.gz.sha256"));
    fs::write(&beside, sum).map_err(at(&beside))?;
    Ok(archive)
}
