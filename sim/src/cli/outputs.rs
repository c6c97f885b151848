//! The files of `fuzz --report` and `--junit`. They are replaced as results arrive, so they are
//! valid however the command ends.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    junit::{self, Case},
    totals::Totals,
};

#[derive(Debug, clap::Args)]
pub(super) struct Outputs {
    /// Writes the totals as JSON.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Writes each seed's result as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub(super) junit: Option<PathBuf>,
}

impl Outputs {
    /// `problems` are the failures of the campaign as a whole.
    pub(super) fn write(
        &self,
        totals: &Totals,
        cases: &[Case],
        problems: &[String],
    ) -> Result<(), String> {
        let write = |file: &Option<PathBuf>, text: &dyn Fn() -> String| match file {
            Some(file) => replace(file, &text(), !totals.unfinished)
                .map_err(|error| format!("{}: {error}", file.display())),
            None => Ok(()),
        };
        let unfinished = ("unfinished", "the campaign has not finished");
        let problems: Vec<_> = (problems.iter().map(|it| ("marks", it.as_str())))
            .chain(totals.unfinished.then_some(unfinished))
            .collect();
        let report = write(&self.report, &|| totals.to_json());
        write(&self.junit, &|| junit::text(cases, &problems)).and(report)
    }
}

fn replace(file: &Path, text: &str, is_last: bool) -> io::Result<()> {
    match fs::symlink_metadata(file) {
        // A link, a pipe or a device, such as /dev/stdout, takes only one document.
        Ok(it) if !it.is_file() && !it.is_dir() => match is_last {
            true => fs::write(file, text),
            false => Ok(()),
        },
        _ => {
            let mut next = file.as_os_str().to_owned();
            next.push(format!(".{}.tmp", std::process::id()));
            let replaced = fs::write(&next, text).and_then(|()| fs::rename(&next, file));
            // A file can be writable where its directory is not, or be a mount point.
            replaced.or_else(|_| {
                let _ = fs::remove_file(&next);
                fs::write(file, text)
            })
        }
    }
}
