//! Decides when a refused connection proves that a broker is dead.
//!
//! Kafka's controllers never connect to brokers, so a broker may advertise an address that refuses
//! the controller while it serves clients. A refusal is therefore evidence only at an address that
//! accepted a connection during the same broker epoch. Standby controllers keep this state too,
//! because the active controller often dies together with a broker.
//!
//! | state of a broker epoch | [`Reachability::track`] | [`Reachability::on_connected`] | refusal |
//! | --- | --- | --- | --- |
//! | unknown | unreached; the caller probes | ignored | no evidence |
//! | unreached | no change | reached | no evidence |
//! | reached | no change | no change | the broker is dead |

use alloc::collections::BTreeMap;
use core::net::SocketAddr;

/// The addresses at which this node has reached the unfenced brokers.
#[derive(Debug, Default)]
pub struct Reachability {
    /// The broker epoch and the address that accepted a connection, by broker id.
    brokers: BTreeMap<i32, (i64, Option<SocketAddr>)>,
}

impl Reachability {
    /// Records that a broker is unfenced in `epoch`. True if the caller must start to probe it.
    pub fn track(&mut self, id: i32, epoch: i64) -> bool {
        let is_new = self.state(id, epoch).is_none();
        if is_new {
            self.brokers.insert(id, (epoch, None));
        }
        is_new
    }

    /// Records that a broker is fenced or unregistered.
    pub fn forget(&mut self, id: i32) {
        self.brokers.remove(&id);
    }

    /// Whether the caller must keep probing this broker epoch.
    #[must_use]
    pub fn is_unreached(&self, id: i32, epoch: i64) -> bool {
        self.state(id, epoch) == Some(None)
    }

    /// Records that `address` accepted a probe.
    pub fn on_connected(&mut self, id: i32, epoch: i64, address: SocketAddr) {
        if self.is_unreached(id, epoch) {
            self.brokers.insert(id, (epoch, Some(address)));
        }
    }

    /// The address at which a refused connection proves that this broker epoch has ended.
    #[must_use]
    pub fn reached_at(&self, id: i32, epoch: i64) -> Option<SocketAddr> {
        self.state(id, epoch).flatten()
    }

    fn state(&self, id: i32, epoch: i64) -> Option<Option<SocketAddr>> {
        let (tracked, address) = self.brokers.get(&id)?;
        (*tracked == epoch).then_some(*address)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_address_counts_only_if_it_accepted_a_probe_of_the_tracked_epoch(
            steps in prop::collection::vec((0..3_u8, 0..3_i64), 0..30),
        ) {
            let address = |epoch: i64| SocketAddr::from(([10, 0, 0, 1], epoch as u16));
            let mut reachability = Reachability::default();
            let (mut tracked, mut is_reached) = (None, false);
            for (step, epoch) in steps {
                match step {
                    0 => {
                        let is_new = tracked.replace(epoch) != Some(epoch);
                        prop_assert_eq!(reachability.track(1, epoch), is_new);
                        is_reached &= !is_new;
                    }
                    1 => {
                        reachability.on_connected(1, epoch, address(epoch));
                        is_reached |= tracked == Some(epoch);
                    }
                    _ => {
                        reachability.forget(1);
                        (tracked, is_reached) = (None, false);
                    }
                }
                for epoch in 0..3 {
                    let is_tracked = tracked == Some(epoch);
                    let expected = (is_tracked && is_reached).then(|| address(epoch));
                    prop_assert_eq!(reachability.reached_at(1, epoch), expected);
                    prop_assert_eq!(reachability.is_unreached(1, epoch), is_tracked && !is_reached);
                    prop_assert_eq!(reachability.reached_at(2, epoch), None);
                }
            }
        }
    }
}
