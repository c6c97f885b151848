//! Runs external programs, and defines the error type of all commands.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fmt,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
};

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The arguments are invalid. Holds the usage text.
    Usage(&'static str),
    /// A program could not be started.
    Start(String, std::io::Error),
    /// A program exited with a non-zero status, or was killed by a signal.
    Status(String, Option<i32>),
    /// A check failed. Holds the message.
    Found(String),
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(text) => f.write_str(text.trim_end()),
            Self::Start(program, error) => write!(f, "xtask: cannot start {program}: {error}"),
            Self::Status(program, Some(status)) => {
                write!(f, "xtask: {program} exited with status {status}")
            }
            Self::Status(program, None) => write!(f, "xtask: {program} was killed by a signal"),
            Self::Found(text) => write!(f, "xtask: {text}"),
        }
    }
}

impl Failure {
    /// Returns 2 for a usage error and 1 for any other failure.
    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(if matches!(self, Self::Usage(_)) { 2 } else { 1 })
    }
}

/// The workspace root. Cargo's run-time variable takes precedence, because this binary may have
/// been built in another clone that shares the target directory.
pub(crate) fn root() -> PathBuf {
    let from_env = env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let manifest_dir = from_env.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    manifest_dir.parent().unwrap_or(&manifest_dir).to_path_buf()
}

/// A command for the cargo that runs this program, in the workspace root.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    remove_package_variables(&mut command);
    command
}

/// Removes the variables in which `cargo run` describes xtask's own package. Build scripts watch
/// some of them, so a build through xtask would invalidate one from the shell.
pub(crate) fn remove_package_variables(command: &mut Command) {
    for (name, _) in env::vars_os() {
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"];
        if prefixes
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            command.env_remove(name);
        }
    }
}

/// Runs a program to completion with inherited output. Fails on a non-zero status.
pub(crate) fn run(command: &mut Command) -> Result<(), Failure> {
    let args: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    let program = args.join(" ");
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::Status(program, status.code())),
        Err(error) => Err(Failure::Start(program, error)),
    }
}

/// Runs a program to completion and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String, Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    match command.stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => Err(Failure::Status(program, output.status.code())),
        Err(error) => Err(Failure::Start(program, error)),
    }
}

/// The name of the package that a JSON message of cargo is about. Target names are not unique: two
/// libraries are called `ottla`.
pub(crate) fn package_of(message: &serde_json::Value) -> &str {
    let id = message["package_id"].as_str().unwrap_or_default();
    let (source, version) = id.rsplit_once('#').unwrap_or_default();
    // The id omits a name that equals the directory's.
    let dir = source.rsplit('/').next().unwrap_or_default();
    version.split_once('@').map_or(dir, |(name, _)| name)
}

/// The flags that give rustc each library in cargo's JSON `messages`, under its package's name.
pub(crate) fn library_flags(messages: &str, extension: &str) -> Vec<String> {
    let messages = messages
        .lines()
        .flat_map(serde_json::from_str::<serde_json::Value>);
    let mut artifacts: Vec<_> = messages.filter(|it| it["filenames"].is_array()).collect();
    // Of two major versions of a package, the later one wins.
    artifacts.sort_by_key(|artifact| artifact["package_id"].to_string());
    let (mut dirs, mut libraries) = (BTreeSet::new(), BTreeMap::new());
    for artifact in &artifacts {
        // Cargo gives each library its own directory.
        let files = artifact["filenames"].as_array().into_iter().flatten();
        dirs.extend(files.filter_map(|file| Path::new(file.as_str()?).parent()));
        let file = artifact["filenames"][0].as_str().unwrap_or_default();
        if file.ends_with(extension) {
            libraries.insert(package_of(artifact).replace('-', "_"), file);
        }
    }
    let dirs = dirs
        .iter()
        .map(|dir| format!("-Ldependency={}", dir.display()));
    let libraries = libraries
        .iter()
        .map(|(name, file)| format!("--extern={name}={file}"));
    dirs.chain(libraries).collect()
}

/// The directory in which dpkg journals its changes until it has finished them.
const DPKG_JOURNAL: &str = "/var/lib/dpkg/updates";

/// Whether dpkg's journal has entries. Their names are numbers, unlike its temporary file's.
fn has_dpkg_entries(journal: &Path) -> bool {
    let mut files = journal.read_dir().into_iter().flatten().flatten();
    files.any(|it| it.file_name().to_string_lossy().parse::<u32>().is_ok())
}

/// Installs system packages. `args` holds any `apt-get install` options, then the package names.
pub(crate) fn apt_get(args: &[&str]) -> Result<(), Failure> {
    let command = |program: &str| {
        let mut command = Command::new(program);
        // Some packages prompt for configuration.
        command.env("DEBIAN_FRONTEND", "noninteractive");
        command
    };
    let mut install = command("apt-get");
    install.args(["install", "-y", "-q", "-o", "DPkg::Lock::Timeout=600"]);
    // apt-get installs nothing after an interrupted installation. dpkg fails here if that one is
    // still running, or lacks packages; apt-get then waits for it, or adds them.
    if has_dpkg_entries(Path::new(DPKG_JOURNAL)) {
        let _ = run(command("dpkg").args(["--configure", "--pending"]));
        install.args(["--fix-broken", "--no-remove"]);
    }
    run(command("apt-get").args(["update", "-q"]))?;
    run(install.args(args))
}

/// Sleeps in real time, which fault durations and external processes require.
pub(crate) fn sleep(time: std::time::Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_numbered_file_shows_an_interrupted_installation() {
        let journal = env::temp_dir().join(format!("ottla-dpkg-{}", std::process::id()));
        assert!(!has_dpkg_entries(&journal));
        std::fs::create_dir(&journal).unwrap();
        for (name, is_interrupted) in [("tmp.i", false), ("0007", true)] {
            std::fs::write(journal.join(name), "").unwrap();
            assert_eq!(has_dpkg_entries(&journal), is_interrupted);
        }
        std::fs::remove_dir_all(journal).unwrap();
    }
}
