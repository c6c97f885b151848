//! `cargo xtask scale`: how the cost of brokers grows with partitions, connections, groups,
//! members, producers and stored data. `docs/scale.md` describes the method.

mod classic_members;
mod connections;
mod consumer;
mod groups;
mod members;
mod monitoring;
mod node;
mod options;
mod partitions;
mod producers;
mod segments;
mod steps;
mod table;
mod wire;

use std::fs;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::{
    node::Node,
    options::{Options, PARTITIONS, USAGE},
    steps::Outcome,
    table::{Figures, table},
};
use super::{contenders::Contender, machine};
use crate::{
    paths::InteropPaths,
    process::{Failure, cargo, run},
};

/// A quantity that is measured on one broker, at a tenth of its size and at its full size.
struct Dimension {
    /// The name for `--only`.
    name: &'static str,
    title: &'static str,
    size: usize,
    /// Runs all steps at a size. The figures keep the results of those that finished.
    measure: fn(&mut Node, usize, &mut Figures) -> Outcome,
}

const DIMENSIONS: &[Dimension] = &[
    Dimension {
        name: "connections",
        title: "connections",
        size: 10_000,
        measure: connections::measure,
    },
    Dimension {
        name: "groups",
        title: "groups",
        size: 10_000,
        measure: groups::measure,
    },
    Dimension {
        name: "members",
        title: "members of a group, consumer protocol",
        size: 1_000,
        measure: members::measure,
    },
    Dimension {
        name: "members",
        title: "members of a group, classic protocol",
        size: 1_000,
        measure: classic_members::measure,
    },
    Dimension {
        name: "producers",
        title: "producer ids",
        size: 1_000_000,
        measure: producers::measure,
    },
    Dimension {
        name: "stored",
        title: "stored segments of 1 GiB (sparse files)",
        size: 1_000,
        measure: segments::measure,
    },
];

pub(crate) fn scale(arguments: &[String]) -> Result<(), Failure> {
    let options = Options::parse(arguments).ok_or(Failure::Usage(USAGE))?;
    let mut paths = InteropPaths::new()?;
    if options.contenders.contains(&Contender::Kafka) {
        paths.install(&["java"])?;
    }
    run(cargo().args(["build", "--release", "--package", "ottla"]))?;
    // Other commands remove the data directories that they find under their own names.
    paths.installed.push("scale");
    measure_all(&paths, &options).map_err(|error| match error.downcast() {
        Ok(failure) => *failure,
        Err(error) => Failure::Found(error.to_string()),
    })
}

fn measure_all(paths: &InteropPaths, options: &Options) -> Outcome {
    fs::create_dir_all(paths.installed())?;
    println!("{}", machine::describe());
    if let Some(limit) = limit_open_files(options.open_files)? {
        println!("Each process may open {limit} files.");
    }
    if options.selects(PARTITIONS) {
        for &size in &options.partitions {
            let runs = options.contenders.iter();
            let runs = runs.map(|&it| (it.title().to_owned(), it, size));
            compare(
                &format!("{size} partitions"),
                runs,
                |contender, size, figures| partitions::measure(paths, contender, size, figures),
            )?;
        }
    }
    for dimension in DIMENSIONS.iter().filter(|it| options.selects(it.name)) {
        let runs = options.contenders.iter().flat_map(|&it| {
            let sizes = [dimension.size / 10, dimension.size];
            sizes.map(|size| (format!("{}, {size}", it.title()), it, size))
        });
        compare(dimension.title, runs, |contender, size, figures| {
            let mut node = Node::start(paths, contender)?;
            (dimension.measure)(&mut node, size, figures)?;
            node.finish()
        })?;
    }
    Ok(())
}

/// Sets this process's limit on open files, which the brokers inherit, and returns it. A broker
/// raises its soft limit to the hard one, so `limit` replaces both.
fn limit_open_files(limit: Option<u32>) -> Outcome<Option<u64>> {
    let maximum = limit.map(u64::from).or(getrlimit(Resource::Nofile).maximum);
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum })
        .map_err(|error| format!("cannot set the limit on open files: {error}"))?;
    Ok(maximum)
}

/// Measures each run, given as its column's title, its system and its size, and prints the table.
/// Only Ottla's failures fail the command.
fn compare<S>(
    title: &str,
    runs: impl Iterator<Item = (String, Contender, S)>,
    measure: impl Fn(Contender, S, &mut Figures) -> Outcome,
) -> Outcome {
    let (mut columns, mut outcome) = (Vec::new(), Ok(()));
    for (column, contender, size) in runs {
        let mut figures = Figures::default();
        match measure(contender, size, &mut figures) {
            Err(error) if contender == Contender::Ottla && outcome.is_ok() => outcome = Err(error),
            Err(error) => println!("{column} did not finish: {error}"),
            Ok(()) => {}
        }
        columns.push((column, figures));
    }
    println!("\n{}", table(title, &columns));
    outcome
}
