//! Unpacks the archive in a temporary directory, and tests it by following its README and the
//! quickstart.

use std::{
    env, fs,
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use super::{Release, at, empty};
use crate::{
    broker::request_api_versions,
    interop,
    process::{Failure, run},
};

/// The broker's default listener.
const ADDRESS: &str = "127.0.0.1:9092";
const BINARIES: [&str; 3] = ["ottla", "ottla-load", "ottla-sim"];
/// Start-up timeout, far above the normal time.
const START_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run_smoke_test(archive: &Path) -> Result<(), Failure> {
    if TcpStream::connect(ADDRESS).is_ok() {
        let text =
            format!("the smoke test needs {ADDRESS}, which is in use: free it, or pass --no-trial");
        return Err(Failure::Found(text));
    }
    let scratch = env::temp_dir().join(format!("ottla-trial-{}", std::process::id()));
    empty(&scratch)?;
    run(Command::new("tar")
        .arg("-xzf")
        .arg(archive)
        .arg("-C")
        .arg(&scratch))?;
    let dir = scratch.join(Release::name());
    let result = run_checks(&dir);
    fs::remove_dir_all(&scratch).map_err(at(&scratch))?;
    result
}

fn run_checks(dir: &Path) -> Result<(), Failure> {
    run(Command::new("sha256sum")
        .current_dir(dir)
        .args(["--check", "--quiet", "SHA256SUMS"]))?;
    println!("ok all_checksums_match");
    check_required_files(dir)?;
    println!("ok manual_pages_completions_and_sboms_are_present");
    for name in BINARIES {
        // The new root contains only the archive, so no dynamic loader or shared library is
        // available.
        run(Command::new("unshare")
            .args(["--map-root-user", "--root"])
            .arg(dir)
            .args([&format!("/bin/{name}"), "--version"]))?;
    }
    println!("ok binaries_run_without_shared_libraries");
    let mut lint = Command::new("npx");
    run(lint
        .current_dir(dir)
        .args(["--yes", "dockerfile-utils", "lint", "Dockerfile"]))?;
    println!("ok dockerfile_passes_the_linter");
    let mut broker = Broker::start(dir, &[])?;
    let readme = dir.join("README.md");
    let readme = fs::read_to_string(&readme).map_err(at(&readme))?;
    let blocks = readme.split("```sh\n").skip(1);
    for block in blocks.filter_map(|block| block.split("```").next()) {
        run(Command::new("sh")
            .current_dir(dir)
            .args(["-e", "-c", block])
            .stdout(Stdio::null()))?;
    }
    println!("ok the_readmes_commands_succeed");
    let args = ["--against", ADDRESS, "quickstart"].map(str::to_owned);
    interop::interop(&args)?;
    broker.stop()?;
    let data = format!("log.dirs={}", dir.join("data").display());
    Broker::start(
        dir,
        &["server", "config/server.properties", "--override", &data],
    )?
    .stop()?;
    println!("ok broker_starts_with_the_packaged_configuration");
    Ok(())
}

/// The licences, manual pages, completion scripts and SBOMs that the archive must contain.
fn required_files() -> Vec<String> {
    let mut files = vec!["LICENSE".to_owned(), "LICENCES-OF-LIBRARIES.txt".to_owned()];
    for name in BINARIES {
        files.extend([
            format!("man/man1/{name}.1"),
            format!("completions/{name}.bash"),
            format!("completions/{name}.fish"),
            format!("completions/_{name}"),
            format!("sbom/{name}.cdx.json"),
        ]);
    }
    files
}

/// Fails if a required file is missing or empty.
fn check_required_files(dir: &Path) -> Result<(), Failure> {
    let is_empty = |name: &String| {
        let length = fs::metadata(dir.join(name)).map(|file| file.len());
        length.unwrap_or_default() == 0
    };
    match required_files().into_iter().find(is_empty) {
        Some(name) => Err(Failure::Found(format!("the archive has no {name}"))),
        None => Ok(()),
    }
}

/// The archive's broker; killed when dropped.
struct Broker(Child);

impl Broker {
    fn start(dir: &Path, args: &[&str]) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("bin/ottla".into(), error);
        let mut command = Command::new(dir.join("bin/ottla"));
        let child = command
            .current_dir(dir)
            .args(args)
            .stdout(Stdio::null())
            .spawn();
        let mut broker = Self(child.map_err(failed)?);
        let start_time = Instant::now();
        while !TcpStream::connect(ADDRESS)
            .is_ok_and(|mut stream| request_api_versions(&mut stream).is_ok())
        {
            if start_time.elapsed() > START_TIMEOUT
                || broker.0.try_wait().is_ok_and(|ended| ended.is_some())
            {
                return Err(Failure::Found("the archive's broker did not start".into()));
            }
            std::thread::yield_now();
        }
        Ok(broker)
    }

    fn stop(&mut self) -> Result<(), Failure> {
        run(Command::new("kill").arg(self.0.id().to_string()))?;
        let status = self
            .0
            .wait()
            .map_err(|error| Failure::Start("bin/ottla".into(), error))?;
        match status.success() {
            true => Ok(()),
            false => Err(Failure::Status("bin/ottla".into(), status.code())),
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_empty_required_file_is_reported_by_name() {
        let dir = env::temp_dir().join(format!("ottla-archive-{}", std::process::id()));
        let files = required_files();
        for name in &files {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), "something").unwrap();
        }
        check_required_files(&dir).unwrap();
        for name in files {
            let expected = format!("the archive has no {name}");
            fs::write(dir.join(&name), "").unwrap();
            let empty = check_required_files(&dir);
            fs::remove_file(dir.join(&name)).unwrap();
            for result in [empty, check_required_files(&dir)] {
                assert!(matches!(result, Err(Failure::Found(text)) if text == expected));
            }
            fs::write(dir.join(&name), "something").unwrap();
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}
