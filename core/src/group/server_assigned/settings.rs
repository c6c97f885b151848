//! The broker keys and group configurations that modern groups use.

use alloc::{collections::BTreeMap, format, vec::Vec};

use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::{Assignor, GroupType};
use crate::{
    config::{Entries, Layers, Value},
    share::{OffsetReset, ShareConfig, dead_letters::Scope},
    time::Duration,
};

/// The timeouts of one group type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timing {
    pub(super) session_timeout: Duration,
    pub(super) heartbeat_interval: Duration,
    /// The least time between two target assignments (KIP-1263).
    pub(super) assignment_interval: Duration,
}

/// The settings that a group's configuration can override.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOptions {
    pub(super) timing: [Timing; 3],
    pub(super) streams_initial_delay: Duration,
    pub(super) standby_replicas: usize,
    /// The settings of the group's share partitions.
    pub share: ShareConfig,
}

/// The settings of all modern groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    defaults: GroupOptions,
    overrides: BTreeMap<Str, GroupOptions>,
    pub(super) max_size: [usize; 3],
    /// The first is the default.
    pub(super) assignors: Vec<Assignor>,
    pub(super) allows_upgrade: bool,
    pub(super) allows_downgrade: bool,
    pub(super) regex_refresh_interval: Duration,
    pub(super) initialize_retry_interval: Duration,
    protocols: [bool; 3],
}

impl Default for Settings {
    /// Kafka's defaults.
    fn default() -> Self {
        let none = &Entries::new();
        let layers = Layers {
            broker: none,
            cluster: none,
            file: none,
        };
        Self::new(&layers, [])
    }
}

impl Settings {
    /// Reads the broker's keys, and the configuration of each group that has one.
    #[must_use]
    pub fn new<'a>(
        layers: &Layers<'_>,
        groups: impl IntoIterator<Item = (&'a Str, &'a Entries)>,
    ) -> Self {
        let number = |key: &str| integer(layers, key).unwrap_or(0);
        let list = |key: &'static str| match layers.broker_value(key) {
            Some(Value::List(items)) => items,
            _ => Vec::new(),
        };
        let policy = match layers.broker_value("group.consumer.migration.policy") {
            Some(Value::Text(text)) => text.to_ascii_lowercase(),
            _ => "bidirectional".into(),
        };
        let (assignors, protocols) = (
            list("group.consumer.assignors"),
            list("group.coordinator.rebalance.protocols"),
        );
        let assignors: Vec<_> = assignors
            .iter()
            .filter_map(|name| Assignor::configured(name))
            .collect();
        let groups = groups.into_iter();
        Self {
            defaults: GroupOptions::new(layers, &Entries::new()),
            overrides: groups
                .map(|(id, own)| (id.clone(), GroupOptions::new(layers, own)))
                .collect(),
            max_size: GroupType::ALL
                .map(|kind| number(&format!("group.{}.max.size", kind.name())) as usize),
            assignors: if assignors.is_empty() {
                Assignor::ALL.into()
            } else {
                assignors
            },
            allows_upgrade: matches!(&*policy, "bidirectional" | "upgrade"),
            allows_downgrade: matches!(&*policy, "bidirectional" | "downgrade"),
            regex_refresh_interval: Duration::from_millis(number(
                "group.consumer.regex.refresh.interval.ms",
            )),
            initialize_retry_interval: Duration::from_millis(number(
                "group.share.initialize.retry.interval.ms",
            )),
            // As in Kafka, only the feature level enables share groups.
            protocols: GroupType::ALL.map(|kind| {
                kind == GroupType::Share
                    || protocols
                        .iter()
                        .any(|it| it.eq_ignore_ascii_case(kind.name()))
            }),
        }
    }

    /// The effective options of a group.
    #[must_use]
    pub fn of(&self, group: &str) -> &GroupOptions {
        self.overrides.get(group).unwrap_or(&self.defaults)
    }

    pub(super) fn allows_migration(&self) -> bool {
        self.allows_upgrade || self.allows_downgrade
    }

    /// Whether `group.coordinator.rebalance.protocols` allows the type.
    #[must_use]
    pub fn allows(&self, kind: GroupType) -> bool {
        self.protocols[kind as usize]
    }
}

fn integer(layers: &Layers<'_>, key: &str) -> Option<u64> {
    match layers.broker_value(key) {
        Some(Value::Integer(value)) => value.try_into().ok(),
        _ => None,
    }
}

impl GroupOptions {
    fn new(layers: &Layers<'_>, own: &Entries) -> Self {
        let text = |key: &str| own.get(key).map(|value| value.trim());
        // The broker's bounds may have changed since the group's value was validated.
        let number = |kind: GroupType, key: &str| {
            let broker =
                |bound: &str| integer(layers, &format!("group.{}.{bound}{key}", kind.name()));
            match text(&format!("{}.{key}", kind.name())).and_then(|it| it.parse::<u64>().ok()) {
                Some(value) => value
                    .min(broker("max.").unwrap_or(u64::MAX))
                    .max(broker("min.").unwrap_or(0)),
                None => broker("").unwrap_or(0),
            }
        };
        let millis = |kind, key| Duration::from_millis(number(kind, key));
        let is = |key, value| text(key).is_some_and(|it| it.eq_ignore_ascii_case(value));
        Self {
            timing: GroupType::ALL.map(|kind| Timing {
                session_timeout: millis(kind, "session.timeout.ms"),
                heartbeat_interval: millis(kind, "heartbeat.interval.ms"),
                assignment_interval: millis(kind, "assignment.interval.ms"),
            }),
            streams_initial_delay: millis(GroupType::Streams, "initial.rebalance.delay.ms"),
            standby_replicas: number(GroupType::Streams, "num.standby.replicas") as usize,
            share: ShareConfig {
                lock_duration: millis(GroupType::Share, "record.lock.duration.ms"),
                delivery_limit: i16::try_from(number(GroupType::Share, "delivery.count.limit"))
                    .unwrap_or(i16::MAX),
                locks_max: number(GroupType::Share, "partition.max.record.locks").cast_signed(),
                offset_reset: text("share.auto.offset.reset")
                    .and_then(OffsetReset::parse)
                    .unwrap_or(OffsetReset::Latest),
                is_read_committed: is("share.isolation.level", "read_committed"),
                allows_renewal: !is("share.renew.acknowledge.enable", "false"),
                dead_letters: Scope::None,
            },
        }
    }
}
