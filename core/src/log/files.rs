//! File names in a partition directory, as in Kafka. Only this module parses and formats them.
//!
//! Segment files are named by base offset, padded to twenty digits so that names sort like offsets.
//! A producer snapshot is named by the first offset that it does not cover. `.cleaned`, `.swap` and
//! `.deleted` are Kafka's suffixes for the steps of a segment replacement (see `LogLoader`). `.tmp`
//! is the temporary file of an atomic replacement.

use alloc::{format, string::String};
use core::fmt;

/// A file in a partition's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// The record batches of the segment with this base offset.
    Log(i64),
    /// Offset to position, sparse.
    OffsetIndex(i64),
    /// Timestamp to offset, sparse.
    TimeIndex(i64),
    /// The aborted transactions. Created with the first entry.
    TxnIndex(i64),
    /// The producer state before this offset.
    ProducerSnapshot(i64),
    /// The start offset of each leader epoch.
    LeaderEpochCheckpoint,
    /// The topic's id.
    PartitionMetadata,
    /// Summaries of the sealed segments ([`super::summary`]). Kafka has no such file.
    Summaries,
    /// The ranges of records that the log has lost. Kafka has no such file.
    MissingRecords,
}

/// A suffix that marks a file as being in transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileSuffix {
    /// `.deleted`: awaiting deletion.
    Deleted,
    /// `.cleaned`: incomplete output of the log cleaner.
    Cleaned,
    /// `.swap`: complete output of the log cleaner, about to replace the original segments.
    Swap,
    /// `.tmp`: the incomplete new contents of a file.
    Unfinished,
}

impl FileName {
    /// From this offset on, a `.cleaned` producer snapshot is a token of the journal.
    pub(crate) const TOKEN_MIN: i64 = 1 << 61;

    /// The base offset of the file's segment, or the offset of a snapshot.
    #[must_use]
    pub fn base_offset(self) -> Option<i64> {
        match self {
            Self::Log(base)
            | Self::OffsetIndex(base)
            | Self::TimeIndex(base)
            | Self::TxnIndex(base)
            | Self::ProducerSnapshot(base) => Some(base),
            Self::LeaderEpochCheckpoint
            | Self::PartitionMetadata
            | Self::Summaries
            | Self::MissingRecords => None,
        }
    }

    /// Parses a file name and its optional suffix. `None` for files that do not belong to a log.
    #[must_use]
    pub fn parse(name: &str) -> Option<(Self, Option<FileSuffix>)> {
        let (name, suffix) = [
            (".deleted", FileSuffix::Deleted),
            (".cleaned", FileSuffix::Cleaned),
            (".swap", FileSuffix::Swap),
            (".tmp", FileSuffix::Unfinished),
        ]
        .into_iter()
        .find_map(|(text, suffix)| Some((name.strip_suffix(text)?, Some(suffix))))
        .unwrap_or((name, None));
        let file = match name {
            "leader-epoch-checkpoint" => Self::LeaderEpochCheckpoint,
            "partition.metadata" => Self::PartitionMetadata,
            "ottla-segments" => Self::Summaries,
            "ottla-missing-records" => Self::MissingRecords,
            _ => {
                let (digits, extension) = name.split_once('.')?;
                if digits.len() != 20 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
                    return None;
                }
                let base = digits.parse().ok()?;
                match extension {
                    "log" => Self::Log(base),
                    "index" => Self::OffsetIndex(base),
                    "timeindex" => Self::TimeIndex(base),
                    "txnindex" => Self::TxnIndex(base),
                    "snapshot" => Self::ProducerSnapshot(base),
                    _ => return None,
                }
            }
        };
        Some((file, suffix))
    }

    /// The base offset, if `name` is a segment's `.log` file without a suffix.
    #[doc(hidden)]
    #[must_use]
    pub fn segment_base(name: &str) -> Option<i64> {
        match Self::parse(name)? {
            (Self::Log(base), None) => Some(base),
            _ => None,
        }
    }

    /// The file name with `suffix` appended.
    #[must_use]
    pub fn with_suffix(self, suffix: FileSuffix) -> String {
        format!("{self}{suffix}")
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(base) => write!(f, "{base:020}.log"),
            Self::OffsetIndex(base) => write!(f, "{base:020}.index"),
            Self::TimeIndex(base) => write!(f, "{base:020}.timeindex"),
            Self::TxnIndex(base) => write!(f, "{base:020}.txnindex"),
            Self::ProducerSnapshot(offset) => write!(f, "{offset:020}.snapshot"),
            Self::LeaderEpochCheckpoint => f.write_str("leader-epoch-checkpoint"),
            Self::PartitionMetadata => f.write_str("partition.metadata"),
            Self::Summaries => f.write_str("ottla-segments"),
            Self::MissingRecords => f.write_str("ottla-missing-records"),
        }
    }
}

impl fmt::Display for FileSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deleted => ".deleted",
            Self::Cleaned => ".cleaned",
            Self::Swap => ".swap",
            Self::Unfinished => ".tmp",
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn names_match_kafka_and_round_trip() {
        let names = [
            (FileName::Log(0), "00000000000000000000.log"),
            (FileName::OffsetIndex(42), "00000000000000000042.index"),
            (
                FileName::TimeIndex(i64::MAX),
                "09223372036854775807.timeindex",
            ),
            (FileName::TxnIndex(7), "00000000000000000007.txnindex"),
            (
                FileName::ProducerSnapshot(10),
                "00000000000000000010.snapshot",
            ),
            (FileName::LeaderEpochCheckpoint, "leader-epoch-checkpoint"),
            (FileName::PartitionMetadata, "partition.metadata"),
            (FileName::Summaries, "ottla-segments"),
            (FileName::MissingRecords, "ottla-missing-records"),
        ];
        for (file, name) in names {
            assert_eq!(file.to_string(), name);
            assert_eq!(FileName::parse(name), Some((file, None)));
            for suffix in [
                FileSuffix::Deleted,
                FileSuffix::Cleaned,
                FileSuffix::Swap,
                FileSuffix::Unfinished,
            ] {
                assert_eq!(
                    FileName::parse(&file.with_suffix(suffix)),
                    Some((file, Some(suffix)))
                );
            }
        }
    }

    #[test]
    fn unknown_names_do_not_parse() {
        for name in [
            "0.log",
            "00000000000000000000",
            "+0000000000000000001.log",
            "00000000000000000000-0000000003.checkpoint",
            "99999999999999999999.log",
            "00000000000000000000.tmp",
            "quorum-state",
            ".lock",
            "",
        ] {
            assert_eq!(FileName::parse(name), None, "{name}");
        }
    }
}
