//! Repairs stored configuration that Kafka cannot load, or that locks clients out. Earlier versions
//! of Ottla stored such values. A controller writes the repair when it becomes active.
//!
//! A value that Ottla understands is respelled, and any other is deleted. Everything that Kafka
//! loads or ignores stays as it is: unknown keys, read-only keys, and references to config
//! providers.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use ottla_wire::metadata::MetadataRecord;

use super::{ClusterView, REMOTE_STORAGE, config_record, resource_configs};
use crate::config::{
    self, Entries, Layers, Update, Valid, Value, connections::valid_overrides, rules::RULES,
};
use crate::metadata::{ConfigResource, ResourceType};

impl ClusterView<'_> {
    pub(in crate::controller) fn repair_configs(&self) -> Vec<MetadataRecord> {
        let mut repaired: BTreeMap<&ConfigResource, Entries> = self
            .image
            .configured()
            .map(|(resource, stored)| (resource, repair_values(resource.kind, stored)))
            .collect();
        self.repair_rules(&mut repaired);
        let mut records = Vec::new();
        for (resource, after) in repaired {
            for (key, old) in self.image.configs(resource) {
                let new = after.get(key);
                if new != Some(old) {
                    let (kind, name) = (resource.kind, resource.name.as_str());
                    tracing::warn!(
                        ?kind,
                        name,
                        key,
                        old,
                        new,
                        "{}",
                        match new {
                            Some(_) => "rewriting a stored configuration value in Kafka's spelling",
                            None => "deleting an invalid stored configuration value",
                        }
                    );
                    records.push(config_record(resource, key, new));
                }
            }
        }
        records
    }

    /// Deletes dynamic broker keys until the rules between keys hold.
    fn repair_rules(&self, configs: &mut BTreeMap<&ConfigResource, Entries>) {
        let default = ConfigResource::broker_default();
        let own = ConfigResource::broker(self.settings.node_id);
        let mut cluster = configs.get(&default).cloned().unwrap_or_default();
        // The properties files of other nodes are unknown here.
        let is_broker = self.image.broker(self.settings.node_id).is_some();
        let file = is_broker.then_some(&self.settings.file);
        let mut unset = Entries::new();
        let broker = configs.get_mut(&own).unwrap_or(&mut unset);
        enforce_rules(broker, &mut cluster, file);
        for (resource, entries) in configs {
            if **resource == default {
                entries.clone_from(&cluster);
            } else if resource.kind == ResourceType::Broker {
                enforce_rules(entries, &mut cluster.clone(), None);
            }
        }
    }
}

/// Without the broker's `file`, a rule counts only if all of its keys are dynamic.
fn enforce_rules(broker: &mut Entries, cluster: &mut Entries, file: Option<&Entries>) {
    let empty = Entries::new();
    for rule in RULES {
        loop {
            let layers = Layers {
                broker,
                cluster,
                file: file.unwrap_or(&empty),
            };
            let dynamic = |key: &&str| layers.broker.get(*key).or(layers.cluster.get(*key));
            let is_known = |key| dynamic(key).map_or(file.is_some(), |text| !is_reference(text));
            // Falling back to a shorter retention would delete records.
            let mut deletable = rule
                .keys
                .iter()
                .filter(|key| !key.starts_with("log.retention."));
            let culprit = deletable.find(|key| dynamic(key).is_some());
            match culprit {
                Some(key) if rule.keys.iter().all(is_known) && rule.check(&layers).is_err() => {
                    broker.remove(*key).or_else(|| cluster.remove(*key));
                }
                _ => break,
            }
        }
    }
}

fn is_reference(text: &str) -> bool {
    text.contains("${")
}

fn repair_values(kind: ResourceType, stored: &Entries) -> Entries {
    let repair = |(key, text): (&String, &String)| Some((key.clone(), repair(kind, key, text)?));
    let mut repaired: Entries = stored.iter().filter_map(repair).collect();
    let lost = |key| stored.contains_key(key) && !repaired.contains_key(key);
    if kind == ResourceType::ClientMetrics && lost("match") {
        // Otherwise the subscription would now apply to every client.
        repaired.remove("metrics");
    }
    repaired
}

/// The text to keep for a stored value; `None` to delete it.
fn repair(kind: ResourceType, name: &str, text: &str) -> Option<String> {
    let key = match kind {
        ResourceType::Topic => config::topic_key(name),
        ResourceType::Broker if is_reference(text) => None,
        ResourceType::Broker => config::dynamic_broker_key(name)
            .filter(|key| matches!(key.update, Update::Broker | Update::Cluster)),
        _ => match resource_configs::key(kind, name) {
            Some(key) => return key.stored_form(text).ok(),
            None => None,
        },
    };
    let Some(key) = key else {
        return Some(text.into());
    };
    // Only padding got this past Ottla's check. A plain `true` is from a Kafka with tiered storage.
    let is_padded = !text.eq_ignore_ascii_case("true");
    if name == REMOTE_STORAGE && is_padded && key.parse(text) == Ok(Value::Boolean(true)) {
        return None;
    }
    match key.stored_form(text) {
        Ok(text) => Some(text),
        // The valid entries were in force.
        Err(_) if key.valid == Valid::PerIpLimits => {
            Some(valid_overrides(text)).filter(|valid| !valid.is_empty())
        }
        Err(_) => None,
    }
}
