//! A request for a fault, from the HTTP API, the command line or a scenario file.

use std::{fmt, str::FromStr};

pub(super) use ottla_faults::{DevKind as Kind, Span};
use ottla_wire::messages::ApiKey;
use serde::{Deserialize, Serialize};

pub(super) type Parameters = ottla_faults::Parameters<Event>;
pub(super) type Trigger = ottla_faults::Trigger<Event>;

/// A message of one API, written as `request:Produce` or `response:EndTxn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Request(ApiKey),
    Response(ApiKey),
}

impl Event {
    pub(super) fn api(self) -> ApiKey {
        let (Self::Request(api) | Self::Response(api)) = self;
        api
    }
}

impl FromStr for Event {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (direction, name) = text.split_once(':').unwrap_or_default();
        match (direction, ApiKey::ALL.iter().find(|it| it.name() == name)) {
            ("request", Some(api)) => Ok(Self::Request(*api)),
            ("response", Some(api)) => Ok(Self::Response(*api)),
            _ => Err(format!(
                "unknown event {text:?}; expected request:API or response:API, \
                 such as response:Produce"
            )),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(api) => write!(f, "request:{}", api.name()),
            Self::Response(api) => write!(f, "response:{}", api.name()),
        }
    }
}

impl<'de> Deserialize<'de> for Event {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl Serialize for Event {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// A `[[faults]]` table of a scenario, or the body of `POST /faults`. Unlike
/// [`ottla_faults::Fault`], it may leave its node and its end open.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    /// The time from the start of the cluster. Only a scenario has it.
    #[serde(default, skip_serializing)]
    pub(super) at: Span,
    pub(super) fault: Kind,
    #[serde(default, deserialize_with = "name_or_id")]
    pub(super) node: Option<String>,
    /// Without it, the fault lasts until the cluster is healed.
    #[serde(alias = "lasts")]
    pub(super) duration: Option<Span>,
    #[serde(default)]
    pub(super) with: Parameters,
    pub(super) when: Option<Trigger>,
}

fn name_or_id<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(match serde_json::Value::deserialize(from)? {
        serde_json::Value::Null => None,
        serde_json::Value::String(name) => Some(name),
        other => Some(other.to_string()),
    })
}

impl Fault {
    pub(super) fn new(fault: Kind) -> Self {
        Self {
            at: Span::default(),
            fault,
            node: None,
            duration: None,
            with: Parameters::default(),
            when: None,
        }
    }

    /// Checks everything that does not depend on the cluster.
    pub(super) fn check(&self) -> Result<(), String> {
        let (kind, with) = (self.fault, &self.with);
        with.check(kind.keys())
            .map_err(|problem| format!("{kind}: {problem}"))?;
        let event = with.message.or(self.when.as_ref().map(|it| it.event));
        let api = event.map(Event::api).filter(|_| kind.acts_on_message());
        let is_commit = |api| matches!(api, ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit);
        let has_topics = |api| is_commit(api) || matches!(api, ApiKey::Produce | ApiKey::Fetch);
        let problem = match () {
            () if kind.acts_on_message() && with.message.is_none() => {
                "needs a message, such as response:Produce"
            }
            () if with.topic.is_some() && api.is_some_and(|api| !has_topics(api)) => {
                "can select a topic only for Produce, Fetch, OffsetCommit and TxnOffsetCommit"
            }
            () if with.group.is_some() && api.is_some_and(|api| !is_commit(api)) => {
                "can select a group only for OffsetCommit and TxnOffsetCommit"
            }
            () if with.partition.is_some() && with.topic.is_none() => {
                "needs the topic of the partition"
            }
            () if kind.acts_on_metadata() && self.node.is_some() => {
                "has no node; it acts on partitions or groups"
            }
            () => return Ok(()),
        };
        Err(format!("{kind} {problem}"))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fault)?;
        if let Some(node) = &self.node {
            write!(f, " {node}")?;
        }
        let mut with = serde_json::json!(self.with);
        if let Some(latency) = self.with.latency {
            with["latency"] = latency.to_string().into();
        }
        for (key, value) in with.as_object().into_iter().flatten() {
            match value.as_str() {
                Some(text) => write!(f, " {key}={text}")?,
                None => write!(f, " {key}={value}")?,
            }
        }
        let is_once = self.fault.acts_on_message() && self.with.per_10000.is_none();
        match self.duration {
            Some(duration) if !self.fault.is_instant() && !is_once => write!(f, " for {duration}"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<Fault, String> {
        let fault: Fault = serde_json::from_str(json).map_err(|error| error.to_string())?;
        fault.check().map(|()| fault)
    }

    #[test]
    fn fault_round_trips_through_json() {
        let fault = parse(
            r#"{"fault": "cut", "node": 2, "duration": "1500ms", "with": {"peers": ["broker1"]},
                "when": {"event": "response:EndTxn", "skip": 1, "delay": "200us"}}"#,
        );
        let fault = fault.unwrap();
        assert_eq!(
            fault.to_string(),
            r#"partition 2 peers=["broker1"] for 1500ms"#
        );
        assert_eq!(parse(&serde_json::to_string(&fault).unwrap()), Ok(fault));
    }

    #[test]
    fn null_is_an_omitted_parameter_and_durations_may_have_minutes() {
        let fault = parse(
            r#"{"fault": "slow-network", "duration": "1m30s",
                "with": {"latency": "2s", "peers": null, "config": null, "topic": null}}"#,
        );
        assert_eq!(
            fault.unwrap().to_string(),
            "slow-network latency=2s for 90s"
        );
    }

    #[test]
    fn invalid_fault_is_rejected_by_name() {
        for (fields, expected) in [
            (r#""kil""#, r#"unknown fault "kil""#),
            (r#""bit-rot""#, "only in the simulator"),
            (r#""kill", "nodes": 1"#, "unknown field `nodes`"),
            (r#""kill", "duration": "soon""#, r#"got "soon""#),
            (
                r#""kill", "with": {"latency": "1s"}"#,
                r#""latency" does not apply"#,
            ),
            (r#""kill", "when": {"event": "disk:sync"}"#, "disk:sync"),
            (r#""drop-message""#, "needs a message"),
            (r#""rebalance", "node": 1"#, "has no node"),
            (r#""bandwidth", "with": {"bytes_per_second": 0}"#, "least 1"),
            (r#""leader-move", "with": {"partition": 0}"#, "the topic"),
            (
                r#""hold-message", "with": {"message": "request:EndTxn", "topic": "t"}"#,
                "only for Produce",
            ),
        ] {
            let error = parse(&format!(r#"{{"fault": {fields}}}"#)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
