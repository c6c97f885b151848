//! The features of Kafka 4.4 and the levels that this broker supports (KIP-584, KIP-1022).

use alloc::string::{String, ToString};

use super::brokers::SupportedVersions;

/// The feature that decides which records, and which versions of them, are written.
pub const METADATA_VERSION: &str = "metadata.version";
/// The quorum's feature (KIP-853). Its level is stored in a control record, never in a feature
/// record.
pub const KRAFT_VERSION: &str = "kraft.version";
/// Eligible leader replicas (KIP-966).
pub const ELR_VERSION: &str = "eligible.leader.replicas.version";
/// The new group protocol (KIP-848).
pub const GROUP_VERSION: &str = "group.version";
/// Share groups (KIP-932).
pub const SHARE_VERSION: &str = "share.version";
/// Streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// Transactions with server-side defence (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The lowest `metadata.version` that Kafka 4 starts on: 3.3-IV3.
pub const METADATA_VERSION_MIN: i16 = 7;
/// The `metadata.version` of Kafka 4.4: 4.4-IV2.
pub const METADATA_VERSION_LATEST: i16 = 33;
/// The first `metadata.version` with controller registration: 3.7-IV0 (KIP-919).
pub const CONTROLLERS_METADATA_VERSION_MIN: i16 = 15;
/// The first `metadata.version` with replica directory assignments: 3.7-IV2 (KIP-858).
pub const DIRECTORIES_METADATA_VERSION_MIN: i16 = 17;
/// The first `metadata.version` with eligible leader replicas: 4.0-IV1.
pub const ELR_METADATA_VERSION_MIN: i16 = 23;
/// The first `metadata.version` with cordoned log directories: 4.3-IV0 (KIP-1066).
pub const CORDONED_METADATA_VERSION_MIN: i16 = 30;
/// The first `metadata.version` with networks as the hosts of ACLs: 4.4-IV1.
pub(crate) const CIDR_METADATA_VERSION_MIN: i16 = 32;
/// The first `metadata.version` in which a controller can be unregistered: 4.4-IV2 (KIP-1312).
pub(crate) const UNREGISTRATION_METADATA_VERSION_MIN: i16 = 33;
/// The first `share.version` with dead-letter topics (KIP-1191).
pub const DEAD_LETTER_SHARE_VERSION_MIN: i16 = 2;
/// The first `metadata.version` of Kafka 4.4: 4.4-IV0.
pub(crate) const KAFKA_4_4: i16 = 31;

/// Kafka's releases, each with the `metadata.version` that its `IV0` has or would have.
const RELEASES: [(&str, i16); 12] = [
    ("3.3", 4),
    ("3.4", 8),
    ("3.5", 9),
    ("3.6", 12),
    ("3.7", 15),
    ("3.8", 20),
    ("3.9", 21),
    ("4.0", 22),
    ("4.1", 26),
    ("4.2", 28),
    ("4.3", 30),
    ("4.4", KAFKA_4_4),
];

/// The definition of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The name in feature records and in ApiVersions.
    pub name: &'static str,
    /// The levels that this release supports.
    pub supported: SupportedVersions,
    /// The level that a new cluster of 4.4 starts with.
    pub default_level: i16,
    /// The lowest `metadata.version` at which a new cluster has the feature.
    pub since: i16,
    /// Whether the feature's APIs are implemented, so that it may be advertised to clients. The
    /// levels of other features are only stored, for Kafka nodes that read the log.
    pub is_served: bool,
}

const fn feature(name: &'static str, (min, max): (i16, i16), since: i16) -> Feature {
    Feature {
        name,
        supported: SupportedVersions { min, max },
        default_level: max,
        since,
        is_served: true,
    }
}

/// The features whose levels the metadata log holds, in the order in which Kafka's formatter
/// writes them.
pub const FINALIZED: [Feature; 6] = [
    feature(
        METADATA_VERSION,
        (METADATA_VERSION_MIN, METADATA_VERSION_LATEST),
        METADATA_VERSION_MIN,
    ),
    feature(ELR_VERSION, (0, 1), 26),
    feature(GROUP_VERSION, (0, 1), 22),
    feature(SHARE_VERSION, (0, 2), 28),
    feature(STREAMS_VERSION, (0, 1), 29),
    feature(TRANSACTION_VERSION, (0, 2), 24),
];

/// The definition of `kraft.version`, which registrations list in addition to [`FINALIZED`].
pub const KRAFT: Feature = feature(KRAFT_VERSION, (0, 1), 21);

/// Looks up a feature by name, including `kraft.version`.
#[must_use]
pub fn find(name: &str) -> Option<&'static Feature> {
    static KRAFT_FEATURE: Feature = KRAFT;
    static FEATURES: [Feature; 6] = FINALIZED;
    FEATURES
        .iter()
        .chain([&KRAFT_FEATURE])
        .find(|f| f.name == name)
}

/// Names the supported levels of a feature and their Kafka release, for an error message.
pub(super) fn describe_support(name: &str) -> String {
    let (release, _) = RELEASES[RELEASES.len() - 1];
    match find(name).map(|feature| feature.supported) {
        Some(SupportedVersions { min, max }) => {
            alloc::format!("it has the levels {min} to {max}, as Apache Kafka {release} does")
        }
        None => alloc::format!("it has the features of Apache Kafka {release}"),
    }
}

/// The `metadata.version` of a release, written as `3.9`, `3.9.1` or `3.9-IV0`. `None` for an
/// unknown release.
#[must_use]
pub fn metadata_version_of(release: &str) -> Option<i16> {
    let (number, inner) = match release.split_once("-IV") {
        Some((number, inner)) => (number, Some(inner.parse::<i16>().ok()?)),
        None => {
            let minor_end = release.match_indices('.').nth(1);
            (
                &release[..minor_end.map_or(release.len(), |(at, _)| at)],
                None,
            )
        }
    };
    let index = RELEASES.iter().position(|(name, _)| *name == number)?;
    let next = RELEASES.get(index + 1);
    let (first, last) = (
        RELEASES[index].1,
        next.map_or(METADATA_VERSION_LATEST, |(_, next)| next - 1),
    );
    let level = inner.map_or(Some(last), |inner| first.checked_add(inner))?;
    (METADATA_VERSION_MIN.max(first)..=last)
        .contains(&level)
        .then_some(level)
}

/// A new cluster's initial level for each feature in [`FINALIZED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels([i16; FINALIZED.len()]);

/// Why an initial feature level is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// No feature has this name.
    #[error("there is no feature {0}")]
    Unknown(String),
    /// The level is outside the supported range.
    #[error("{name} cannot be {level}: it has the levels {} to {}", supported.min, supported.max)]
    NotSupported {
        /// The feature's name.
        name: &'static str,
        /// The requested level.
        level: i16,
        /// The valid range.
        supported: SupportedVersions,
    },
    /// The `metadata.version` is too old for eligible leader replicas.
    #[error("{ELR_VERSION} needs a metadata.version of {ELR_METADATA_VERSION_MIN} at least")]
    NoElr,
}

impl Default for Levels {
    /// The defaults of Kafka 4.4.
    fn default() -> Self {
        Self::of(METADATA_VERSION_LATEST)
    }
}

impl Levels {
    /// The default levels for a `metadata.version`.
    #[must_use]
    pub fn of(metadata_version: i16) -> Self {
        Self(FINALIZED.each_ref().map(|feature| match feature.name {
            METADATA_VERSION => metadata_version,
            _ if metadata_version < feature.since => 0,
            SHARE_VERSION if metadata_version < KAFKA_4_4 => 1,
            _ => feature.default_level,
        }))
    }

    /// The default levels for a `metadata.version`, with the overrides in `chosen`.
    ///
    /// # Errors
    /// If a feature is unknown, or a level is unsupported.
    pub fn with<'a>(
        metadata_version: i16,
        chosen: impl IntoIterator<Item = (&'a str, i16)>,
    ) -> Result<Self, LevelError> {
        let mut levels = Self::of(metadata_version);
        for (name, level) in chosen {
            let index = FINALIZED.iter().position(|feature| feature.name == name);
            let index = index.ok_or_else(|| LevelError::Unknown(name.to_string()))?;
            levels.0[index] = level;
        }
        for (feature, level) in FINALIZED.iter().zip(levels.0) {
            let supported = feature.supported;
            if !(supported.min..=supported.max).contains(&level) {
                return Err(LevelError::NotSupported {
                    name: feature.name,
                    level,
                    supported,
                });
            }
            let is_elr = feature.name == ELR_VERSION && level > 0;
            if is_elr && metadata_version < ELR_METADATA_VERSION_MIN {
                return Err(LevelError::NoElr);
            }
        }
        Ok(levels)
    }

    /// Each feature with its level, `metadata.version` first.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, i16)> {
        FINALIZED.iter().map(|feature| feature.name).zip(self.0)
    }

    /// The level of `metadata.version`.
    #[must_use]
    pub fn metadata_version(&self) -> i16 {
        self.0[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_names_map_to_kafkas_metadata_versions() {
        // The values are from `MetadataVersion` in Kafka 4.4.
        for (release, level) in [
            ("3.3", 7),
            ("3.3-IV3", 7),
            ("3.5-IV1", 10),
            ("3.5", 11),
            ("3.7.2", 19),
            ("3.9", 21),
            ("4.0.1", 25),
            ("4.1-IV1", 27),
            ("4.3", 30),
            ("4.3-IV0", 30),
            ("4.4-IV0", 31),
            ("4.4", 33),
        ] {
            assert_eq!(metadata_version_of(release), Some(level), "{release}");
        }
        for wrong in [
            "",
            "3.2",
            "3.3-IV2",
            "3.5-IV3",
            "4.3-IV1",
            "4.4-IV3",
            "4.5",
            "3",
            "3.9-IVx",
            "3.5-IV32767",
        ] {
            assert_eq!(metadata_version_of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn older_release_gets_its_own_default_levels() {
        let levels = |version| {
            Levels::of(version)
                .iter()
                .map(|(_, level)| level)
                .collect::<alloc::vec::Vec<_>>()
        };
        assert_eq!(levels(33), [33, 1, 1, 2, 1, 2]);
        assert_eq!(levels(30), [30, 1, 1, 1, 1, 2]);
        assert_eq!(levels(25), [25, 0, 1, 0, 0, 2]);
        assert_eq!(levels(21), [21, 0, 0, 0, 0, 0]);
        let chosen = Levels::with(21, [(GROUP_VERSION, 1)]).unwrap();
        assert_eq!(chosen.iter().nth(2), Some((GROUP_VERSION, 1)));
        assert_eq!(Levels::with(22, [(ELR_VERSION, 1)]), Err(LevelError::NoElr));
        assert!(Levels::with(23, [(ELR_VERSION, 1)]).is_ok());
        assert!(matches!(
            Levels::with(6, []),
            Err(LevelError::NotSupported { level: 6, .. })
        ));
        assert!(matches!(
            Levels::with(30, [("nope", 1)]),
            Err(LevelError::Unknown(_))
        ));
    }
}
