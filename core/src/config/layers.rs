//! Resolves the effective value of a key and its source, in the precedence order of KIP-226.

use alloc::{borrow::Cow, string::String, vec::Vec};

use super::{Entries, Value, broker_key, scaled, synonyms, topic_key};

/// Where a value was found. The numbers are DescribeConfigs' `ConfigSource`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// A topic-level override.
    Topic = 1,
    /// Dynamic configuration of this broker.
    DynamicBroker = 2,
    /// Dynamic cluster-wide default.
    DynamicDefaultBroker = 3,
    /// The properties file.
    StaticBroker = 4,
    /// The key's built-in default.
    Default = 5,
}

/// A value of a key in one layer: a config synonym in DescribeConfigs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// The key's name in that layer.
    pub name: &'a str,
    /// The value, in the unit of the requested key; `None` if the key has no default.
    pub value: Option<Cow<'a, str>>,
    /// The layer that holds the value.
    pub source: Source,
}

/// The layers that can set a broker key, highest precedence first.
#[derive(Clone, Copy, Debug)]
pub struct Layers<'a> {
    /// Dynamic configuration of this broker.
    pub broker: &'a Entries,
    /// Dynamic cluster-wide defaults.
    pub cluster: &'a Entries,
    /// The properties file and its overrides.
    pub file: &'a Entries,
}

impl<'a> Layers<'a> {
    /// All values of the broker key `name`, highest precedence first.
    #[must_use]
    pub fn broker(&self, name: &'a str) -> Vec<Found<'a>> {
        let mut found = Vec::new();
        self.push_broker(name, 1, &mut found);
        self.push_default(name, 1, &mut found);
        found
    }

    /// All values of the topic key `name`, highest precedence first. `overrides` is the topic's own
    /// configuration.
    #[must_use]
    pub fn topic(&self, name: &'a str, overrides: &'a Entries) -> Vec<Found<'a>> {
        let mut found = Vec::new();
        if let Some(value) = overrides.get(name) {
            found.push(Found {
                name,
                value: Some(value.as_str().into()),
                source: Source::Topic,
            });
        }
        for (synonym, factor) in synonyms(name) {
            self.push_broker(synonym, *factor, &mut found);
        }
        // Use the default of the lowest-precedence synonym that has one (log.retention.hours for
        // retention.ms).
        let default = synonyms(name)
            .iter()
            .rev()
            .find(|(synonym, _)| broker_key(synonym).is_some_and(|key| key.default.is_some()));
        match default {
            Some((synonym, factor)) => self.push_default(synonym, *factor, &mut found),
            None => {
                let value = topic_key(name)
                    .and_then(|key| key.default)
                    .map(Cow::Borrowed);
                found.push(Found {
                    name,
                    value,
                    source: Source::Default,
                });
            }
        }
        found
    }

    /// The parsed effective value of a topic key; `None` if the key is unknown or has no value.
    /// Invalid text is skipped. Only a properties file can contain it, and startup rejects such a
    /// file.
    #[must_use]
    pub fn topic_value(&self, name: &'a str, overrides: &'a Entries) -> Option<Value> {
        let key = topic_key(name)?;
        self.topic(name, overrides)
            .into_iter()
            .find_map(|found| key.parse(&found.value?).ok())
    }

    /// The parsed effective value of a broker key; see [`Layers::topic_value`].
    #[must_use]
    pub fn broker_value(&self, name: &'a str) -> Option<Value> {
        let key = broker_key(name)?;
        self.broker(name)
            .into_iter()
            .find_map(|found| key.parse(&found.value?).ok())
    }

    /// Whether the file or the dynamic configuration has the broker key `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        let layers = [self.broker, self.cluster, self.file];
        layers.iter().any(|entries| entries.contains_key(name))
    }

    fn push_broker(&self, name: &'a str, factor: i64, found: &mut Vec<Found<'a>>) {
        let layers = [
            (self.broker, Source::DynamicBroker),
            (self.cluster, Source::DynamicDefaultBroker),
            (self.file, Source::StaticBroker),
        ];
        for (entries, source) in layers {
            if let Some(value) = entries.get::<String>(&name.into()) {
                found.push(Found {
                    name,
                    value: Some(scaled(name, value, factor)),
                    source,
                });
            }
        }
    }

    fn push_default(&self, name: &'a str, factor: i64, found: &mut Vec<Found<'a>>) {
        let value = broker_key(name).and_then(|key| key.default);
        let value = value.map(|value| scaled(name, value, factor));
        found.push(Found {
            name,
            value,
            source: Source::Default,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> Entries {
        pairs
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()))
            .collect()
    }

    #[test]
    fn topic_override_takes_precedence_over_every_broker_layer() {
        let (broker, cluster) = (entries(&[("log.retention.ms", "2")]), entries(&[]));
        let file = entries(&[("log.retention.hours", "1")]);
        let layers = Layers {
            broker: &broker,
            cluster: &cluster,
            file: &file,
        };
        let overrides = entries(&[("retention.ms", "1")]);
        let found: Vec<_> = layers
            .topic("retention.ms", &overrides)
            .into_iter()
            .collect();
        let sources: Vec<_> = found.iter().map(|found| found.source).collect();
        assert_eq!(
            sources,
            [
                Source::Topic,
                Source::DynamicBroker,
                Source::StaticBroker,
                Source::Default
            ]
        );
        assert_eq!(found[2].value.as_deref(), Some("3600000"));
        assert_eq!(found[3].value.as_deref(), Some("604800000"));
        assert_eq!(
            layers.topic_value("retention.ms", &overrides),
            Some(Value::Integer(1))
        );
    }

    #[test]
    fn no_limit_in_hours_is_no_limit_in_milliseconds() {
        let (none, file) = (entries(&[]), entries(&[("log.retention.hours", "-2")]));
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &file,
        };
        assert_eq!(
            layers.topic_value("retention.ms", &none),
            Some(Value::Integer(-1))
        );
    }

    #[test]
    fn every_topic_key_except_the_internal_one_has_an_effective_value() {
        let none = entries(&[]);
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &none,
        };
        for key in super::super::TOPIC_KEYS {
            let value = layers.topic_value(key.name, &none);
            assert_eq!(
                value.is_some(),
                key.name != "internal.segment.bytes",
                "{}",
                key.name
            );
        }
    }
}
