//! Reads a scenario file of the simulator. The user's application takes the place of its workload.

use std::path::Path;

use ottla_faults::defaults::DURATION;
use ottla_tools::config_file;
use serde::{Deserialize, de::IgnoredAny};

use super::{
    fault::{Fault, Kind, Span},
    topology::{Config, Topology},
};

pub(super) type Chaos = ottla_faults::Chaos<Kind>;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Scenario {
    pub(super) cluster: Option<Topology>,
    pub(super) topics: Vec<Topic>,
    pub(super) faults: Vec<Fault>,
    pub(super) chaos: Option<Chaos>,
    pub(super) seed: Option<u64>,
    workload: Option<Workload>,
    expect: Option<IgnoredAny>,
    buggify: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) partitions: i32,
    pub(super) replicas: Option<i16>,
    #[serde(default)]
    pub(super) config: Config,
}

#[derive(Debug, Deserialize)]
struct Workload {
    duration: Option<Span>,
}

/// Whether `name` is one of the simulator's clients, such as `producer1`.
pub(super) fn is_simulated_client(name: &str) -> bool {
    const CLIENTS: &str = "admin auditor consumer copier hostile keyed member plain \
        producer session sharer streamer subscriber tenant timer transactor";
    let kind = name.trim_end_matches(|it: char| it.is_ascii_digit());
    kind != name && CLIENTS.split_whitespace().any(|it| it == kind)
}

impl Scenario {
    /// Also returns a warning for each part that has no effect here.
    pub(super) fn load(path: &Path) -> Result<(Self, Vec<String>), String> {
        let parsed = config_file::read(path)
            .map_err(|error| error.to_string())
            .and_then(|bytes| String::from_utf8(bytes).map_err(|_| "not UTF-8 text".to_owned()))
            .and_then(|text| Self::parse(&text));
        parsed.map_err(|reason| format!("{}: {reason}", path.display()))
    }

    fn parse(text: &str) -> Result<(Self, Vec<String>), String> {
        let mut scenario: Self = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            format!("line {line}: {}", error.message().replace('\n', "; "))
        })?;
        let unused = [
            ("[workload]", scenario.workload.is_some()),
            ("[expect]", scenario.expect.is_some()),
            ("[buggify]", scenario.buggify.is_some()),
        ];
        let unused: Vec<_> = unused.iter().filter(|it| it.1).map(|it| it.0).collect();
        let mut warnings = Vec::new();
        if !unused.is_empty() {
            warnings.push(format!("only the simulator runs {}", unused.join(", ")));
        }
        scenario.faults.retain_mut(|fault| {
            fault.duration.get_or_insert(DURATION);
            let client = fault.node.as_deref().filter(|it| is_simulated_client(it));
            if let Some(client) = client {
                let kind = fault.fault;
                warnings.push(format!("skipping {kind} of {client}, a simulated client"));
            }
            client.is_none()
        });
        scenario.faults.sort_by_key(|fault| fault.at);
        Ok((scenario, warnings))
    }

    /// When `[chaos]` ends.
    pub(super) fn duration(&self) -> Option<Span> {
        self.workload.as_ref()?.duration
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_simulated_clients_are_skipped_with_a_warning() {
        let text = "[workload]\nproducers = 1\nduration = '9s'\n\
            [[faults]]\nat = '5s'\nfault = 'power-loss'\nnode = 'producer1'\n\
            [[faults]]\nat = '2s'\nfault = 'cut'\nlasts = '3s'\n\
            [[faults]]\nat = '1s'\nfault = 'kill'\nnode = 'broker2'\n";
        let (scenario, warnings) = Scenario::parse(text).unwrap();
        let faults: Vec<_> = scenario.faults.iter().map(Fault::to_string).collect();
        assert_eq!(faults, ["kill broker2 for 1s", "partition for 3s"]);
        assert_eq!(scenario.duration(), Some(Span::millis(9000)));
        assert_eq!(warnings.len(), 2);
        assert!(warnings[1].contains("power-loss of producer1"));
    }

    #[test]
    fn error_is_one_line_with_the_line_number() {
        for (text, expected) in [
            ("[[faults]]\nat = '1s'\nfault = 'bit-rot'", "line 3: the"),
            (
                "[cluster]\nsecured = true",
                "line 2: unknown field `secured`",
            ),
            ("\n\n\n[[topics]", "line 4"),
        ] {
            let error = Scenario::parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
            assert!(!error.contains('\n'));
        }
    }
}
