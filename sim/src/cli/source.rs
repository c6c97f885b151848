//! Loads a scenario from a file or generates it from a seed.

use std::path::{Path, PathBuf};

use ottla_client::text::escape;

use super::UsageError;
use crate::scenario::{Scenario, review::Review};

/// The default seed for a file without one.
const DEFAULT_SEED: u64 = 1;

/// The arguments that select a scenario.
#[derive(Debug, clap::Args)]
pub(super) struct Source {
    /// The scenario file. By default the scenario is generated from the seed.
    pub(super) file: Option<PathBuf>,
    /// The seed. With a file, it defaults to the seed in the file, or 1.
    #[arg(long, required_unless_present = "file")]
    pub(super) seed: Option<u64>,
    /// Generates a multi-node cluster, as `fuzz --cluster` does.
    #[arg(long, conflicts_with = "file")]
    pub(super) cluster: bool,
}

/// Seeds from this one on generate a cluster even without `--cluster`.
pub(super) const CLUSTERS_FROM: u64 = 1_000_000_000_000;

/// Generates the scenario of a seed.
pub(super) fn generated(seed: u64, cluster: bool) -> RunSpec {
    let scenario = match cluster || seed >= CLUSTERS_FROM {
        true => Scenario::generate_cluster(seed),
        false => Scenario::generate(seed),
    };
    RunSpec::new(scenario, seed, seed_args(seed, cluster))
}

/// The command-line arguments that select a generated scenario.
pub(super) fn seed_args(seed: u64, cluster: bool) -> String {
    format!("--seed {seed}{}", if cluster { " --cluster" } else { "" })
}

/// A scenario and the seed to run it with.
#[derive(Debug)]
pub(super) struct RunSpec {
    pub(super) scenario: Scenario,
    pub(super) seed: u64,
    /// The command-line arguments that reproduce this run.
    pub(super) args: String,
    /// The name of its file. Empty if it has none.
    pub(super) file: String,
    /// The contents of its file, unless it is generated.
    pub(super) text: Option<String>,
    /// What the file asks for, but no run can test.
    pub(super) warnings: Vec<String>,
}

impl RunSpec {
    pub(super) fn new(scenario: Scenario, seed: u64, args: String) -> Self {
        Self {
            scenario,
            seed,
            args,
            file: String::new(),
            text: None,
            warnings: Vec::new(),
        }
    }
}

impl Source {
    pub(super) fn load(&self) -> Result<RunSpec, UsageError> {
        match &self.file {
            Some(file) => from_file(file, self.seed),
            None => Ok(generated(self.seed.unwrap_or(DEFAULT_SEED), self.cluster)),
        }
    }
}

/// Loads a scenario file. `seed` overrides the seed in the file.
pub(super) fn from_file(file: &Path, seed: Option<u64>) -> Result<RunSpec, UsageError> {
    let path = escape(&file.to_string_lossy()).into_owned();
    let text = std::fs::read_to_string(file).map_err(|error| UsageError::of(&path, error))?;
    let mut spec = from_text(&text, seed).map_err(|error| UsageError::of(&path, error))?;
    spec.file.clone_from(&path);
    spec.args = match spec.scenario.seed {
        Some(own) if own == spec.seed => path,
        _ => format!("{path} --seed {}", spec.seed),
    };
    Ok(spec)
}

/// Parses the text of a scenario file.
pub(super) fn from_text(text: &str, seed: Option<u64>) -> Result<RunSpec, String> {
    // The review comes first, because it knows the line of an invalid setting.
    let review = toml::from_str(text)
        .map(|it| Review::of(&it))
        .unwrap_or_default();
    if let Some(error) = review.errors.first() {
        return Err(error.located(text));
    }
    let scenario = Scenario::from_toml(text).map_err(|error| one_line(&error.to_string()))?;
    let seed = seed.or(scenario.seed).unwrap_or(DEFAULT_SEED);
    Ok(RunSpec {
        scenario,
        seed,
        args: String::new(),
        file: String::new(),
        text: Some(text.to_owned()),
        warnings: review.warnings.iter().map(|it| it.located(text)).collect(),
    })
}

/// Joins the TOML parser's multi-line error (position, source line, marker, expectation) into one
/// line.
fn one_line(error: &str) -> String {
    let lines = error.lines().map(|line| match line.split_once('|') {
        Some((number, rest)) if number.trim().chars().all(|one| one.is_ascii_digit()) => {
            rest.trim()
        }
        _ => line.trim(),
    });
    let has_content = |line: &&str| !line.trim_matches('^').is_empty();
    lines.filter(has_content).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_file_gives_one_line_with_position_key_and_expectation() {
        let base = "[[topics]]\nname='t'\npartitions=1\n[workload]\nproducers=1\nconsumers=1\n";
        let text = format!("{base}duration = \"5 minutes\"\n");
        let error = from_text(&text, None).unwrap_err();
        assert_eq!(error.lines().count(), 1, "{error}");
        for part in ["line 7", "duration = \"5 minutes\"", "expected a duration"] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn seed_argument_overrides_file_seed_which_overrides_the_default() {
        let base = "[[topics]]\nname='t'\npartitions=1\n\
                    [workload]\nproducers=1\nconsumers=1\nduration='1s'\n";
        let own = format!("seed = 7\n{base}");
        let seed = |text: &str, given| from_text(text, given).unwrap().seed;
        assert_eq!((seed(base, None), seed(&own, None)), (1, 7));
        assert_eq!((seed(base, Some(3)), seed(&own, Some(3))), (3, 3));
    }
}
