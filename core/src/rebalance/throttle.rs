//! Adds a rebalance's throttle (KIP-73) to the operator's, so that it can be removed again.
//!
//! Each change carries what is needed to undo it, in the same atomic write. Any later run can
//! therefore remove the throttle, even if the run that set it was killed. Apache Kafka accepts and
//! returns all of these values.

use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString as _},
    vec::Vec,
};

/// These entries enclose those of a rebalance. No topic has such a partition.
const BEGIN: &str = "2147483647:0";
const END: &str = "2147483647:1";

/// The prefixes of the configuration keys for sending and for receiving.
pub const SIDES: [&str; 2] = ["leader", "follower"];

/// A topic's list of throttled replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaList {
    /// The operator's entries.
    others: Vec<String>,
    /// The entries of a rebalance: a partition and a broker.
    pub own: Vec<(i32, i32)>,
}

fn parse_entry(entry: &str) -> Option<(i32, i32)> {
    let (partition, broker) = entry.split_once(':')?;
    Some((partition.parse().ok()?, broker.parse().ok()?))
}

impl ReplicaList {
    /// Reads a value of `leader.replication.throttled.replicas`, or of the follower's key.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let entries = text.split(',').map(str::trim).filter(|it| !it.is_empty());
        let mut others: Vec<String> = entries.map(String::from).collect();
        let mut own = Vec::new();
        let markers = [BEGIN, END].map(|marker| others.iter().position(|it| it == marker));
        if let [Some(begin), Some(end)] = markers
            && begin < end
        {
            own.extend(
                others
                    .drain(begin + 1..end)
                    .filter_map(|it| parse_entry(&it)),
            );
        }
        others.retain(|it| it != BEGIN && it != END);
        Self { others, own }
    }

    /// Whether the list throttles a replica of `partition`.
    #[must_use]
    pub fn covers(&self, partition: i32) -> bool {
        let others = self.others.iter().filter_map(|it| parse_entry(it));
        let mut all = others.chain(self.own.iter().copied());
        self.others == ["*"] || all.any(|(listed, _)| listed == partition)
    }

    /// The value to store; `None` if the list is empty.
    #[must_use]
    pub fn value(&self) -> Option<String> {
        let own = self.own.iter().map(|(index, id)| format!("{index}:{id}"));
        let own = own.filter(|it| self.others != ["*"] && !self.others.contains(it));
        let own: Vec<String> = own.collect();
        let mut entries = self.others.clone();
        if !own.is_empty() {
            entries.push(format!("{BEGIN},{},{END}", own.join(",")));
        }
        (!entries.is_empty()).then(|| entries.join(","))
    }
}

/// Cluster-wide configuration. In a description `None` is a hidden value; in a change it deletes.
pub type Configs = BTreeMap<String, Option<String>>;

/// The cluster-wide rate of one side.
///
/// A rebalance notes the rate that it replaces in the name of a key, as in
/// `ottla.rebalance.leader.1024.replaces.none`. Brokers hide the values of keys that they do not
/// know, but not the names.
///
/// | a note names the current rate | the operator's rate is |
/// | --- | --- |
/// | yes | the one that the note says was replaced |
/// | no: there is no note, or the operator has changed the rate since | the current one |
#[derive(Clone, Debug)]
pub struct ClusterRate {
    side: &'static str,
    notes: Vec<String>,
    current: Option<String>,
    /// The rate that the operator last set.
    pub operators: Option<String>,
}

/// The configuration key of a side's rate.
#[must_use]
pub fn rate_key(side: &str) -> String {
    format!("{side}.replication.throttled.rate")
}

impl ClusterRate {
    /// Reads the rate of one of the [`SIDES`].
    #[must_use]
    pub fn read(side: &'static str, configs: &Configs) -> Self {
        let current = configs.get(&rate_key(side)).and_then(Option::as_deref);
        let current = current.map(|rate| rate.trim().to_string());
        let prefix = format!("ottla.rebalance.{side}.");
        let notes = configs.keys().filter(|key| key.starts_with(&prefix));
        let replaced = notes.clone().find_map(|note| {
            let (rate, replaced) = note.strip_prefix(&prefix)?.split_once(".replaces.")?;
            (current.as_deref() == Some(rate)).then_some(replaced)
        });
        let operators = replaced.or(current.as_deref()).filter(|it| *it != "none");
        Self {
            side,
            notes: notes.cloned().collect(),
            operators: operators.map(String::from),
            current,
        }
    }

    /// Whether a rebalance has set a rate, and not yet restored the operator's.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        !self.notes.is_empty()
    }

    /// The change that sets a rebalance's rate, or restores the operator's for `None`.
    #[must_use]
    pub fn change(&self, rate: Option<u64>) -> Configs {
        let mut change: Configs = self.notes.iter().map(|it| (it.clone(), None)).collect();
        if let Some(rate) = rate {
            let replaced = self.operators.as_deref().unwrap_or("none");
            let note = format!("ottla.rebalance.{}.{rate}.replaces.{replaced}", self.side);
            change.insert(note, Some("true".into()));
            change.insert(rate_key(self.side), Some(rate.to_string()));
        } else if self.operators != self.current {
            change.insert(rate_key(self.side), self.operators.clone());
        }
        change
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, option, prelude::*, sample};

    use super::*;
    use crate::config::topic_key;

    #[test]
    fn entries_that_the_operator_appends_during_a_move_are_kept() {
        let mut list = ReplicaList::parse("0:1,2147483647:0,1:2,2147483647:1,3:4");
        assert_eq!(core::mem::take(&mut list.own), [(1, 2)]);
        assert_eq!(list.value().unwrap(), "0:1,3:4");
    }

    proptest! {
        #[test]
        fn any_runs_leave_the_operators_list(
            original in sample::select(&["", "*", "0:1", "2:0,0:1,1:1"][..]),
            runs in collection::vec(collection::btree_set((0..3, 0..3), 0..4), 0..4),
        ) {
            let key = topic_key("leader.replication.throttled.replicas").unwrap();
            let mut stored = original.to_string();
            for own in runs.into_iter().chain([[].into()]) {
                let mut list = ReplicaList::parse(&stored);
                list.own = own.into_iter().collect();
                stored = key.stored_form(&list.value().unwrap_or_default()).unwrap();
                let read = ReplicaList::parse(&stored);
                prop_assert!(list.own.iter().all(|(partition, _)| read.covers(*partition)));
            }
            prop_assert_eq!(stored, original);
        }

        #[test]
        fn any_runs_leave_the_rate_that_the_operator_set_last(
            steps in collection::vec((any::<bool>(), option::of(0..3_u64)), 0..8),
        ) {
            let (mut stored, mut expected) = (Configs::new(), Configs::new());
            for (is_operator, rate) in steps.into_iter().chain([(false, None)]) {
                if is_operator {
                    // Setting the rebalance's own rate again cannot be observed.
                    let rate = rate.map(|rate| (rate + 10).to_string());
                    expected.insert(rate_key("leader"), rate);
                    stored.extend(expected.clone());
                } else {
                    stored.extend(ClusterRate::read("leader", &stored).change(rate));
                }
                stored.retain(|_, value| value.is_some());
            }
            expected.retain(|_, value| value.is_some());
            prop_assert_eq!(stored, expected);
        }
    }
}
