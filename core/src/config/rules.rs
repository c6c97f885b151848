//! Rules between broker keys, and between a key's old and new value.
//!
//! They depend on the properties file, so the broker that receives a request checks them, as in
//! Kafka. The controller checks only what does not depend on a file.

use alloc::{format, string::String};

use super::{
    Entries, InvalidValue, Layers, Reason, Value,
    connections::{OVERRIDES, PER_IP, overrides_admit_a_host},
    listener_suffix,
};

/// The log directories of a broker that get no new partitions (KIP-1066).
#[doc(hidden)]
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// A condition on the effective values of broker keys.
pub(crate) struct Rule {
    /// The keys that the rule reads. The first is named in the error, and is the first to be
    /// dropped.
    pub(crate) keys: &'static [&'static str],
    /// Whether it applies to the properties file too.
    at_startup: bool,
    /// Returns why the values of `keys` break the rule.
    check: fn(&Layers<'_>, &[&'static str]) -> Option<String>,
}

impl Rule {
    pub(crate) fn check(&self, layers: &Layers<'_>) -> Result<(), InvalidValue> {
        match (self.check)(layers, self.keys) {
            Some(why) => Err(violation(layers, self.keys[0], why)),
            None => Ok(()),
        }
    }
}

const fn always(
    keys: &'static [&'static str],
    check: fn(&Layers<'_>, &[&'static str]) -> Option<String>,
) -> Rule {
    Rule {
        keys,
        at_startup: true,
        check,
    }
}

const fn dynamic_only(
    keys: &'static [&'static str],
    check: fn(&Layers<'_>, &[&'static str]) -> Option<String>,
) -> Rule {
    Rule {
        at_startup: false,
        ..always(keys, check)
    }
}

#[rustfmt::skip]
pub(crate) static RULES: &[Rule] = &[
    always(&["max.connections"], admits_clients),
    always(&["max.connection.creation.rate"], admits_clients),
    always(&[PER_IP, OVERRIDES], admits_a_host),
    always(&[CORDONED_LOG_DIRS], wildcard_stands_alone),
    always(&["log.cleaner.threads"], has_a_thread),
    always(&["log.cleaner.dedupe.buffer.size", "log.cleaner.threads"], buffer_per_thread),
    always(&["log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"], at_most),
    dynamic_only(&["log.local.retention.ms", "log.retention.ms"], local_retention),
    dynamic_only(&["log.local.retention.bytes", "log.retention.bytes"], local_retention),
    dynamic_only(&["log.remote.copy.lag.ms", "log.local.retention.ms", "log.retention.ms"], copy_lag),
    dynamic_only(&["log.remote.copy.lag.bytes", "log.local.retention.bytes", "log.retention.bytes"], copy_lag),
    dynamic_only(&["group.consumer.assignment.interval.ms", "group.consumer.min.assignment.interval.ms", "group.consumer.max.assignment.interval.ms"], between),
    dynamic_only(&["group.share.assignment.interval.ms", "group.share.min.assignment.interval.ms", "group.share.max.assignment.interval.ms"], between),
    dynamic_only(&["group.streams.assignment.interval.ms", "group.streams.min.assignment.interval.ms", "group.streams.max.assignment.interval.ms"], between),
];

/// Thread counts, which one change may at most halve or double.
const THREAD_COUNTS: [&str; 10] = [
    "background.threads",
    "log.cleaner.threads",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
];

/// Checks the rules between the keys of a properties file.
pub fn check_at_startup(layers: &Layers<'_>) -> Result<(), InvalidValue> {
    let mut rules = RULES.iter().filter(|rule| rule.at_startup);
    rules.try_for_each(|rule| rule.check(layers))
}

/// Checks the rules whose keys are all among `entries`, and so need no other layer.
pub(crate) fn check_alone(entries: &Entries) -> Result<(), InvalidValue> {
    let layers = Layers {
        broker: entries,
        cluster: entries,
        file: entries,
    };
    let is_complete = |rule: &&Rule| rule.keys.iter().all(|key| entries.contains_key(*key));
    let mut rules = RULES.iter().filter(is_complete);
    rules.try_for_each(|rule| rule.check(&layers))
}

/// Checks a dynamic change of a broker's configuration. Only rules that read a changed key count,
/// so a rule that was already broken does not block other changes.
pub fn check_change(before: &Layers<'_>, after: &Layers<'_>) -> Result<(), InvalidValue> {
    let is_changed = |key: &&str| {
        before.broker.get(*key) != after.broker.get(*key)
            || before.cluster.get(*key) != after.cluster.get(*key)
    };
    for rule in RULES.iter().filter(|rule| rule.keys.iter().any(is_changed)) {
        rule.check(after)?;
    }
    for key in THREAD_COUNTS {
        check_thread_count(before, after, key, key)?;
    }
    let dynamic = after.broker.keys().chain(after.cluster.keys());
    for name in dynamic.map(String::as_str).filter(is_changed) {
        match listener_suffix(name) {
            Some(key @ "num.network.threads") => check_thread_count(before, after, name, key)?,
            Some("max.connections" | "max.connection.creation.rate")
                if number(after, name) == Some(0) =>
            {
                return Err(violation(after, name, NO_CLIENT.into()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// `name` is `key`, or a listener's override of it.
fn check_thread_count(
    before: &Layers<'_>,
    after: &Layers<'_>,
    name: &str,
    key: &str,
) -> Result<(), InvalidValue> {
    let was_set = before.broker(name).len() > 1;
    let old = number(before, if was_set { name } else { key });
    match old.zip(number(after, name)) {
        Some((old, new)) if old > 0 && !(old / 2..=old * 2).contains(&new) => {
            let why = format!("Value must be from half to double the current value {old}");
            Err(violation(after, name, why))
        }
        _ => Ok(()),
    }
}

fn violation(layers: &Layers<'_>, key: &str, why: String) -> InvalidValue {
    let found = layers.broker(key).into_iter().next();
    let value = found.and_then(|found| found.value).unwrap_or_default();
    InvalidValue {
        key: key.into(),
        value: value.into(),
        reason: Reason::Rule(why),
    }
}

fn number(layers: &Layers<'_>, key: &str) -> Option<i64> {
    let value = match key {
        // The file may give it in minutes or hours.
        "log.retention.ms" => layers.topic_value("retention.ms", &Entries::new()),
        key => layers.broker_value(key),
    };
    match value {
        Some(Value::Integer(number)) => Some(number),
        _ => None,
    }
}

const NO_CLIENT: &str = "Value must be at least 1, or no client could connect";

fn wildcard_stands_alone(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    let Value::List(names) = layers.broker_value(keys[0])? else {
        return None;
    };
    (names.len() > 1 && names.iter().any(|name| name == "*"))
        .then(|| "Must be '*' or a list of directories, but not both".into())
}

fn admits_clients(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    (number(layers, keys[0])? == 0).then(|| NO_CLIENT.into())
}

fn admits_a_host(layers: &Layers<'_>, _: &[&'static str]) -> Option<String> {
    (number(layers, PER_IP)? == 0 && !overrides_admit_a_host(layers))
        .then(|| format!("Value can be zero only if {OVERRIDES} allows some host to connect"))
}

fn has_a_thread(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    (number(layers, keys[0])? == 0).then(|| "Value must be at least 1".into())
}

fn buffer_per_thread(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    let (bytes, threads) = (number(layers, keys[0])?, number(layers, keys[1])?);
    (bytes.checked_div(threads)? <= 1 << 20).then(|| {
        format!(
            "Value must be more than 1 MiB for each of the {threads} {}",
            keys[1]
        )
    })
}

fn at_most(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    let (value, most) = (number(layers, keys[0])?, number(layers, keys[1])?);
    (value > most).then(|| format!("Value must not be more than {} ({most})", keys[1]))
}

fn between(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    let (value, least) = (number(layers, keys[0])?, number(layers, keys[1])?);
    let below = || format!("Value must be at least {} ({least})", keys[1]);
    (value < least)
        .then(below)
        .or_else(|| at_most(layers, &[keys[0], keys[2]]))
}

/// Local retention is -2 to follow the total retention, and -1 for no limit.
fn local_retention(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    match (number(layers, keys[0])?, number(layers, keys[1])?) {
        (-2, _) | (_, ..0) => None,
        (-1, total) => Some(format!("Value must not be -1 while {} is {total}", keys[1])),
        _ => at_most(layers, keys),
    }
}

fn copy_lag(layers: &Layers<'_>, keys: &[&'static str]) -> Option<String> {
    let retention = match number(layers, keys[1])? {
        -2 => number(layers, keys[2])?,
        local => local,
    };
    exceeds_retention(number(layers, keys[0])?, (keys[1], retention))
}

/// An upload that waits for longer than the local retention would keep segments on the disk.
pub(crate) fn exceeds_retention(lag: i64, (key, retention): (&str, i64)) -> Option<String> {
    (0..lag)
        .contains(&retention)
        .then(|| format!("Value must not exceed {key} (effective value: {retention})"))
}

#[cfg(test)]
mod tests {
    use super::super::broker_key;
    use super::*;

    fn entries(text: &str) -> Entries {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.into(), v.into())).collect()
    }

    /// The key that is blamed when the cluster default changes from `before` to `after`.
    fn blamed(file: &str, before: &str, after: &str) -> Option<String> {
        let before = Layers {
            broker: &Entries::new(),
            cluster: &entries(before),
            file: &entries(file),
        };
        let cluster = &entries(after);
        let checked = check_change(&before, &Layers { cluster, ..before });
        checked.err().map(|error| error.key)
    }

    #[test]
    fn rules_name_known_keys() {
        let keys = RULES.iter().flat_map(|rule| rule.keys);
        for key in keys.chain(&THREAD_COUNTS) {
            assert!(broker_key(key).is_some(), "{key}");
        }
    }

    #[test]
    fn a_change_that_breaks_a_rule_is_rejected_and_blames_its_first_key() {
        for after in [
            "max.connections=0",
            "max.connection.creation.rate=0",
            "listener.name.plaintext.max.connections=0",
            "max.connections.per.ip=0",
            "max.connections.per.ip=0 max.connections.per.ip.overrides=a:0,b:-1",
            "log.cleaner.threads=0",
            "log.cleaner.dedupe.buffer.size=2097152 log.cleaner.threads=2",
            "log.cleaner.min.compaction.lag.ms=2 log.cleaner.max.compaction.lag.ms=1",
            "log.local.retention.ms=604800001",
            "log.local.retention.bytes=-1 log.retention.bytes=0",
            "log.remote.copy.lag.ms=604800001",
            "log.remote.copy.lag.bytes=3 log.local.retention.bytes=2",
            "group.share.assignment.interval.ms=15001",
            "num.io.threads=17",
            "num.io.threads=3",
            "listener.name.plaintext.num.network.threads=7",
        ] {
            let first = after.split_once('=').unwrap().0;
            assert_eq!(blamed("", "", after).as_deref(), Some(first), "{after}");
        }
    }

    #[test]
    fn rules_read_the_file_and_the_previous_value() {
        let (zero, allowed) = ("max.connections.per.ip=0", format!("{OVERRIDES}=a:1"));
        assert_eq!(blamed(&allowed, "", zero), None);
        let both = format!("{zero} {allowed}");
        assert_eq!(blamed("", &both, zero).as_deref(), Some(PER_IP));
        assert_eq!(blamed("num.io.threads=32", "", "num.io.threads=64"), None);
        assert_eq!(blamed("", "num.io.threads=16", "num.io.threads=32"), None);
        let local = "log.local.retention.ms=3600001";
        assert!(blamed("log.retention.hours=1", "", local).is_some());
        assert_eq!(blamed("log.retention.hours=-1", "", local), None);
    }

    #[test]
    fn a_rule_that_was_already_broken_does_not_block_other_changes() {
        let after = "max.connections=0 log.retention.ms=5";
        assert_eq!(blamed("", "max.connections=0", after), None);
    }
}
