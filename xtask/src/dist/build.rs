//! Builds statically linked binaries that contain no paths of the build machine.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use super::{Release, at};
use crate::{
    process::{Failure, apt_get, run},
    sim::{self, executable},
};

/// The path that replaces the source directory in the binaries.
pub(super) const SOURCES: &str = "/ottla";

/// The target and compiler flags of a release build.
pub(super) struct Build<'a> {
    release: &'a Release,
    /// The rustc target triple.
    pub(super) triple: String,
    flags: Vec<String>,
    c_flags: String,
}

impl<'a> Build<'a> {
    /// Selects musl, which is designed for static linking. If its target or C compiler is
    /// unavailable, falls back to glibc, whose host name resolution needs its shared files at run
    /// time.
    pub(super) fn new(release: &'a Release) -> Result<Self, Failure> {
        let triple_for = |c_library| format!("{}-unknown-linux-{c_library}", env::consts::ARCH);
        let mut triple = triple_for("musl");
        let mut rustup = Command::new("rustup");
        let has_musl = run(rustup
            .args(["target", "add", &triple])
            .stderr(Stdio::null()))
        .is_ok()
            && (has_musl_compiler() || apt_get(&["musl-tools"]).is_ok() && has_musl_compiler());
        if !has_musl {
            triple = triple_for("gnu");
            println!("musl is unavailable; linking glibc statically");
        }
        let home = env::var_os("CARGO_HOME").map(PathBuf::from);
        let home = home.or_else(|| Some(env::home_dir()?.join(".cargo")));
        // The last matching prefix wins, so the source directory comes after the build directory
        // that contains it. Generated code refers to the build directory, which would otherwise
        // change the symbols.
        let maps = [
            (Some(release.dir.clone()), "/built"),
            (Some(release.root.clone()), SOURCES),
            (home, "/cargo"),
        ];
        let maps: Vec<String> = maps
            .into_iter()
            .filter_map(|(from, to)| Some(format!("{}={to}", from?.display())))
            .collect();
        let mut flags = vec![
            "-Ctarget-feature=+crt-static".into(),
            "-Cstrip=debuginfo".into(),
        ];
        flags.extend(maps.iter().map(|map| format!("--remap-path-prefix={map}")));
        let c_flags: Vec<String> = maps
            .iter()
            .map(|map| format!("-ffile-prefix-map={map}"))
            .collect();
        Ok(Self {
            release,
            triple,
            flags,
            c_flags: c_flags.join(" "),
        })
    }

    /// Builds the three binaries and copies them to `dir`.
    pub(super) fn binaries(&self, dir: &Path) -> Result<(), Failure> {
        fs::create_dir_all(dir).map_err(at(dir))?;
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo
            .args([
                "build",
                "--quiet",
                "--profile=dist",
                "--locked",
                "--manifest-path",
            ])
            .arg(self.release.root.join("Cargo.toml"))
            .arg("--target-dir")
            .arg(&self.release.dir)
            .args(["--package", "ottla", "--package", "ottla-load"])
            .arg("--message-format=json-render-diagnostics");
        self.build(cargo, &[], &["ottla", "ottla-load"], dir)?;
        let simulator = sim::build_command(&self.release.root, &self.release.dir.join("sim"));
        self.build(simulator, &["--cfg", "madsim"], &[sim::PROGRAM], dir)
    }

    fn build(
        &self,
        mut cargo: Command,
        extra_flags: &[&str],
        names: &[&str],
        dir: &Path,
    ) -> Result<(), Failure> {
        let flags = self
            .flags
            .iter()
            .map(String::as_str)
            .chain(extra_flags.iter().copied());
        let flags: Vec<&str> = flags.collect();
        let output = cargo
            .env("CARGO_BUILD_TARGET", &self.triple)
            .env(
                "CARGO_ENCODED_RUSTFLAGS",
                OsString::from(flags.join("\u{1f}")),
            )
            .env("CFLAGS", &self.c_flags)
            .env("CARGO_INCREMENTAL", "0")
            // The linker strips it anyway.
            .env("CARGO_PROFILE_SIM_DEBUG", "none")
            // The allocator's C code embeds its compile time. Fix that at the Unix epoch.
            .env("SOURCE_DATE_EPOCH", "0")
            .stdout(Stdio::piped())
            .spawn()
            .and_then(Child::wait_with_output)
            .map_err(|error| Failure::Start("cargo build".into(), error))?;
        if !output.status.success() {
            return Err(Failure::Status("cargo build".into(), output.status.code()));
        }
        for name in names {
            let (built, copy) = (executable(&output, name)?, dir.join(name));
            fs::copy(&built, &copy).map_err(at(&copy))?;
        }
        Ok(())
    }
}

/// Whether there is a C compiler for musl.
fn has_musl_compiler() -> bool {
    let mut compiler = Command::new("musl-gcc");
    let output = compiler.arg("--version").output();
    output.is_ok_and(|output| output.status.success())
}
