//! The listeners that a broker's dynamic configuration adds to those of its file (KIP-226).
//!
//! The file's listeners are bound before the metadata is current, so they cannot be changed.

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

use super::{
    Entries, Layers, Value,
    listeners::{self, Listener, ListenerError, SecurityProtocol},
};

/// The keys that define listeners.
pub const KEYS: [&str; 2] = ["listeners", "listener.security.protocol.map"];

/// Why the dynamic values of [`KEYS`] cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejected {
    /// A list is malformed.
    #[error(transparent)]
    Invalid(#[from] ListenerError),
    /// The map gives a listener of the file another protocol.
    #[error("Security protocol cannot be updated for existing listener {0}")]
    ProtocolChanged(String),
    /// A listener of the file is missing or has another address, or a controller's is added.
    #[error("Listener {0} can only be changed in the node's file, with a restart")]
    OfFile(String),
}

/// What a broker's dynamic configuration adds to its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Added {
    /// The listeners that are not in the file.
    pub listeners: Vec<Listener>,
    /// A listener of the file that the dynamic list lacks or has at another address. A request
    /// must not cause that. In a stored list it means that the file was edited, and the file
    /// applies.
    pub outdated: Option<String>,
}

/// The listeners that `dynamic` adds. `own` has the protocol of every listener that the file binds
/// or connects to.
pub fn added(
    own: &BTreeMap<String, SecurityProtocol>,
    file: &Entries,
    dynamic: &Entries,
) -> Result<Added, Rejected> {
    if !KEYS.iter().any(|key| dynamic.contains_key(*key)) {
        return Ok(Added::default());
    }
    let list = |broker: &Entries, key| {
        let cluster = &Entries::new();
        match (Layers {
            broker,
            cluster,
            file,
        })
        .broker_value(key)
        {
            Some(Value::List(items)) => items,
            Some(Value::Text(text)) => text.split(',').map(|it| it.trim().into()).collect(),
            _ => Vec::new(),
        }
    };
    let mut protocols = list(dynamic, KEYS[1]);
    for (name, protocol) in own {
        match listeners::protocol_of(name, &protocols) {
            Ok(mapped) if mapped == *protocol => {}
            Ok(_) => return Err(Rejected::ProtocolChanged(name.clone())),
            Err(ListenerError::NoProtocol { .. }) => {
                protocols.push(format!("{name}:{}", protocol.name()));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let fixed = listeners::parse(&list(&Entries::new(), KEYS[0]), &protocols)?;
    let mut wanted = listeners::parse(&list(dynamic, KEYS[0]), &protocols)?;
    let outdated = fixed.iter().find(|it| !wanted.contains(it));
    let has = |list: &[Listener], name: &str| list.iter().any(|it| it.name == name);
    // Kafka closes such a listener, so its operator may rely on that.
    let advertised = list(&Entries::new(), "advertised.listeners");
    let advertised = listeners::parse_advertised(&advertised, &protocols).unwrap_or_default();
    let is_removed = |it: &&Listener| {
        !has(&wanted, &it.name) && !advertised.is_empty() && !has(&advertised, &it.name)
    };
    let removed = fixed.iter().find(is_removed);
    wanted.retain(|it| !has(&fixed, &it.name));
    let is_replaced = |it: &&Listener| {
        let mut others = wanted.iter().filter(|other| other.port != 0);
        others.any(|other| (&other.host, other.port) == (&it.host, it.port))
    };
    let of_controllers = wanted.iter().find(|it| own.contains_key(&it.name));
    match removed
        .or(fixed.iter().find(is_replaced))
        .or(of_controllers)
    {
        Some(listener) => Err(Rejected::OfFile(listener.name.clone())),
        None => Ok(Added {
            outdated: outdated.map(|it| it.name.clone()),
            listeners: wanted,
        }),
    }
}

/// Fails if a listener that is open would get another protocol. Its clients, and the operator's
/// firewall, rely on the one that it has.
pub fn check_protocols_kept(open: &[Listener], wanted: &[Listener]) -> Result<(), Rejected> {
    let is_changed = |it: &&Listener| {
        let mut same = wanted.iter().filter(|other| other.name == it.name);
        same.any(|other| other.protocol != it.protocol)
    };
    match open.iter().find(is_changed) {
        Some(listener) => Err(Rejected::ProtocolChanged(listener.name.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &str, map: &str) -> Result<Vec<String>, Rejected> {
        let own = [("A", SecurityProtocol::Ssl), ("C", SecurityProtocol::Ssl)];
        let entries = |list: &str, map: &str| {
            let pairs = KEYS
                .into_iter()
                .zip([list, map])
                .filter(|it| !it.1.is_empty());
            Entries::from_iter(pairs.map(|(key, value)| (key.into(), value.into())))
        };
        let own = own.map(|(name, protocol)| (name.into(), protocol)).into();
        let found = added(
            &own,
            &entries("A://h:1", "A:SSL,C:SSL"),
            &entries(list, map),
        )?;
        let text = |it: &Listener| format!("{}:{}", it.name, it.protocol.name());
        let outdated = found.outdated.map(|name| format!("outdated {name}"));
        Ok(found.listeners.iter().map(text).chain(outdated).collect())
    }

    #[test]
    fn listener_is_added_with_the_protocol_of_the_map() {
        assert_eq!(
            names("b://h:2, A://h:1", "B:SASL_SSL").unwrap(),
            ["B:SASL_SSL"]
        );
        assert_eq!(names("", "A:SSL,B:SSL"), Ok(Vec::new()));
        assert_eq!(names("A://h:1", ""), Ok(Vec::new()));
    }

    #[test]
    fn added_listener_keeps_its_protocol_until_it_is_removed() {
        let parse =
            |list: &str, map: &str| listeners::parse(&[list.into()], &[map.into()]).unwrap();
        let check = |list, map| check_protocols_kept(&parse("B://h:2", "B:SSL"), &parse(list, map));
        assert_eq!(check("B://h:3", "B:SSL"), Ok(()));
        assert_eq!(check("D://h:2", "D:PLAINTEXT"), Ok(()));
        assert_eq!(
            check("B://h:2", "B:PLAINTEXT"),
            Err(Rejected::ProtocolChanged("B".into()))
        );
    }

    #[test]
    fn listeners_of_the_file_cannot_be_changed() {
        let of_file = |name: &str| Err(Rejected::OfFile(name.into()));
        assert_eq!(names("B://h:1", "B:SSL"), of_file("A"));
        assert_eq!(names("A://h:1,C://h:2", ""), of_file("C"));
        let changed = Rejected::ProtocolChanged("A".into());
        assert_eq!(names("", "A:PLAINTEXT"), Err(changed));
        for (list, map) in [
            ("A://h:1,B://h:2", ""),
            ("A://h:1,B://h:1", "B:SSL"),
            ("", "x"),
        ] {
            assert!(
                matches!(names(list, map), Err(Rejected::Invalid(_))),
                "{list}"
            );
        }
    }

    #[test]
    fn edited_file_applies_unless_the_list_has_closed_an_unadvertised_listener() {
        assert_eq!(names("B://h:2", "B:SSL").unwrap(), ["B:SSL", "outdated A"]);
        assert_eq!(names("A://h:2", "").unwrap(), ["outdated A"]);
        let own = ["SSL", "PLAINTEXT"].into_iter().map(String::from);
        let own = own.zip([SecurityProtocol::Ssl, SecurityProtocol::Plaintext]);
        let file = Entries::from([
            ("listeners".into(), "SSL://h:1,PLAINTEXT://h:2".into()),
            ("advertised.listeners".into(), "SSL://h:1".into()),
        ]);
        let dynamic = Entries::from([("listeners".into(), "SSL://h:1".into())]);
        let rejected = Rejected::OfFile("PLAINTEXT".into());
        assert_eq!(added(&own.collect(), &file, &dynamic), Err(rejected));
    }
}
