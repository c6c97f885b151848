//! The names in a certificate: which host they stand for, and which a CA allows.

use alloc::{string::String, vec::Vec};
use core::{mem::discriminant, net::IpAddr};

use super::Claims;

/// The components of a name, most general first. Components that mean the same are equal.
pub type DistinguishedName = Vec<String>;

/// An alternative name, or the base of a name constraint. Text is in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Name {
    Dns(String),
    Mail(String),
    Uri(String),
    /// In a constraint, a mask follows the address.
    Address(Vec<u8>),
    Directory(DistinguishedName),
    /// A kind without rules for constraints, by its tag or object identifier.
    Other(String),
}

impl Name {
    fn of_host(host: &str) -> Self {
        match host.parse() {
            Ok(IpAddr::V4(address)) => Self::Address(address.octets().into()),
            Ok(IpAddr::V6(address)) => Self::Address(address.octets().into()),
            Err(_) => Self::Dns(host.trim_end_matches('.').to_ascii_lowercase()),
        }
    }

    fn has_kind_of(&self, other: &Self) -> bool {
        match self {
            Self::Other(_) => self == other,
            _ => discriminant(self) == discriminant(other),
        }
    }

    /// RFC 5280, section 4.2.1.10. `None` if that cannot be determined.
    fn is_within(&self, base: &Self) -> Option<bool> {
        let is_on = |host: &str, base: &str| {
            host == base || (base.is_empty() || base.starts_with('.')) && host.ends_with(base)
        };
        Some(match (self, base) {
            (Self::Directory(name), Self::Directory(base)) => name.starts_with(base),
            (Self::Dns(name), Self::Dns(base)) => {
                is_on(name, base)
                    || name
                        .strip_suffix(&**base)
                        .is_some_and(|it| it.ends_with('.'))
            }
            (Self::Mail(name), Self::Mail(base)) => {
                name == base || is_on(name.rsplit_once('@')?.1, base)
            }
            (Self::Uri(name), Self::Uri(base)) => {
                let authority = name.split_once("://")?.1.split(['/', '?', '#']).next()?;
                is_on(authority.rsplit('@').next()?.split(':').next()?, base)
            }
            (Self::Address(name), Self::Address(base)) => {
                let (network, mask) = base.split_at(base.len() / 2);
                let mut bytes = name.iter().zip(network).zip(mask);
                base.len() == 2 * name.len() && bytes.all(|((a, b), mask)| (a ^ b) & mask == 0)
            }
            _ => return None,
        })
    }

    /// Whether this name, which may have wildcards, stands for `host`.
    fn covers(&self, host: &Self) -> bool {
        let (Self::Dns(pattern), Self::Dns(host)) = (self, host) else {
            return self == host;
        };
        let (mut patterns, mut labels) = (pattern.rsplit('.'), host.rsplit('.'));
        let matches = |(pattern, label): (&str, &str)| match pattern.split_once('*') {
            Some((start, end)) => label
                .strip_prefix(start)
                .is_some_and(|it| it.ends_with(end)),
            None => pattern == label,
        };
        patterns.next() == labels.next()
            && patterns.clone().count() == labels.clone().count()
            && patterns.zip(labels).all(matches)
    }
}

/// A name must be within a permitted base, if there is one of its kind, and within no excluded one.
#[derive(Clone, Debug, Default)]
pub struct NameConstraints {
    pub permitted: Vec<Name>,
    pub excluded: Vec<Name>,
}

impl NameConstraints {
    pub(super) fn admit(&self, claims: &Claims) -> bool {
        (claims.subject.is_empty() || self.allow(&Name::Directory(claims.subject.clone())))
            && claims.names.iter().all(|name| self.allow(name))
    }

    pub(super) fn admit_common_name(&self, claims: &Claims) -> bool {
        claims.implied_host().is_none_or(|name| self.allow(&name))
    }

    fn allow(&self, name: &Name) -> bool {
        let applies = |base: &&Name| name.has_kind_of(base);
        let mut permitted = self.permitted.iter().filter(applies).peekable();
        let mut excluded = self.excluded.iter().filter(applies);
        (permitted.peek().is_none() || permitted.any(|base| name.is_within(base) == Some(true)))
            && excluded.all(|base| name.is_within(base) == Some(false) && !name.covers(base))
    }
}

impl Claims {
    /// Whether the certificate is for a DNS name or an address.
    #[must_use]
    pub fn is_for_host(&self, host: &str) -> bool {
        let host = Name::of_host(host);
        let implied = self.implied_host().filter(|it| matches!(it, Name::Dns(_)));
        self.names.iter().chain(&implied).any(|it| it.covers(&host))
    }

    /// The common name, if it looks like a host and no alternative name is of that kind.
    fn implied_host(&self) -> Option<Name> {
        let name = Name::of_host(self.common_name.as_ref()?);
        let is_of_host = |byte: u8| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte);
        match &name {
            Name::Dns(text) if !text.bytes().all(is_of_host) => None,
            _ if self.names.iter().any(|it| it.has_kind_of(&name)) => None,
            _ => Some(name),
        }
    }
}
