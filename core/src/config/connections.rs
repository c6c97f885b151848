//! Connection limits: `max.connections`, `max.connection.creation.rate`, `max.connections.per.ip`
//! and its overrides.
//!
//! Dynamic configuration is changed over a connection and survives a restart, so a limit that
//! blocks every client could never be undone. Such a limit is rejected. If the metadata log already
//! has one, the broker skips it and uses the next layer's value.

use alloc::{format, string::String, vec::Vec};
use core::net::{IpAddr, Ipv4Addr};

use super::{
    Layers, Value,
    spelling::{java_trim, trim},
};

pub(super) const PER_IP: &str = "max.connections.per.ip";
pub(super) const OVERRIDES: &str = "max.connections.per.ip.overrides";

/// Kafka's default for all of these limits.
const UNLIMITED: usize = i32::MAX as usize;

/// One entry of `max.connections.per.ip.overrides`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Override {
    /// An address, without brackets, or a host name.
    host: String,
    /// Zero or less bans the host.
    count: i32,
}

impl Override {
    fn parse(entry: &str) -> Option<Self> {
        let (host, count) = entry.rsplit_once(':')?;
        let host = trim(host).trim_matches(['[', ']']);
        let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-%._:".contains(c);
        let count = trim(count).parse().ok()?;
        host.chars().all(is_host_char).then(|| Self {
            host: host.into(),
            count,
        })
    }

    /// The host's address, if it needs no lookup. As in Java, the empty host is the loopback
    /// address.
    fn literal(&self) -> Option<IpAddr> {
        match self.host.as_str() {
            "" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok(),
        }
    }
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter(|entry| !trim(entry).is_empty())
}

/// Whether every entry of the overrides is `HOST:COUNT`.
pub(super) fn are_overrides(text: &str) -> bool {
    entries(text).all(|entry| Override::parse(entry).is_some())
}

/// Whether Kafka parses valid overrides as they are written. It allows no brackets, and empty
/// entries only at the end.
pub(super) fn kafka_loads_overrides(text: &str) -> bool {
    let text = text.trim_end_matches(|c: char| c == ',' || c.is_ascii_whitespace());
    let is_entry = |entry: &str| !java_trim(entry).is_empty();
    text.is_empty()
        || text.is_ascii() && !text.contains(['[', ']']) && text.split(',').all(is_entry)
}

/// The valid entries of the overrides, in Kafka's syntax.
pub(crate) fn valid_overrides(text: &str) -> String {
    let valid = entries(text).filter_map(Override::parse);
    let written: Vec<_> = valid
        .map(|entry| format!("{}:{}", entry.host, entry.count))
        .collect();
    written.join(",")
}

fn overrides(layers: &Layers<'_>) -> Vec<Override> {
    match layers.broker_value(OVERRIDES) {
        Some(Value::Text(text)) => entries(&text).filter_map(Override::parse).collect(),
        _ => Vec::new(),
    }
}

/// Whether an override allows some host to connect.
pub(super) fn overrides_admit_a_host(layers: &Layers<'_>) -> bool {
    overrides(layers).iter().any(|entry| entry.count > 0)
}

/// The highest-precedence value of a connection limit that is not zero.
#[must_use]
pub fn positive_limit(layers: &Layers<'_>, key: &'static str) -> usize {
    let values = layers.broker(key).into_iter();
    let mut numbers = values.filter_map(|found| trim(&found.value?).parse().ok());
    numbers.find(|limit| *limit > 0).unwrap_or(UNLIMITED)
}

/// How many connections each address may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerIpLimits {
    default: usize,
    overrides: Vec<Override>,
    /// The overrides in the properties file, whether or not dynamic ones replace them.
    static_overrides: Vec<Override>,
}

impl PerIpLimits {
    /// Reads the effective limits.
    #[must_use]
    pub fn new(layers: &Layers<'_>) -> Self {
        let is_allow_list = layers.broker_value(PER_IP) == Some(Value::Integer(0))
            && overrides_admit_a_host(layers);
        let in_file = layers.file.get(OVERRIDES).map_or("", String::as_str);
        Self {
            default: match is_allow_list {
                true => 0,
                false => positive_limit(layers, PER_IP),
            },
            overrides: overrides(layers),
            static_overrides: entries(in_file).filter_map(Override::parse).collect(),
        }
    }

    /// The host names that the caller must resolve for [`PerIpLimits::of`].
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        let all = self.overrides.iter().chain(&self.static_overrides);
        all.filter(|entry| entry.literal().is_none())
            .map(|entry| entry.host.as_str())
    }

    /// The limit of `ip`. `resolved` returns the address of a host name, if that is known.
    ///
    /// An operator on the broker's own machine always has a way in. A loopback address that the
    /// dynamic configuration bans keeps its override from the properties file. It is also admitted
    /// while no host of an allow-list can be resolved.
    #[must_use]
    pub fn of(&self, ip: IpAddr, resolved: impl Fn(&str) -> Option<IpAddr>) -> usize {
        let ip = ip.to_canonical();
        let address = |entry: &Override| {
            let address = entry.literal().or_else(|| resolved(&entry.host));
            address.map(|address| address.to_canonical())
        };
        let find = |overrides: &[Override]| {
            let entry = overrides.iter().rfind(|entry| address(entry) == Some(ip))?;
            Some(usize::try_from(entry.count).unwrap_or(0))
        };
        let own = find(&self.overrides);
        let limit = own.unwrap_or(self.default);
        if limit > 0 || !ip.is_loopback() {
            return limit;
        }
        let admits = |entry: &Override| entry.count > 0 && address(entry).is_some();
        match find(&self.static_overrides) {
            Some(limit) => limit,
            None if own.is_none() && !self.overrides.iter().any(admits) => UNLIMITED,
            None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Entries;
    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn with_layers<T>(cluster: Pairs<'_>, file: Pairs<'_>, read: impl Fn(&Layers<'_>) -> T) -> T {
        let entries = |pairs: Pairs<'_>| -> Entries {
            let owned = pairs.iter().map(|&(key, value)| (key.into(), value.into()));
            owned.collect()
        };
        read(&Layers {
            broker: &Entries::new(),
            cluster: &entries(cluster),
            file: &entries(file),
        })
    }

    fn limit(cluster: Pairs<'_>, file: Pairs<'_>, ip: &str) -> usize {
        let resolved = |name: &str| (name == "app").then(|| [10, 0, 0, 9].into());
        with_layers(cluster, file, PerIpLimits::new).of(ip.parse().unwrap(), resolved)
    }

    #[test]
    fn an_address_gets_its_last_override_or_the_default() {
        let overrides = "127.0.0.1:6,127.0.0.1 : 7,[::1]:8,app:9,10.0.0.2:-1,unknown:3";
        let file = [(PER_IP, "5"), (OVERRIDES, overrides)];
        for (ip, expected) in [
            ("127.0.0.1", 7),
            ("::ffff:127.0.0.1", 7),
            ("::1", 8),
            ("10.0.0.9", 9),
            ("10.0.0.2", 0),
            ("10.0.0.3", 5),
        ] {
            assert_eq!(limit(&[], &file, ip), expected, "{ip}");
        }
    }

    #[test]
    fn a_stored_limit_that_rejects_every_client_yields_to_the_next_layer() {
        let zero = [(PER_IP, "0"), ("max.connections", "0")];
        assert_eq!(limit(&zero, &[(PER_IP, "5")], "10.0.0.1"), 5);
        assert_eq!(limit(&zero, &[(OVERRIDES, "app:0")], "10.0.0.1"), UNLIMITED);
        let total = |layers: &Layers<'_>| positive_limit(layers, "max.connections");
        assert_eq!(with_layers(&zero, &[("max.connections", "7")], total), 7);
        assert_eq!(with_layers(&zero, &[], total), UNLIMITED);
    }

    #[test]
    fn an_allow_list_admits_only_its_hosts_and_loopback_has_a_way_back_in() {
        let allow_list = [(PER_IP, "0"), (OVERRIDES, "app:2")];
        assert_eq!(limit(&allow_list, &[], "10.0.0.9"), 2);
        assert_eq!(limit(&allow_list, &[], "127.0.0.1"), 0);
        let file = [(OVERRIDES, "127.0.0.1:3,10.0.0.1:3")];
        assert_eq!(limit(&allow_list, &file, "127.0.0.1"), 3);
        assert_eq!(limit(&allow_list, &file, "10.0.0.1"), 0);
        let misspelt = [(PER_IP, "0"), (OVERRIDES, "apq:2")];
        assert_eq!(limit(&misspelt, &[], "127.0.0.1"), UNLIMITED);
        assert_eq!(limit(&misspelt, &[], "10.0.0.1"), 0);
    }
}
