//! The `[schedule]` table of a scenario: brokers that are added, and producers that come and go.

use serde::{Deserialize, Serialize};

use super::{Scenario, Span};

/// When a node runs, counted from the start of the workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Period {
    /// When it starts for the first time.
    pub from: Span,
    /// When a producer closes. By default it runs to the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Span>,
}

impl Scenario {
    /// The error has the name of the node.
    pub(super) fn check_schedule(&self) -> Result<(), (&str, String)> {
        let (members, nodes) = (self.cluster.members(), self.node_names());
        for (name, period) in &self.schedule {
            let server = members.iter().position(|it| it.name == *name);
            let problem = match server {
                _ if !nodes.contains(name) => "is not a node of the scenario",
                None if !name.starts_with("producer") && !name.starts_with("plain") => {
                    "is neither a broker nor a producer"
                }
                Some(at) if members[at].is_controller => {
                    "is a voter; expected a broker beyond `cluster.voters`"
                }
                Some(..3) => "is one of the first three brokers, which the internal topics need",
                Some(_) if period.until.is_some() => "cannot have an `until`; use a `stop` fault",
                _ if period.until.unwrap_or(period.from) >= self.workload.duration => {
                    "starts or stops after `workload.duration`"
                }
                _ if period.until.is_some_and(|it| it <= period.from) => "stops before it starts",
                _ => continue,
            };
            return Err((name, format!("{name:?} {problem}")));
        }
        Ok(())
    }
}
