//! `cargo xtask bench`: compares Ottla with other brokers in one run on the local machine.
//!
//! Each round (a "pair") runs the same workload on every broker. The order alternates (A B, B A,
//! ...), so that background load affects all brokers equally. The workloads come from third-party
//! clients ([`clients`]) and from [`generator`].
//! Each broker runs with its defaults, so Ottla syncs before it
//! acknowledges. Wall time on a shared machine is noisy, so only the ratios are meaningful. CI
//! enforces operation counts instead of timings.
//!
//! [`warm_rows`] has the rows that [`warm`] runs, and [`rows`] the others.
//! [`usage`] measures resource use, and
//! [`report`] formats the table.

#![allow(clippy::print_stdout, reason = "the table is the command's output")]

mod background;
mod bucket;
mod clients;
mod cluster;
mod compaction;
mod connection_pool;
mod contenders;
mod controller;
mod generator;
mod groups;
mod history;
mod latencies;
mod loaders;
mod machine;
mod many_partitions;
mod plot;
mod power;
mod profile;
mod protocol;
mod report;
mod rows;
mod run;
mod scale;
mod soak;
mod stored;
mod throttle;
mod transactions;
mod usage;
mod warm;
mod warm_rows;

use std::{fs, path::PathBuf};

use self::{contenders::Contender, report::Report, rows::Row, run::Bench};
pub(crate) use self::{scale::scale, soak::soak};
use crate::process::{Failure, root};

const USAGE: &str = "\
usage: cargo xtask bench [OPTION...]

Runs the same workloads on Ottla and on other brokers in turn, and prints a table.

  --against LIST  comma-separated brokers to compare with, or `none` (kafka)
                    kafka   Apache Kafka, fetched from Maven Central
                    klite   the binary in $KLITE, or on PATH
                    before  the build of Ottla in $BEFORE
  --rows LIST     run these comma-separated rows (the rows with warmed-up brokers)
  --pairs N       run each workload N times on each broker (3)
  --scale F       multiply the workload sizes by F, such as 0.1 for a quick run (1)
  --json FILE     write every sample to FILE
  --write         save the table in target/side-by-side.md, and the plot in target/latency.svg
  --profile       profile Ottla in each row with Linux's perf
  --list          print all rows
";

/// The file that `--write` updates.
const RESULTS_PAGE: &str = "target/side-by-side.md";
const PLOT: &str = "target/latency.svg";

#[derive(Debug, PartialEq)]
struct Options {
    against: Vec<Contender>,
    rows: Vec<&'static Row>,
    pairs: usize,
    scale: f64,
    json: Option<PathBuf>,
    write: bool,
    profile: bool,
    list: bool,
}

/// Runs `cargo xtask bench ARGUMENTS`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let options = parse(arguments)?;
    if options.list {
        for row in rows::all() {
            println!("{:22} {}", row.id, row.name);
        }
        return Ok(());
    }
    let contenders: Vec<_> = [Contender::Ottla]
        .into_iter()
        .chain(options.against)
        .collect();
    let bench = Bench::prepare(&contenders, options.scale, options.profile)?;
    let mut report = Report::new(machine::describe(), arguments, options.pairs);
    for row in options.rows {
        println!("{}: {}", row.id, row.name);
        let mut measured = bench.measure(row, options.pairs)?;
        if options.profile && measured.profile.is_none() {
            measured.profile = bench.profile(row)?;
        }
        print!("{}", measured.lines());
        print!("{}", measured.profile.as_deref().unwrap_or_default());
        report.add(measured);
        if options.write {
            write_page(RESULTS_PAGE, &report.page())?;
            let written = report
                .plot()
                .map_or(Ok(()), |it| fs::write(root().join(PLOT), it));
            written.map_err(|error| Failure::Start(PLOT.into(), error))?;
        }
    }
    println!("\n{}", report.table());
    if let Some(file) = options.json {
        let failed = |error| Failure::Start(file.display().to_string(), error);
        fs::write(&file, report.json()).map_err(failed)?;
    }
    Ok(())
}

/// Writes a page, and keeps the reasons section of the page that it replaces.
fn write_page(file: &str, page: &str) -> Result<(), Failure> {
    let path = root().join(file);
    let before = fs::read_to_string(&path).unwrap_or_default();
    let page = report::with_reasons(page, &before);
    fs::write(path, page).map_err(|error| Failure::Start(file.into(), error))
}

fn parse(arguments: &[String]) -> Result<Options, Failure> {
    let mut options = Options {
        against: vec![Contender::Kafka],
        rows: rows::by_default().collect(),
        pairs: 3,
        scale: 1.0,
        json: None,
        write: false,
        profile: false,
        list: false,
    };
    let invalid = || Failure::Usage(USAGE);
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(invalid);
        match argument.as_str() {
            "--against" => {
                let names = value()?
                    .split(',')
                    .filter(|name| !["none", "nobody"].contains(name));
                let named = names.map(|name| Contender::named(name).ok_or_else(invalid));
                options.against = named.collect::<Result<_, _>>()?;
            }
            "--rows" => {
                let named = value()?
                    .split(',')
                    .map(|id| rows::of(id).ok_or_else(invalid));
                options.rows = named.collect::<Result<_, _>>()?;
            }
            "--pairs" => {
                options.pairs = value()?
                    .parse()
                    .ok()
                    .filter(|n| *n > 0)
                    .ok_or_else(invalid)?;
            }
            "--scale" => {
                let scale = value()?
                    .parse()
                    .ok()
                    .filter(|f: &f64| f.is_finite() && *f > 0.0);
                options.scale = scale.ok_or_else(invalid)?;
            }
            "--json" => options.json = Some(PathBuf::from(value()?)),
            "--write" => options.write = true,
            "--profile" => options.profile = true,
            "--list" => options.list = true,
            _ => return Err(invalid()),
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn default_is_the_warm_rows_against_kafka() {
        let options = parse(&[]).expect("no arguments are valid");
        assert_eq!(options.against, [Contender::Kafka]);
        assert_eq!(options.rows.len(), warm_rows::ROWS.len() + 2);
        let line = "--against klite,kafka --rows produce-1k,start --pairs 2 --scale 0.5 --json f";
        let options = parse(&words(line)).expect("the input is valid");
        assert_eq!(options.against, [Contender::Klite, Contender::Kafka]);
        let ids: Vec<_> = options.rows.iter().map(|row| row.id).collect();
        assert_eq!(ids, ["produce-1k", "start"]);
        assert_eq!((options.pairs, options.scale), (2, 0.5));
        let options = parse(&words("--against nobody")).expect("the input is valid");
        assert_eq!(options.against, []);
    }

    #[test]
    fn invalid_arguments_are_rejected_with_the_usage() {
        for invalid in [
            "--rows none",
            "--against redpanda",
            "--pairs 0",
            "--scale -1",
            "--scale nan",
            "--json",
            "5",
        ] {
            let result = parse(&words(invalid));
            assert!(matches!(result, Err(Failure::Usage(_))), "{invalid}");
        }
    }
}
