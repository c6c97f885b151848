//! The names of objects, relative to a cluster's prefix in the store.
//!
//! | name | contents |
//! | --- | --- |
//! | `owner` | the token of the cluster that may write to the store |
//! | `topics/TOPIC_ID` | a marker of release cb0bf6a7, which is deleted with its topic |
//! | `logs/TOPIC_ID/PARTITION/manifest` | the partition's [`Manifest`](super::Manifest) |
//! | `logs/TOPIC_ID/PARTITION/OFFSET-SESSION-SEQUENCE.segment` | a segment |
//! | `probes/NODE_ID` | briefly, while a broker tests conditional writes |

use alloc::{format, string::String};

use ottla_wire::Uuid;

use super::{PartitionKey, SegmentId};

/// The directory of the topics' markers.
pub const TOPICS: &str = "topics";

/// The object that identifies the store and its cluster.
#[doc(hidden)]
pub const OWNER: &str = "owner";

/// The name of a manifest in its partition's directory.
pub const MANIFEST: &str = "manifest";

/// A cluster's prefix. A cluster id may be any text, so the bytes that no UUID has are escaped.
#[must_use]
pub fn cluster_directory(cluster_id: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
        true => char::from(byte).into(),
        false => format!("={byte:02X}"),
    };
    cluster_id.bytes().map(escape).collect()
}

/// The object with which a broker tests conditional writes.
#[must_use]
pub fn probe(node_id: i32) -> String {
    format!("probes/{node_id}")
}

/// The marker that says that the store may have objects of a topic.
#[must_use]
pub fn topic_marker(topic: Uuid) -> String {
    format!("{TOPICS}/{topic}")
}

/// The directory of all topics.
#[doc(hidden)]
pub const LOGS: &str = "logs";

/// The directory of all objects of a topic.
#[must_use]
pub fn topic_directory(topic: Uuid) -> String {
    format!("{LOGS}/{topic}")
}

/// The directory of a partition's objects.
#[must_use]
pub fn partition_directory((topic, partition): PartitionKey) -> String {
    format!("{}/{partition}", topic_directory(topic))
}

/// The full name of an object of a partition.
#[must_use]
pub fn in_partition(partition: PartitionKey, name: &str) -> String {
    format!("{}/{name}", partition_directory(partition))
}

/// The name of a segment in its partition's directory.
#[must_use]
pub fn segment(start: i64, id: SegmentId) -> String {
    format!("{start:020}-{}-{}.segment", id.session, id.sequence)
}

/// The inverse of [`segment`]. `None` for any other name.
pub(super) fn parse_segment(name: &str) -> Option<(i64, SegmentId)> {
    let mut parts = name.strip_suffix(".segment")?.split('-');
    let start = parts.next()?.parse().ok()?;
    let id = SegmentId {
        session: parts.next()?.parse().ok()?,
        sequence: parts.next()?.parse().ok()?,
    };
    (segment(start, id) == name).then_some((start, id))
}
