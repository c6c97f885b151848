//! Whose records a partition directory holds.
//!
//! `partition.metadata` has no checksum and does not name its partition, so a wrong id in it looks
//! like an earlier topic of the same name. An empty file, `ottla-topic-ID-CHECKSUM`, therefore
//! repeats the id, with the CRC-32 of the partition's name.
//!
//! | [`Marking`] | the id is the current topic's | it is another one |
//! | --- | --- | --- |
//! | `Own`, `Absent` | the replica opens | an earlier topic's, unless [damaged](may_belong_to) |
//! | `OtherId` | the operator has assigned it: the replica opens | the replica is missing |
//! | `OtherPartition` | the replica is missing | the replica is missing |

use alloc::{format, string::String};

use ottla_wire::Uuid;

use super::Listed;

/// The start of the marker's file name.
pub const MARKER_PREFIX: &str = "ottla-topic-";

/// Two random ids agree in this many bytes with a probability below 1e-18.
const DAMAGED_ID_BYTES_MIN: usize = 10;

/// The marker's file name. `partition` has the form `TOPIC-NUMBER`.
#[must_use]
pub fn marker(topic: Uuid, partition: &str) -> String {
    let checksum = crc32fast::hash(partition.as_bytes());
    format!("{MARKER_PREFIX}{topic}-{checksum:08x}")
}

/// What a directory's markers say about the id in its `partition.metadata`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marking {
    /// The directory was created with this id, for this partition.
    Own,
    /// There is no marker, as in a directory of Kafka or of an earlier release.
    Absent,
    /// The id has changed since the directory was marked.
    OtherId,
    /// The files were copied or renamed from another partition.
    OtherPartition,
}

impl Marking {
    /// Compares the `stored` id with the markers among `files`.
    #[must_use]
    pub fn of(stored: Uuid, partition: &str, files: &[Listed]) -> Self {
        let has = |start: &str| files.iter().any(|it| it.name.starts_with(start));
        if has(&marker(stored, partition)) {
            Self::Own
        } else if has(&format!("{MARKER_PREFIX}{stored}-")) {
            Self::OtherPartition
        } else if has(MARKER_PREFIX) {
            Self::OtherId
        } else {
            Self::Absent
        }
    }

    /// Whether the stored id can prove that the directory is an earlier topic's.
    #[must_use]
    pub fn is_consistent(self) -> bool {
        matches!(self, Self::Own | Self::Absent)
    }

    /// Whether the files may be recovered. This partition's checkpoints could truncate another's.
    #[must_use]
    pub fn may_recover(self) -> bool {
        self != Self::OtherPartition
    }

    /// Whether the replica of `topic` can neither use the directory nor start empty.
    #[must_use]
    pub fn is_missing(self, topic: Uuid, stored: Uuid) -> bool {
        match self {
            Self::Own | Self::Absent => topic != stored && may_belong_to(topic, Some(stored)),
            Self::OtherId => topic != stored,
            Self::OtherPartition => true,
        }
    }
}

/// Whether a directory with the `stored` id may hold the records of `topic`. An id that was damaged
/// before the directory had a marker is recognised by its similarity. Zeros do not count, because
/// most bytes of an id that is not random are zero.
#[must_use]
pub fn may_belong_to(topic: Uuid, stored: Option<Uuid>) -> bool {
    stored.is_none_or(|stored| {
        let pairs = topic.0.iter().zip(&stored.0);
        let same = pairs.filter(|(a, b)| a == b && **a != 0);
        topic == stored || same.count() >= DAMAGED_ID_BYTES_MIN
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(bits: u128) -> Uuid {
        Uuid(bits.to_be_bytes())
    }

    #[test]
    fn marker_matches_golden_name() {
        assert_eq!(
            marker(id(1), "123456789"),
            "ottla-topic-AAAAAAAAAAAAAAAAAAAAAQ-cbf43926"
        );
    }

    #[test]
    fn unmarked_id_with_a_flipped_bit_is_damaged_and_an_unrelated_one_is_an_earlier_topic() {
        let topic = 0x02fb_628f_e955_4e14_94f7_0aae_1141_a647;
        let is_missing = |topic, it| Marking::of(id(it), "t-0", &[]).is_missing(id(topic), id(it));
        assert!((0..128).all(|bit| is_missing(topic, topic ^ (1 << bit))));
        assert!(!is_missing(topic, topic) && !is_missing(topic, topic.rotate_left(8)));
        assert!(!is_missing(2, 3) && may_belong_to(id(topic), None));
    }

    proptest::proptest! {
        #[test]
        fn only_an_unchanged_directory_counts_as_an_earlier_topic(
            [topic, stored, created] in proptest::array::uniform3(1..4_u128),
            created_as in proptest::sample::select(&["t-0", "t-1", "u-0"][..]),
        ) {
            let files = [Listed { name: marker(id(created), created_as), len: 0 }];
            let marking = Marking::of(id(stored), "t-0", &files);
            let is_unchanged = (created, created_as) == (stored, "t-0");
            let is_assigned = stored == topic && created != topic;
            assert_eq!(marking.is_consistent(), is_unchanged);
            assert_eq!(marking.is_missing(id(topic), id(stored)), !is_unchanged && !is_assigned);
        }
    }
}
