//! The rule of `metadata_divergence` for snapshots: the records of an image reproduce it. Nodes
//! take few snapshots, so the check takes its own.

use ottla_core::metadata::{MetadataDelta, MetadataImage};

pub(super) const NAME: &str = "metadata_divergence";

/// One metadata offset in this many is checked.
pub(super) const INTERVAL: i64 = 11;

/// What a snapshot of `image` would change. The serialized form omits the fields that a node
/// derives from the changes it has seen, and therefore derives differently from a snapshot.
pub(super) fn difference(image: &MetadataImage) -> Option<String> {
    let (mut loaded, mut delta) = (MetadataImage::new(), MetadataDelta::default());
    for record in image.to_records() {
        if let Err(error) = loaded.replay(&record, &mut delta) {
            return Some(format!("a metadata snapshot cannot be loaded: {error}"));
        }
    }
    if serialized(image) == serialized(&loaded) {
        return None;
    }
    let topic = image
        .topics()
        .find(|it| serialized(&Some(it)) != serialized(&loaded.topic(&it.name)));
    Some(match topic {
        Some(topic) => format!(
            "a metadata snapshot turns {topic:?} into {:?}",
            loaded.topic(&topic.name)
        ),
        None => format!("a metadata snapshot turns {image:?} into {loaded:?}"),
    })
}

fn serialized(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("flight recordings serialize the metadata too")
}
