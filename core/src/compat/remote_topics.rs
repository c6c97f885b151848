//! The decisions of tiered storage that depend on the cluster's metadata.

use alloc::format;

use bytes::Bytes;
use ottla_wire::Uuid;

use crate::metadata::MetadataImage;
#[doc(inline)]
pub use crate::metadata::tiering::{check_servable, deletes_topics};

/// The contents of a topic's marker. The topic must exist at this metadata offset.
#[deprecated(note = "the metadata records which topics are tiered")]
#[must_use]
pub fn marker(metadata_offset: i64) -> Bytes {
    format!("{metadata_offset}\n").into()
}

/// Whether the topic with this marker has been deleted. `image` includes `applied_offset`. A broker
/// whose metadata is older than the marker cannot tell a deleted topic from a new one.
#[deprecated(note = "a marker does not prove which cluster wrote it")]
#[must_use]
pub fn is_deleted(image: &MetadataImage, applied_offset: i64, topic: Uuid, marker: &[u8]) -> bool {
    let text = str::from_utf8(marker)
        .ok()
        .and_then(|it| it.strip_suffix('\n'));
    let existed_at = text.and_then(|it| it.parse::<i64>().ok());
    existed_at.is_some_and(|it| (0..=applied_offset).contains(&it))
        && image.topic_by_id(topic).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(deprecated, reason = "released functions keep working")]
    fn unknown_topic_is_deleted_only_if_the_metadata_has_reached_its_marker() {
        let (image, topic) = (MetadataImage::new(), Uuid::from_parts(7, 7));
        assert!(is_deleted(&image, 40, topic, &marker(40)));
        assert!(!is_deleted(&image, 39, topic, &marker(40)));
        for damaged in [&b""[..], b"4", b"-1\n", b"\xff\n"] {
            assert!(!is_deleted(&image, 40, topic, damaged));
        }
    }
}
