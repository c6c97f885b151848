//! The balancer's durable state, as names of cluster-wide configuration keys.
//!
//! So the next controller continues the moves, brokers know when to report, and DescribeConfigs
//! shows the reasons. Apache Kafka stores keys that it does not know, and hides only their values.
//!
//! | key after `ottla.rebalance.auto.` | meaning |
//! | --- | --- |
//! | `on.MS` | the balancer is on, and brokers report at this interval |
//! | `paused` | a client has overruled a move |
//! | `move.REASON.FROM.TO.PARTITION.TOPIC` | a move that has started |
//! | `blocked.BROKER.OBSTACLE` | a goal that cannot be reached |

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};
use core::{fmt, ops::Bound, time::Duration};

use ottla_core::metadata::{ConfigResource, MetadataImage};
use ottla_wire::Str;

const PREFIX: &str = "ottla.rebalance.auto.";

/// The key of a pause. An operator who deletes it ends the pause.
pub const PAUSED: &str = "ottla.rebalance.auto.paused";

/// Declares an enum with the name that each variant has in a key.
macro_rules! named {
    ($(#[$doc:meta])* $kind:ident { $($(#[$about:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum $kind {
            $($(#[$about])* $variant,)*
        }

        impl $kind {
            /// The name in a key, and in JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

named! {
    /// Why a replica or a leadership moves, most urgent first.
    Reason {
        /// Its broker has been down for too long.
        Dead = "dead",
        /// Its disk is too full.
        Disk = "disk",
        /// Its broker is cordoned.
        Cordoned = "cordoned",
        /// Another rack has fewer replicas of the partition.
        Rack = "rack",
        /// Another broker has less load.
        Load = "load",
        /// Another replica's broker leads less. Only the preferred leader changes.
        Leader = "leader",
    }
}

named! {
    /// Why the balancer cannot reach its goal for a broker.
    Obstacle {
        /// The other brokers are too few for a replication factor.
        TooFewBrokers = "too-few-brokers",
        /// A partition would be in fewer racks.
        Racks = "racks",
        /// The other brokers lack disk space for its replicas.
        NoSpace = "no-space",
        /// A replica has no leader to be copied from, or is outside the ISR.
        Unavailable = "unavailable",
        /// A partition also has a replica on an unregistered broker, which no target may name.
        Unregistered = "unregistered",
        /// A disk is above the limit, and no replica can leave it.
        DiskFull = "disk-full",
        /// The broker has less than its share, and no room for more.
        NoRoom = "no-room",
        /// The broker sends no reports.
        NoReport = "no-report",
        /// The broker has no rack, although others have one.
        NoRack = "no-rack",
    }
}

impl fmt::Display for Obstacle {
    /// The end of a sentence whose subject is the broker.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooFewBrokers => {
                "cannot be emptied: the other brokers are too few for a replication factor"
            }
            Self::Racks => "cannot be emptied: a partition would be in fewer racks",
            Self::NoSpace => "cannot be emptied: the other brokers lack disk space",
            Self::Unavailable => {
                "cannot be emptied: a replica is outside the ISR, or its partition has no leader"
            }
            Self::Unregistered => {
                "cannot be emptied: a partition has another replica on an unregistered broker"
            }
            Self::DiskFull => {
                "has a disk above ottla.balancer.disk.max.percent, and nothing more can move off it"
            }
            Self::NoRoom => {
                "gets no replicas: a disk is within 10 points of ottla.balancer.disk.max.percent"
            }
            Self::NoReport => "reports no load: it runs Apache Kafka or an earlier release",
            Self::NoRack => {
                "has no broker.rack, unlike others: no replica moves to even out the load"
            }
        })
    }
}

/// One replica, or the preferred leadership, of a partition on its way to another broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    /// The topic's name.
    pub topic: Str,
    /// The partition's index.
    pub partition: i32,
    /// The broker that loses it.
    pub from: i32,
    /// The broker that gains it.
    pub to: i32,
    /// Why it moves.
    pub reason: Reason,
}

impl Move {
    /// Whether it copies records.
    #[must_use]
    pub fn copies(&self) -> bool {
        self.reason != Reason::Leader
    }

    /// The reason, as a sentence.
    #[must_use]
    pub fn explanation(&self) -> String {
        let Self { from, to, .. } = self;
        match self.reason {
            Reason::Dead => format!("broker {from} is dead"),
            Reason::Disk => format!("a disk of broker {from} is nearly full"),
            Reason::Cordoned => format!("broker {from} is cordoned"),
            Reason::Rack => format!("the rack of broker {to} has fewer of its replicas"),
            Reason::Load => format!("broker {to} has less load than broker {from}"),
            Reason::Leader => format!("broker {to} leads less than broker {from}"),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(5, '.');
        Some(Self {
            reason: Reason::parse(parts.next()?)?,
            from: parts.next()?.parse().ok()?,
            to: parts.next()?.parse().ok()?,
            partition: parts.next()?.parse().ok()?,
            topic: parts.next()?.into(),
        })
    }
}

/// What the cluster-wide configuration says of the balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// The time between two reports. `None` while the balancer is off.
    pub interval: Option<Duration>,
    /// Whether it starts nothing, because a client has cancelled or changed one of its moves.
    pub is_paused: bool,
    /// The moves in progress, and those that have ended since the last round.
    pub moves: BTreeSet<Move>,
    /// By broker id.
    pub obstacles: BTreeMap<i32, Obstacle>,
}

/// Whether the balancer stores its state in this cluster-wide key.
#[must_use]
pub fn is_state_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// The keys of the notes, and of whatever else the balancer has stored.
pub(crate) fn stored_keys(image: &MetadataImage) -> impl Iterator<Item = &str> {
    let entries = image.configs(&ConfigResource::broker_default());
    let after = entries.range::<str, _>((Bound::Included(PREFIX), Bound::Unbounded));
    let keys = after.map(|(key, _)| key.as_str());
    keys.take_while(|key| is_state_key(key))
}

impl Notes {
    /// The notes in the metadata.
    #[must_use]
    pub fn of(image: &MetadataImage) -> Self {
        Self::parse(stored_keys(image))
    }

    /// The notes among these cluster-wide keys. Others are ignored.
    #[must_use]
    pub fn parse<'a>(keys: impl IntoIterator<Item = &'a str>) -> Self {
        let mut notes = Self::default();
        for key in keys {
            notes.add(key);
        }
        notes
    }

    fn add(&mut self, key: &str) -> Option<()> {
        self.is_paused |= key == PAUSED;
        match key.strip_prefix(PREFIX)?.split_once('.')? {
            ("on", ms) => self.interval = Some(Duration::from_millis(ms.parse().ok()?)),
            ("move", rest) => self.moves.extend(Move::parse(rest)),
            ("blocked", rest) => {
                let (broker, name) = rest.split_once('.')?;
                let (broker, obstacle) = (broker.parse().ok()?, Obstacle::parse(name)?);
                self.obstacles.insert(broker, obstacle);
            }
            _ => {}
        }
        Some(())
    }

    pub(crate) fn keys(&self) -> BTreeSet<String> {
        let mut names = Vec::from_iter(self.interval.map(|it| format!("on.{}", it.as_millis())));
        for one in &self.moves {
            let (reason, from, to) = (one.reason.name(), one.from, one.to);
            let (partition, topic) = (one.partition, &one.topic);
            names.push(format!("move.{reason}.{from}.{to}.{partition}.{topic}"));
        }
        for (broker, obstacle) in &self.obstacles {
            names.push(format!("blocked.{broker}.{}", obstacle.name()));
        }
        let keys = names.into_iter().map(|name| format!("{PREFIX}{name}"));
        keys.chain(self.is_paused.then(|| PAUSED.into())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_have_their_golden_keys() {
        let keys = [
            "ottla.rebalance.auto.blocked.3.too-few-brokers",
            "ottla.rebalance.auto.move.cordoned.2.4.17.orders.eu.1",
            "ottla.rebalance.auto.on.30000",
            "ottla.rebalance.auto.paused",
        ];
        let one = Move {
            topic: "orders.eu.1".into(),
            partition: 17,
            from: 2,
            to: 4,
            reason: Reason::Cordoned,
        };
        let notes = Notes {
            interval: Some(Duration::from_secs(30)),
            is_paused: true,
            moves: [one].into(),
            obstacles: [(3, Obstacle::TooFewBrokers)].into(),
        };
        assert_eq!(Notes::parse(keys), notes);
        assert_eq!(Vec::from_iter(notes.keys()), keys);
    }

    #[test]
    fn foreign_and_malformed_keys_are_ignored() {
        let keys = [
            "log.retention.ms",
            "ottla.rebalance.leader.1024.replaces.none",
            "ottla.rebalance.auto.rate",
            "ottla.rebalance.auto.on.soon",
            "ottla.rebalance.auto.move.whim.1.2.0.t",
            "ottla.rebalance.auto.move.load.1.2.0",
            "ottla.rebalance.auto.blocked.x.racks",
        ];
        assert_eq!(Notes::parse(keys), Notes::default());
    }
}
