//! Serializes scenarios as TOML, omitting default values.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use toml::{Table, Value};

use super::{Scenario, tree};

/// The order of the sections in a file. Unlisted sections come last.
const ORDER: [&str; 8] = [
    "seed", "cluster", "topics", "workload", "buggify", "chaos", "faults", "expect",
];

impl Scenario {
    /// Returns the shortest scenario file that describes this scenario.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let mut table = self.to_table();
        let mut parts = Vec::new();
        let scalar = |value: &Value| !matches!(value, Value::Table(_) | Value::Array(_));
        let mut names: Vec<String> = table.keys().cloned().collect();
        names.sort_by_key(|name| {
            let known = ORDER.iter().position(|known| known == name);
            (!scalar(&table[name.as_str()]), known.unwrap_or(ORDER.len()))
        });
        for name in names {
            let value = table.remove(&name);
            let part: Table = value.map(|value| (name, value)).into_iter().collect();
            parts.push(toml::to_string(&part).unwrap_or_default());
        }
        parts.join("\n")
    }

    /// Returns the TOML tree of [`Self::to_toml`]. It omits defaults and never uses key aliases.
    #[must_use]
    pub fn to_table(&self) -> Table {
        // The cost is quadratic in the size of a table, so each fault is handled alone.
        let mut table = without_defaults(&Self {
            faults: Vec::new(),
            ..self.clone()
        });
        if !self.faults.is_empty() {
            let faults = self.faults.iter().map(without_defaults).map(Value::Table);
            table.insert("faults".to_owned(), Value::Array(faults.collect()));
        }
        table
    }

    /// Builds a scenario from a TOML tree, with the same validation as for a file. Faults that
    /// cannot occur are dropped.
    #[must_use]
    pub fn from_table(table: Table) -> Option<Self> {
        let mut scenario = Self::deserialize(table).ok()?;
        scenario.drop_impossible_faults();
        scenario.checked().ok()
    }

    /// Drops faults and periods whose node does not exist or that start after the workload ends.
    pub(super) fn drop_impossible_faults(&mut self) {
        let (nodes, end) = (self.fault_targets(), self.workload.duration);
        self.faults
            .retain(|fault| nodes.contains(&fault.node) && fault.at < end);
        self.schedule
            .retain(|node, it| nodes.contains(node) && it.until.unwrap_or(it.from) < end);
    }
}

fn without_defaults<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Table {
    let mut table = Table::try_from(value).unwrap_or_default();
    // Iterate in reverse, so that children are removed before their parents and array indexes stay
    // valid.
    for path in tree::paths(&table).iter().rev() {
        let mut without = table.clone();
        tree::remove(&mut without, path);
        if T::deserialize(without.clone()).is_ok_and(|read| read == *value) {
            table = without;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn to_toml_round_trips_and_omits_defaults() {
        for seed in 0..50 {
            let scenario = Scenario {
                seed: Some(seed),
                ..Scenario::generate(seed).with_generated_faults(seed)
            };
            let text = scenario.to_toml();
            assert_eq!(Scenario::from_toml(&text).unwrap(), scenario, "{text}");
            assert!(text.starts_with("seed = "), "{text}");
            assert!(!text.contains("within") && !text.contains("\"broker\""));
        }
    }

    #[test]
    fn from_table_drops_faults_of_removed_nodes() {
        let mut scenario = Scenario::generate(1);
        scenario.workload.producers = 2;
        scenario = scenario.with_generated_faults(1);
        for fault in &mut scenario.faults {
            fault.node = "producer2".to_owned();
        }
        let mut table = scenario.to_table();
        let text = "producers = 1".parse::<Table>().unwrap();
        table["workload"].as_table_mut().unwrap().extend(text);
        assert_eq!(Scenario::from_table(table).unwrap().faults, []);
    }
}
