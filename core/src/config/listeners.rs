//! Parses listeners (`NAME://HOST:PORT`) and their security protocols.

use alloc::{
    string::{String, ToString},
    vec::Vec,
};

/// How a listener's connections are secured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Neither encrypted nor authenticated.
    #[default]
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    /// The name used in Kafka's configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// The numeric id used in metadata records.
    #[must_use]
    pub fn id(self) -> i16 {
        match self {
            Self::Plaintext => 0,
            Self::Ssl => 1,
            Self::SaslPlaintext => 2,
            Self::SaslSsl => 3,
        }
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients authenticate with SASL.
    #[must_use]
    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    fn parse(name: &str) -> Option<Self> {
        [
            Self::Plaintext,
            Self::Ssl,
            Self::SaslPlaintext,
            Self::SaslSsl,
        ]
        .into_iter()
        .find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }
}

/// One entry of `listeners` or `advertised.listeners`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener name, in upper case.
    pub name: String,
    /// The host name or address; empty for all interfaces.
    pub host: String,
    /// The TCP port; 0 lets the operating system choose.
    pub port: u16,
    /// How its connections are secured.
    pub protocol: SecurityProtocol,
}

/// Why a listener list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListenerError {
    /// An entry is not `NAME://HOST:PORT`.
    #[error("expected NAME://HOST:PORT, got {}", if got.is_empty() { "an empty entry" } else { got })]
    WrongForm {
        /// The malformed entry.
        got: String,
    },
    /// The name is not in listener.security.protocol.map.
    #[error("no security protocol defined for listener {name} in listener.security.protocol.map")]
    NoProtocol {
        /// The listener's name.
        name: String,
    },
    /// An entry of the map is malformed or names an unknown protocol.
    #[error("expected NAME:PROTOCOL in listener.security.protocol.map, got {got}")]
    WrongProtocol {
        /// The invalid entry.
        got: String,
    },
    /// Two listeners have the same name.
    #[error("listener names must be unique, got {name} twice")]
    SameName {
        /// The duplicate name.
        name: String,
    },
    /// Two listeners have the same host and port.
    #[error("listener ports must be unique, got {port} twice")]
    SamePort {
        /// The duplicate port.
        port: u16,
    },
}

/// Parses `listeners`, whose addresses must be distinct. `protocols` is
/// `listener.security.protocol.map`.
pub fn parse(list: &[String], protocols: &[String]) -> Result<Vec<Listener>, ListenerError> {
    let listeners = parse_advertised(list, protocols)?;
    for (at, listener) in listeners.iter().enumerate() {
        let same_port = |other: &Listener| {
            other.port == listener.port && other.port != 0 && other.host == listener.host
        };
        if listeners[..at].iter().any(same_port) {
            return Err(ListenerError::SamePort {
                port: listener.port,
            });
        }
    }
    Ok(listeners)
}

/// Parses `advertised.listeners`. Several may share an address, such as a load balancer's.
pub fn parse_advertised(
    list: &[String],
    protocols: &[String],
) -> Result<Vec<Listener>, ListenerError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for text in list {
        let listener = parse_one(text, protocols)?;
        // Kafka removes repeated entries from the list.
        if listeners.contains(&listener) {
            continue;
        }
        if listeners.iter().any(|other| other.name == listener.name) {
            return Err(ListenerError::SameName {
                name: listener.name,
            });
        }
        listeners.push(listener);
    }
    Ok(listeners)
}

fn parse_one(text: &str, protocols: &[String]) -> Result<Listener, ListenerError> {
    let wrong = || ListenerError::WrongForm {
        got: text.to_string(),
    };
    let (name, _) = text.rsplit_once("://").ok_or_else(wrong)?;
    let (host, port) = parse_address(text).ok_or_else(wrong)?;
    if name.trim().is_empty() {
        return Err(wrong());
    }
    let name = name.to_uppercase();
    let protocol = protocol_of(&name, protocols)?;
    Ok(Listener {
        name,
        host: host.to_string(),
        port,
        protocol,
    })
}

/// Splits `HOST:PORT` or `NAME://HOST:PORT` into the host, which may be empty, and the port.
///
/// As in Kafka, the port follows the last colon, so the brackets of an IPv6 address are optional.
#[must_use]
pub fn parse_address(text: &str) -> Option<(&str, u16)> {
    let address = text.rsplit_once("://").map_or(text, |(_, rest)| rest);
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').unwrap_or(host);
    let host = host.strip_suffix(']').unwrap_or(host);
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-%._:".contains(&byte);
    let is_valid = host.bytes().all(is_host_byte) && port.bytes().all(|b| b.is_ascii_digit());
    is_valid.then_some((host, port.parse().ok()?))
}

/// The protocol of the listener `name`, by `listener.security.protocol.map`. As in Kafka, the last
/// entry for a name applies.
pub fn protocol_of(name: &str, protocols: &[String]) -> Result<SecurityProtocol, ListenerError> {
    for entry in protocols.iter().rev() {
        let wrong = || ListenerError::WrongProtocol { got: entry.clone() };
        let (listener, protocol) = entry.rsplit_once(':').ok_or_else(wrong)?;
        if listener.trim().to_uppercase() == name.to_uppercase() {
            return SecurityProtocol::parse(protocol.trim()).ok_or_else(wrong);
        }
    }
    Err(ListenerError::NoProtocol {
        name: name.to_string(),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    fn read(list: &[&str]) -> Result<Vec<Listener>, ListenerError> {
        let list: Vec<_> = list.iter().map(ToString::to_string).collect();
        parse(
            &list,
            &[
                "PLAINTEXT:PLAINTEXT".into(),
                "IN:SSL".into(),
                "BAD:X".into(),
            ],
        )
    }

    #[test]
    fn name_host_port_and_protocol_are_read() {
        let listeners = read(&["plaintext://:9092", "IN://[::1]:9093"]).unwrap();
        assert_eq!((listeners[0].host.as_str(), listeners[0].port), ("", 9092));
        assert_eq!(
            (listeners[1].host.as_str(), listeners[1].protocol),
            ("::1", SecurityProtocol::Ssl)
        );
    }

    #[test]
    fn hosts_parse_as_in_kafka() {
        for (address, host) in [
            ("::1:9092", "::1"),
            ("2001:db8::7:9092", "2001:db8::7"),
            ("[::1:9092", "::1"),
            ("::1]:9092", "::1"),
            ("[fe80::1%eth0]:9092", "fe80::1%eth0"),
            ("[host]:9092", "host"),
            ("h_a.B-c:09092", "h_a.B-c"),
        ] {
            let listeners = read(&[&alloc::format!("IN://{address}")]).unwrap();
            assert_eq!((&*listeners[0].host, listeners[0].port), (host, 9092));
        }
    }

    #[test]
    fn any_name_is_allowed_and_its_last_protocol_applies() {
        for name in ["a.b", "a b", "a:b", "é"] {
            let map = ["PLAINTEXT", "ssl"].map(|protocol| alloc::format!("{name}:{protocol}"));
            let listener = alloc::format!("{name}://h:1");
            let listeners = parse(&[listener.clone(), listener], &map).unwrap();
            assert_eq!(listeners.len(), 1);
            assert_eq!(listeners[0].name, name.to_uppercase());
            assert_eq!(listeners[0].protocol, SecurityProtocol::Ssl);
        }
    }

    #[test]
    fn malformed_listener_is_rejected() {
        for text in [
            "",
            "PLAINTEXT",
            "PLAINTEXT://h",
            "PLAINTEXT://h:70000",
            "://h:1",
            "PLAINTEXT://h:+1",
            "PLAINTEXT://h:-1",
            "PLAINTEXT://h :1",
            "PLAINTEXT://hé:1",
            "PLAINTEXT://*:1",
            "PLAINTEXT://h:1/",
            "PLAINTEXT://[::1]",
        ] {
            assert!(
                matches!(read(&[text]), Err(ListenerError::WrongForm { .. })),
                "{text}"
            );
        }
        assert!(matches!(
            read(&["OTHER://h:1"]),
            Err(ListenerError::NoProtocol { .. })
        ));
        assert!(matches!(
            read(&["BAD://h:1"]),
            Err(ListenerError::WrongProtocol { .. })
        ));
    }

    #[test]
    fn duplicate_listener_name_or_port_is_rejected() {
        assert!(matches!(
            read(&["PLAINTEXT://h:1", "PLAINTEXT://h:2"]),
            Err(ListenerError::SameName { .. })
        ));
        assert!(matches!(
            read(&["PLAINTEXT://h:1", "IN://h:1"]),
            Err(ListenerError::SamePort { .. })
        ));
    }
}
