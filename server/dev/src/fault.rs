//! The vocabulary of faults. The HTTP API, the command line and scenario files share it.

use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

use ottla_tools::units;
use ottla_wire::messages::ApiKey;
use serde::{Deserialize, Serialize};

/// Implements serde for types that have `FromStr` and `Display`.
macro_rules! serde_as_text {
    ($($type:ty),*) => {$(
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
            }
        }

        impl Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }
    )*};
}

serde_as_text!(Kind, Span, Event);

/// Defines [`Kind`] from each fault's name and the keys of its `with` table.
macro_rules! kinds {
    ($($variant:ident $name:literal [$($key:ident)*],)*) => {
        /// A kind of fault. docs/dev.md describes each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Kind {
            $($variant,)*
        }

        impl Kind {
            pub(super) const ALL: &[Self] = &[$(Self::$variant,)*];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            fn keys(self) -> &'static [&'static str] {
                match self {
                    $(Self::$variant => &[$(stringify!($key),)*],)*
                }
            }
        }
    };
}

kinds! {
    DropMessage "drop-message" [message per_10000 topic group],
    HoldMessage "hold-message" [message per_10000 topic group latency],
    Rebalance "rebalance" [group],
    LeaderMove "leader-move" [topic partition],
    CoordinatorMove "coordinator-move" [group],
    Kill "kill" [],
    PowerLoss "power-loss" [],
    Stop "stop" [],
    Pause "pause" [],
    Wipe "wipe" [],
    Reconfigure "reconfigure" [config],
    Partition "partition" [peers],
    PartitionInbound "partition-inbound" [peers],
    PartitionOutbound "partition-outbound" [peers],
    Reset "reset" [],
    HalfOpen "half-open" [],
    RefuseConnects "refuse-connects" [],
    DropConnects "drop-connects" [],
    SlowNetwork "slow-network" [latency distribution],
    Bandwidth "bandwidth" [bytes_per_second],
    DiskFull "disk-full" [free_bytes],
    SlowDisk "slow-disk" [slowdown],
    StallDisk "stall-disk" [],
    ClockSkew "clock-skew" [ahead_ms],
    ClockJump "clock-jump" [ahead_ms],
    PastRetention "past-retention" [],
}

/// The faults that need the simulator's model of a disk, a clock or an object store.
const SIMULATOR_ONLY: [&str; 19] = [
    "absent-volume",
    "bit-rot",
    "clock-drift",
    "clone-cluster",
    "clone-node",
    "delayed-reads",
    "late-reads",
    "misdirected-write",
    "read-errors",
    "remove-files",
    "restore-manifest",
    "restore-volume",
    "slow-store",
    "stale-listings",
    "store-errors",
    "store-timeouts",
    "sync-errors",
    "write-errors",
    "wrong-store",
];

impl Kind {
    /// Whether the node has no process while the fault is active.
    pub(super) fn stops_process(self) -> bool {
        use Kind as K;
        matches!(
            self,
            K::Kill | K::PowerLoss | K::Stop | K::Wipe | K::Reconfigure
        )
    }

    /// Whether the fault waits for a message, and acts on that.
    pub(super) fn acts_on_message(self) -> bool {
        matches!(self, Self::DropMessage | Self::HoldMessage)
    }

    /// Whether the fault is an action that is over at once, rather than a condition.
    pub(super) fn is_instant(self) -> bool {
        self.acts_on_metadata() || matches!(self, Self::Reset | Self::ClockJump)
    }

    /// Whether the fault has a partition or a group as its target, rather than a node.
    pub(super) fn acts_on_metadata(self) -> bool {
        use Kind as K;
        matches!(self, K::Rebalance | K::LeaderMove | K::CoordinatorMove)
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = match text {
            // The names in the scenario files of the first release.
            "cut" => "partition",
            "cut-to" => "partition-inbound",
            "cut-from" => "partition-outbound",
            name => name,
        };
        if SIMULATOR_ONLY.contains(&name) {
            return Err(format!("the fault {text:?} exists only in the simulator"));
        }
        let mut kinds = Self::ALL.iter().copied();
        kinds.find(|kind| kind.name() == name).ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|kind| kind.name()).collect();
            format!("unknown fault {text:?}; expected {}", names.join(", "))
        })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A duration, written as `200us`, `250ms`, `5s` or `2m`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span(pub(super) Duration);

impl Span {
    pub(super) const fn millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = units::parse_duration(text).map(Self);
        parsed.map_err(|_| format!("{text:?} is not a duration such as 250ms or 5s"))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.subsec_micros() {
            0 => write!(f, "{}s", self.0.as_secs()),
            micros if micros % 1000 == 0 => write!(f, "{}ms", self.0.as_millis()),
            _ => write!(f, "{}us", self.0.as_micros()),
        }
    }
}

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

/// A `[[faults]]` table of a scenario, or the body of `POST /faults`.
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

/// Delays a fault until a message passes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Trigger {
    pub(super) event: Event,
    /// How many such messages pass first.
    #[serde(default)]
    pub(super) skip: u32,
    /// Without a delay, the message waits until the fault is in effect.
    #[serde(default)]
    pub(super) delay: Span,
    /// For the simulator, which fails a run whose trigger never fires.
    #[serde(default, rename = "optional", skip_serializing)]
    _optional: bool,
}

impl Trigger {
    pub(super) fn new(event: Event, skip: u32, delay: Span) -> Self {
        Self {
            event,
            skip,
            delay,
            _optional: false,
        }
    }
}

/// The `with` table of a fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, clap::Args)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Parameters {
    /// The message to drop or hold, such as response:Produce.
    #[arg(long, value_name = "EVENT")]
    pub(super) message: Option<Event>,
    /// Affect this share of the messages while the fault lasts, instead of the next one.
    #[arg(long, value_name = "N")]
    pub(super) per_10000: Option<u32>,
    /// Limit the fault to this topic.
    #[arg(long)]
    pub(super) topic: Option<String>,
    /// Limit leader-move to this partition.
    #[arg(long, value_name = "N")]
    pub(super) partition: Option<i32>,
    /// Limit the fault to this group.
    #[arg(long)]
    pub(super) group: Option<String>,
    /// Limit a network partition to these nodes; `@clients` names the application.
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub(super) peers: Option<Vec<String>>,
    /// The delay of each message for slow-network and hold-message.
    #[arg(long, value_name = "DURATION")]
    pub(super) latency: Option<Span>,
    /// The distribution of that delay for slow-network.
    #[arg(long)]
    #[serde(alias = "spread")]
    pub(super) distribution: Option<Distribution>,
    /// The limit of each connection for bandwidth.
    #[arg(long, value_name = "N")]
    pub(super) bytes_per_second: Option<u64>,
    /// The space that disk-full leaves.
    #[arg(long, value_name = "N")]
    pub(super) free_bytes: Option<u64>,
    /// The milliseconds that a sync takes for slow-disk.
    #[arg(long, value_name = "N")]
    #[serde(alias = "times")]
    pub(super) slowdown: Option<u32>,
    /// How far clock-skew and clock-jump advance the wall clock; may be negative.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(super) ahead_ms: Option<i64>,
    /// The settings with which reconfigure restarts the node.
    #[arg(skip)]
    pub(super) config: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Distribution {
    Constant,
    Uniform,
    Exponential,
}

impl Parameters {
    /// The keys that have a value, and those values.
    fn given(&self) -> Vec<(String, serde_json::Value)> {
        let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(self) else {
            return Vec::new();
        };
        let fields = fields.into_iter();
        fields.filter(|(_, value)| !value.is_null()).collect()
    }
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
        let mut given = with.given().into_iter().map(|(key, _)| key);
        if let Some(key) = given.find(|key| !kind.keys().contains(&key.as_str())) {
            return Err(match kind.keys() {
                [] => format!("{kind} has no parameters, but got {key}"),
                keys => format!("{key} does not apply to {kind}; it has {}", keys.join(", ")),
            });
        }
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
            () if with.per_10000.is_some_and(|it| it == 0 || it > 10_000) => {
                "needs a per_10000 of 1 to 10000"
            }
            () if with.bytes_per_second == Some(0) => "needs a bytes_per_second of at least 1",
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
        for (key, value) in self.with.given() {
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
    fn invalid_fault_is_rejected_by_name() {
        for (fields, expected) in [
            (r#""kil""#, r#"unknown fault "kil""#),
            (r#""bit-rot""#, "only in the simulator"),
            (r#""kill", "nodes": 1"#, "unknown field `nodes`"),
            (r#""kill", "duration": "soon""#, r#""soon" is not"#),
            (r#""kill", "with": {"latency": "1s"}"#, "but got latency"),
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
