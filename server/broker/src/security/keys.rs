//! Looks up a key for one listener.

use ottla_core::{
    config::{Entries, broker_key},
    security::sasl::Mechanism,
};

/// The configuration as one listener sees it. `listener.name.NAME.MECHANISM.KEY` takes precedence
/// over `listener.name.NAME.KEY`, and that over `KEY` and its default.
#[derive(Clone)]
pub(super) struct ListenerKeys<'a> {
    entries: &'a Entries,
    /// The most specific first.
    prefixes: Vec<String>,
}

impl<'a> ListenerKeys<'a> {
    pub(super) fn new(entries: &'a Entries, listener: &str) -> Self {
        Self {
            entries,
            prefixes: vec![prefix(listener), String::new()],
        }
    }

    pub(super) fn of_mechanism(&self, mechanism: Mechanism) -> Self {
        let mut keys = self.clone();
        let name = mechanism.name().to_lowercase();
        keys.prefixes
            .insert(0, format!("{}{name}.", self.prefixes[0]));
        keys
    }

    /// The key with the most specific prefix.
    pub(super) fn full_name(&self, key: &str) -> String {
        format!("{}{key}", self.prefixes[0])
    }

    /// The value of [`ListenerKeys::full_name`] alone.
    pub(super) fn own(&self, key: &str) -> Option<String> {
        self.entries.get(&self.full_name(key)).cloned()
    }

    /// The value in the configuration, if Kafka defines the key.
    pub(super) fn configured(&self, key: &str) -> Option<String> {
        let mut prefixes = self.prefixes.iter().filter(|_| broker_key(key).is_some());
        let value = prefixes.find_map(|prefix| self.entries.get(&format!("{prefix}{key}")))?;
        Some(value.trim().to_owned())
    }

    /// The value or its default; empty if there is neither.
    pub(super) fn text(&self, key: &str) -> String {
        let default = || Some(broker_key(key)?.default?.to_owned());
        self.configured(key).or_else(default).unwrap_or_default()
    }

    pub(super) fn list(&self, key: &str) -> Vec<String> {
        let text = self.text(key);
        let items = text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    /// The value of a validated integer key; 0 if it is negative.
    pub(super) fn number(&self, key: &str) -> u64 {
        self.text(key).parse().unwrap_or(0)
    }

    pub(super) fn flag(&self, key: &str) -> bool {
        self.text(key).eq_ignore_ascii_case("true")
    }
}

/// The prefix of a listener's own keys.
pub(super) fn prefix(listener: &str) -> String {
    format!("listener.name.{}.", listener.to_lowercase())
}
