//! The command line of `cargo xtask scale`.

use super::DIMENSIONS;
use crate::bench::contenders::Contender;

pub(super) const USAGE: &str = "\
usage: cargo xtask scale [OPTION...]

Measures how the cost of brokers grows in each dimension, and prints tables (docs/scale.md). Fails
if Ottla loses state, logs an error or does not finish a step.

  --only LIST        comma-separated dimensions (all):
                     partitions,connections,groups,members,producers,stored
  --partitions LIST  comma-separated numbers of partitions (2000,20000,100000)
  --open-files N     limit each process to N file descriptors (the hard limit of the shell)
  --against kafka    also measure Apache Kafka
";

pub(super) const PARTITIONS: &str = "partitions";

#[derive(Debug, PartialEq)]
pub(super) struct Options {
    only: Option<Vec<String>>,
    pub(super) partitions: Vec<u32>,
    pub(super) open_files: Option<u32>,
    pub(super) contenders: Vec<Contender>,
}

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Option<Self> {
        let mut options = Self {
            only: None,
            partitions: vec![2_000, 20_000, 100_000],
            open_files: None,
            contenders: vec![Contender::Ottla],
        };
        let positive = |text: &str| text.parse().ok().filter(|it| *it > 0);
        let dimension = |name: &str| {
            let is_known = name == PARTITIONS || DIMENSIONS.iter().any(|it| it.name == name);
            is_known.then(|| name.to_owned())
        };
        for pair in arguments.chunks(2) {
            match (pair[0].as_str(), pair.get(1)?.as_str()) {
                ("--only", list) => {
                    options.only = Some(list.split(',').map(dimension).collect::<Option<_>>()?);
                }
                ("--partitions", list) => {
                    options.partitions = list.split(',').map(positive).collect::<Option<_>>()?;
                }
                ("--open-files", limit) => options.open_files = Some(positive(limit)?),
                ("--against", "kafka") => {
                    options.contenders = vec![Contender::Ottla, Contender::Kafka];
                }
                _ => return None,
            }
        }
        Some(options)
    }

    pub(super) fn selects(&self, dimension: &str) -> bool {
        let only = self.only.as_ref();
        only.is_none_or(|names| names.iter().any(|it| it == dimension))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<Options> {
        Options::parse(&Vec::from_iter(line.split_whitespace().map(str::to_owned)))
    }

    #[test]
    fn options_are_parsed() {
        let line = "--partitions 5,70 --against kafka --open-files 1024 --only partitions,stored";
        let options = parse(line).unwrap();
        assert_eq!(options.partitions, [5, 70]);
        assert_eq!(options.contenders, [Contender::Ottla, Contender::Kafka]);
        assert_eq!(options.open_files, Some(1024));
        let selected = [PARTITIONS, "groups", "stored"].map(|it| options.selects(it));
        assert_eq!(selected, [true, false, true]);
    }

    #[test]
    fn every_dimension_runs_by_default_and_is_in_the_usage() {
        for dimension in DIMENSIONS {
            assert!(parse("").unwrap().selects(dimension.name));
            assert!(USAGE.contains(dimension.name));
        }
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in [
            "--partitions",
            "--partitions 0",
            "--partitions 5,",
            "--against klite",
            "--only topics",
            "--only groups,",
            "--open-files 0",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
