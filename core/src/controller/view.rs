//! What most requests are decided on: the metadata and this node's settings.

use super::ControllerSettings;
use crate::{
    config::{Layers, Value},
    metadata::{ConfigResource, MetadataImage, TopicImage},
    time::Duration,
};

/// Turns requests for topics, configurations, features, tokens and registrations into records. It
/// can change nothing, and sees nothing that a controller failover loses.
#[derive(Clone, Copy)]
pub(super) struct ClusterView<'a> {
    pub(super) settings: &'a ControllerSettings,
    /// Includes uncommitted records.
    pub(super) image: &'a MetadataImage,
}

impl ClusterView<'_> {
    /// Calls `read` with this node's configuration layers, which supply the topic defaults.
    pub(super) fn with_layers<T>(&self, read: impl FnOnce(&Layers<'_>) -> T) -> T {
        read(&Layers {
            broker: self
                .image
                .configs(&ConfigResource::broker(self.settings.node_id)),
            cluster: self.image.configs(&ConfigResource::broker_default()),
            file: &self.settings.file,
        })
    }

    pub(super) fn broker_number(&self, key: &str) -> i64 {
        self.with_layers(|layers| match layers.broker_value(key) {
            Some(Value::Integer(number)) => number,
            _ => 1,
        })
    }

    pub(super) fn session_timeout(&self) -> Duration {
        let ms = self.with_layers(|layers| layers.broker_value("broker.session.timeout.ms"));
        match ms {
            Some(Value::Integer(ms)) => Duration::from_millis(ms.max(1).cast_unsigned()),
            _ => Duration::from_secs(9),
        }
    }

    /// Whether `unclean.leader.election.enable` applies to the topic.
    pub(super) fn is_unclean_allowed(&self, topic: &TopicImage) -> bool {
        let configs = self.image.topic_configs(&topic.name);
        let key = "unclean.leader.election.enable";
        self.with_layers(|layers| layers.topic_value(key, configs)) == Some(Value::Boolean(true))
    }

    pub(super) fn is_unfenced(&self, id: i32) -> bool {
        self.image.broker(id).is_some_and(|broker| !broker.fenced)
    }
}
