//! The `picture` suite: opens the simulator's timeline view in headless Chromium.
//!
//! It is an interop suite because it needs a browser. It leaves screenshots in
//! `target/interop/picture/` for inspection.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use super::{PICTURE, Tally};
use crate::{
    paths::InteropPaths,
    process::{Failure, apt_get, run},
    sim,
    test::UNOPTIMIZED,
};

/// The seed of the scenario that the browser displays.
const SEED: &str = "3";

impl InteropPaths {
    /// Installs Chromium with apt-get, and its driver with npm.
    pub(super) fn install_browser(&self) -> Result<(), Failure> {
        if Command::new("chromium").arg("--version").output().is_err() {
            apt_get(&["--no-install-recommends", "chromium", "fonts-dejavu-core"])?;
        }
        run(Command::new("npm")
            .current_dir(self.sources.join(PICTURE))
            .args(["ci", "--silent", "--no-audit", "--no-fund"]))
    }

    /// Generates the pages and opens them.
    pub(super) fn picture(&self, tally: &mut Tally) -> Result<(), Failure> {
        let dir = self.installed.join(PICTURE);
        let failed = |error| Failure::Start(PICTURE.into(), error);
        fs::create_dir_all(&dir).map_err(failed)?;
        let pages = self.pages(&dir)?;
        tally.print(format_args!("-- {PICTURE}"));
        let script = self.sources.join(PICTURE).join("picture.js");
        let browser = || {
            let mut browser = Command::new("node");
            browser.arg(&script).args(&pages).arg(&dir);
            browser
        };
        self.count(PICTURE, browser, tally)
    }

    /// Generates two pages: one for a failing run, and one for a synthetic run that loses a record.
    fn pages(&self, dir: &std::path::Path) -> Result<[PathBuf; 2], Failure> {
        let pages = [dir.join("run.html"), dir.join("hand.html")];
        for page in &pages {
            // A stale page must not hide a failure to generate the new one.
            let _ = fs::remove_file(page);
        }
        let failed = |error| Failure::Start("ottla-sim".into(), error);
        // The run is expected to fail. Only the page matters; the checks need its early records.
        Command::new(sim::build()?)
            .arg("replay")
            .arg(self.sources.join(PICTURE).join("scenario.toml"))
            .args(["--seed", SEED, "--all", "--html"])
            .arg(&pages[0])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .map_err(failed)?;
        run(sim::cargo("test")
            .args(["--quiet", "--package", "ottla-sim", "--lib", UNOPTIMIZED])
            .arg("write_fixture_page_for_the_browser_test")
            .args(["--", "--ignored"])
            .env("OTTLA_PICTURE", &pages[1])
            .stdout(Stdio::null()))?;
        match pages.iter().find(|page| !page.exists()) {
            Some(missing) => Err(Failure::Found(format!(
                "{} was not generated",
                missing.display()
            ))),
            None => Ok(pages),
        }
    }
}
