//! What a controller on an empty or restored disk serves to a peer that it admitted before it had
//! the current metadata. That metadata may have revoked the peer's CA, password or token.
//!
//! | the node | the peer was admitted by | [`Standing`] |
//! | --- | --- | --- |
//! | has caught up | a stored login | `Expired` |
//! | has caught up | TLS alone, which checks open connections again | `Full` |
//! | leads, and so has every committed record | anything | `Full` |
//! | neither | TLS or a stored login | `Provisional` |
//! | any | nothing that metadata can revoke | `Full` |

use ottla_wire::messages::ApiKey;

/// A connection that was accepted before the node had caught up, and the node's state now.
#[derive(Clone, Copy, Debug)]
pub struct EarlyPeer {
    /// Whether the listener has TLS.
    pub has_tls: bool,
    /// Whether the peer may have logged in with a password or token from the metadata log.
    pub has_stored_login: bool,
    /// Whether the node has applied the current metadata, also to its TLS stores.
    pub has_caught_up: bool,
    /// Whether the node leads the quorum.
    pub is_leader: bool,
}

/// What a peer may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Whatever the authorizer allows.
    Full,
    /// Take part in an election, and ask for the leader. It gets no records.
    Provisional,
    /// Nothing: it must connect again.
    Expired,
}

impl EarlyPeer {
    /// Applies the module's table.
    #[must_use]
    pub fn standing(self) -> Standing {
        let is_revocable = self.has_tls || self.has_stored_login;
        match self.has_caught_up {
            true if self.has_stored_login => Standing::Expired,
            false if is_revocable && !self.is_leader => Standing::Provisional,
            _ => Standing::Full,
        }
    }
}

impl Standing {
    /// Whether the peer may send requests of `api`.
    #[must_use]
    pub fn serves(self, api: ApiKey) -> bool {
        use ApiKey::{ApiVersions, BeginQuorumEpoch, DescribeQuorum, EndQuorumEpoch, Fetch, Vote};
        match self {
            Self::Full => true,
            Self::Provisional => matches!(
                api,
                ApiVersions | Vote | BeginQuorumEpoch | EndQuorumEpoch | DescribeQuorum | Fetch
            ),
            Self::Expired => false,
        }
    }

    /// Whether the node takes the peer's word for the leader and its address. A founder that knows
    /// no other controller must, or it would elect itself and split a quorum that has grown.
    #[must_use]
    pub fn may_name_leader(self, other_voters: usize, bootstrap_servers: usize) -> bool {
        self == Self::Full
            || self == Self::Provisional && other_voters == 0 && bootstrap_servers <= 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn peer_that_may_be_revoked_only_takes_part_in_elections(
            [has_tls, has_stored_login, has_caught_up, is_leader] in any::<[bool; 4]>(),
        ) {
            let peer = EarlyPeer { has_tls, has_stored_login, has_caught_up, is_leader }.standing();
            let is_log_complete = is_leader && !has_caught_up;
            let is_verified = is_log_complete || !has_stored_login && (has_caught_up || !has_tls);
            for api in [ApiKey::DescribeConfigs, ApiKey::FetchSnapshot, ApiKey::Envelope] {
                prop_assert_eq!(peer.serves(api), is_verified);
            }
            prop_assert_eq!(peer.may_name_leader(1, 0), is_verified);
            prop_assert_eq!(peer.may_name_leader(0, 2), is_verified);
            prop_assert!(has_caught_up || peer.serves(ApiKey::Vote) && peer.may_name_leader(0, 1));
        }
    }
}
