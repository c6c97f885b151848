//! Triggers: protocol events that start a fault, as a fault's `when` table.

use std::{fmt, str::FromStr};

use ottla_core::{machines::MACHINES, marks};
use ottla_faults::Line;
use ottla_wire::messages::ApiKey;
use serde::{Deserialize, Serialize};

use super::Span;

/// Something that happens on a node, written as `source:name`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProtocolEvent {
    /// `request:Vote`: the node sends a request of this API.
    Request(ApiKey),
    /// `response:Vote`: the node sends a response of this API.
    Response(ApiKey),
    /// A machine of [`MACHINES`] enters a state or handles an input, a coverage mark is reached,
    /// or one of [`WORLD_EVENTS`].
    Named(&'static str, &'static str),
}

/// The source of the events that are named after coverage marks.
pub(crate) const MARK: &str = "mark";

/// The events that the simulator itself reports, by source.
pub const WORLD_EVENTS: [(&str, &[&str]); 6] = [
    ("disk", &["write", "sync", "truncate", "split-offset"]),
    // A file of this kind is renamed or removed.
    (
        "file",
        &["segment", "snapshot", "quorum-state", "checkpoint", "other"],
    ),
    ("process", &["started", "ready", "stopping"]),
    // A write reaches the object store.
    ("store", &["upload", "commit", "conflict", "delete"]),
    ("fault", &["started", "ended"]),
    (
        "metadata",
        &[
            "leader-changed",
            "leaderless",
            "reassigning",
            "eligible-replica",
        ],
    ),
];

impl ProtocolEvent {
    /// Every source other than `request` and `response`, with its events.
    fn sources() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
        let machines = MACHINES.iter().map(|machine| {
            let states = machine.facets.iter().flat_map(|facet| facet.iter());
            (
                machine.name,
                states.chain(machine.inputs).copied().collect(),
            )
        });
        let marks = (MARK, marks::ALL.iter().map(|mark| mark.name).collect());
        let world = WORLD_EVENTS.map(|(source, names)| (source, names.to_vec()));
        machines.chain(world).chain([marks])
    }

    /// Whether the event is a request or a response.
    #[must_use]
    pub fn is_message(self) -> bool {
        !matches!(self, Self::Named(..))
    }
}

impl FromStr for ProtocolEvent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unknown = |expected: &str| format!("unknown event {text:?}; expected {expected}");
        let (source, name) = text.split_once(':').unwrap_or((text, ""));
        if let "request" | "response" = source {
            let api = ApiKey::ALL.iter().find(|api| api.to_string() == name);
            let api = *api.ok_or_else(|| {
                let names = Vec::from_iter(ApiKey::ALL.iter().map(ToString::to_string));
                unknown(&format!("{source}: and a Kafka API: {}", names.join(", ")))
            })?;
            return Ok(if source == "request" {
                Self::Request(api)
            } else {
                Self::Response(api)
            });
        }
        let Some((source, names)) = Self::sources().find(|(known, _)| *known == source) else {
            let sources: Vec<_> = Self::sources().map(|(source, _)| source).collect();
            let sources = sources.join(", ");
            return Err(unknown(&format!(
                "SOURCE:NAME, with a source of request, response, {sources}"
            )));
        };
        match names.iter().find(|known| **known == name) {
            Some(name) => Ok(Self::Named(source, name)),
            None => Err(unknown(&format!(
                "{source}: and one of {}",
                names.join(", ")
            ))),
        }
    }
}

impl fmt::Display for ProtocolEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(api) => write!(f, "request:{api}"),
            Self::Response(api) => write!(f, "response:{api}"),
            Self::Named(source, name) => write!(f, "{source}:{name}"),
        }
    }
}

impl<'de> Deserialize<'de> for ProtocolEvent {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

impl Serialize for ProtocolEvent {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Delays a fault from its `at` until an event occurs on any node.
pub type Trigger = ottla_faults::Trigger<ProtocolEvent>;

/// The line of each fault's trigger in a valid scenario file.
pub(super) fn lines(text: &str) -> Vec<Line> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct File {
        faults: Vec<Fault>,
    }
    #[derive(Deserialize)]
    struct Fault {
        when: Option<When>,
    }
    #[derive(Deserialize)]
    struct When {
        event: toml::Spanned<String>,
    }
    let line = |when: When| text[..when.event.span().start].matches('\n').count() + 1;
    let faults = toml::from_str::<File>(text).unwrap_or_default().faults;
    faults
        .into_iter()
        .map(|fault| Line(fault.when.map(line)))
        .collect()
}

/// The `[buggify]` table: the points of [`ottla_core::buggify`] that are forced while faults are
/// injected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Buggify {
    /// The enabled points.
    pub points: Vec<PointName>,
    /// How often in 10,000 times an enabled point is forced.
    pub per_10000: u32,
    /// The longest pause at a point that delays.
    pub delay_max: Span,
}

/// The name of an existing point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PointName(pub(crate) &'static str);

impl<'de> Deserialize<'de> for PointName {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let names = || ottla_core::buggify::ALL.iter().map(|point| point.name);
        names().find(|name| *name == text).map(Self).ok_or_else(|| {
            let names = names().collect::<Vec<_>>().join(", ");
            serde::de::Error::custom(format!("unknown point {text:?}; expected one of {names}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Scenario, *};

    const BASE: &str =
        "[[topics]]\nname='t'\npartitions=1\n[workload]\nproducers=1\nconsumers=1\nduration='5s'\n";

    #[test]
    fn every_event_round_trips_through_its_name() {
        let named = ProtocolEvent::sources().flat_map(|(source, names)| {
            names
                .into_iter()
                .map(move |name| ProtocolEvent::Named(source, name))
        });
        for event in named.chain(ApiKey::ALL.iter().copied().map(ProtocolEvent::Response)) {
            assert_eq!(event.to_string().parse(), Ok(event));
        }
    }

    #[test]
    fn unknown_event_or_point_is_rejected_with_its_line_and_the_alternatives() {
        let fault = |event| format!("[[faults]]\nat='1s'\nfault='kill'\nwhen={{event='{event}'}}");
        let point = "[buggify]\nper_10000=1\ndelay_max='1s'\npoints=['slow']".to_owned();
        for (text, expected) in [
            (fault("request:Votes"), "a Kafka API"),
            (fault("election:king"), "candidate"),
            (fault("mark:TORN"), "TORN_TAIL_CUT"),
            (fault("vote"), "SOURCE:NAME"),
            (point, "late-heartbeat"),
        ] {
            let error = Scenario::from_toml(&format!("{BASE}{text}"))
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("line 11") && error.contains(expected),
                "{error}"
            );
        }
    }
}
