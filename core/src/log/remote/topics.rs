//! The decisions of tiered storage that depend on the cluster's metadata.

use alloc::{format, string::String};

use bytes::Bytes;
use ottla_wire::Uuid;

use super::{KAFKA_METADATA_TOPIC, RemoteConfig};
use crate::{
    config::Layers,
    metadata::{MetadataImage, TopicImage},
};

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

/// Whether this broker deletes the objects of deleted topics. Two that do so at once do no harm.
#[must_use]
pub fn deletes_topics(image: &MetadataImage, node_id: i32) -> bool {
    image
        .brokers()
        .find(|it| it.is_active())
        .is_some_and(|it| it.id == node_id)
}

/// Checks that this broker can serve all of `topic`.
///
/// # Errors
/// If it would serve only the local part of a tiered topic. The text names the remedy.
pub fn check_servable(
    image: &MetadataImage,
    layers: &Layers<'_>,
    topic: &TopicImage,
    has_store: bool,
) -> Result<(), String> {
    let name = &topic.name;
    if !RemoteConfig::of(layers, image.topic_configs(name), false).is_readable() {
        return Ok(());
    }
    if image.topic(KAFKA_METADATA_TOPIC).is_some() {
        return Err(format!(
            "topic {name} uses Apache Kafka's tiered storage, whose objects only Kafka's plug-in \
             can read. With Kafka, disable remote storage on all topics, then delete the topic \
             {KAFKA_METADATA_TOPIC}"
        ));
    }
    match has_store {
        true => Ok(()),
        false => Err(format!(
            "topic {name} has remote.storage.enable=true, but this broker has no object store: set \
             remote.log.storage.system.enable=true and ottla.remote.storage.url"
        )),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use ottla_wire::metadata::{ConfigRecord, TopicRecord};

    use super::*;
    use crate::{config::Entries, metadata::MetadataDelta};

    /// An image with the tiered topic `t`, and with the topics `others`.
    pub(crate) fn image_with_tiered_topic(others: &[&'static str]) -> MetadataImage {
        let topic = |(name, id): (&&'static str, u8)| {
            TopicRecord {
                name: (*name).into(),
                topic_id: Uuid::from_parts(1, id.into()),
                ..Default::default()
            }
            .into()
        };
        let config = ConfigRecord {
            resource_type: 2,
            resource_name: "t".into(),
            name: "remote.storage.enable".into(),
            value: Some("true".into()),
            ..Default::default()
        };
        let mut image = MetadataImage::new();
        for record in ["t"]
            .iter()
            .chain(others)
            .zip(1..)
            .map(topic)
            .chain([config.into()])
        {
            image
                .replay(&record, &mut MetadataDelta::default())
                .unwrap();
        }
        image
    }

    #[test]
    fn topic_that_apache_kafka_has_tiered_is_refused() {
        let none = Entries::new();
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &none,
        };
        let check = |others, has_store| {
            let image = image_with_tiered_topic(others);
            check_servable(&image, &layers, image.topic("t").unwrap(), has_store)
        };
        assert_eq!(check(&[], true), Ok(()));
        assert!(check(&[], false).unwrap_err().contains("no object store"));
        assert!(
            check(&[KAFKA_METADATA_TOPIC], true)
                .unwrap_err()
                .contains("Apache Kafka's")
        );
    }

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
