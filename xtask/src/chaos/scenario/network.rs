//! The state of the links between hosts, and the `ip`, `nft` and `tc` scripts that establish it.

use std::{collections::BTreeMap, time::Duration};

use crate::host::BLACK_HOLE_MAC;

/// The rate of a link that has a delay but no bandwidth limit: 10 Gbit/s.
const UNLIMITED_BYTES_PER_SECOND: u64 = 1_250_000_000;
/// The packets that a delayed link holds before it drops one.
const DELAYED_PACKETS_MAX: u32 = 100_000;

/// The faults of one direction between two hosts. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkState {
    pub(super) is_cut: bool,
    pub(super) connects: Connects,
    pub(super) bytes_per_second: Option<u64>,
    pub(super) latency: Latency,
}

/// What happens to a connection attempt, from the mildest to the most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Connects {
    #[default]
    Accepted,
    Refused,
    Dropped,
}

/// A delay that is uniform within `mean` ± `jitter`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Latency {
    pub(super) mean: Duration,
    pub(super) jitter: Duration,
}

impl LinkState {
    /// The effect of two overlapping faults.
    fn merge(self, other: Self) -> Self {
        let limits = [self.bytes_per_second, other.bytes_per_second];
        Self {
            is_cut: self.is_cut || other.is_cut,
            connects: self.connects.max(other.connects),
            bytes_per_second: limits.into_iter().flatten().min(),
            latency: Latency {
                mean: self.latency.mean + other.latency.mean,
                jitter: self.latency.jitter + other.latency.jitter,
            },
        }
    }
}

/// The links that have faults, by sender and receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Links(BTreeMap<(usize, usize), LinkState>);

/// A command line, and the text for its standard input.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Script {
    pub(super) command: [&'static str; 3],
    pub(super) input: String,
}

impl Links {
    /// Adds a fault to a link. A host's traffic to itself has no faults.
    pub(super) fn degrade(&mut self, from: usize, to: usize, state: LinkState) {
        if from != to {
            let link = self.0.entry((from, to)).or_default();
            *link = link.merge(state);
        }
    }

    /// Drops all packets that `host` sends to any of the first `hosts`.
    pub(super) fn silence(&mut self, host: usize, hosts: usize) {
        let cut = LinkState {
            is_cut: true,
            ..LinkState::default()
        };
        (0..hosts).for_each(|to| self.degrade(host, to, cut));
    }

    pub(super) fn get(&self, from: usize, to: usize) -> LinkState {
        self.0.get(&(from, to)).copied().unwrap_or_default()
    }

    /// The scripts that `host` runs to change its part of the network from `self` to `next`.
    pub(super) fn scripts(&self, next: &Self, host: usize, addresses: &[&str]) -> Vec<Script> {
        let mut scripts = Vec::new();
        let mut add = |command, input: String| {
            if !input.is_empty() {
                scripts.push(Script { command, input });
            }
        };
        add(["ip", "-batch", "-"], self.cuts(next, host, addresses));
        let rules = next.firewall(host, addresses);
        if rules != self.firewall(host, addresses) {
            let chain = format!("chain input {{\ntype filter hook input priority 0;\n{rules}}}");
            let clear = "add table ip chaos\ndelete table ip chaos";
            let table = format!("{clear}\ntable ip chaos {{\n{chain}\n}}\n");
            add(["nft", "-f", "-"], table);
        }
        let (old, new) = (self.queues(host, addresses), next.queues(host, addresses));
        if old != new {
            let clear = (!old.is_empty()).then_some("qdisc del dev eth0 root\n");
            let root = (!new.is_empty()).then_some("qdisc add dev eth0 root handle 1: htb\n");
            let lines = [clear.unwrap_or_default(), root.unwrap_or_default(), &new];
            add(["tc", "-batch", "-"], lines.concat());
        }
        scripts
    }

    /// A wrong neighbour entry drops packets without an error for the sender.
    fn cuts(&self, next: &Self, host: usize, addresses: &[&str]) -> String {
        let line = |(peer, to)| match (self.get(host, peer).is_cut, next.get(host, peer).is_cut) {
            (false, true) => {
                format!("neigh replace {to} lladdr {BLACK_HOLE_MAC} dev eth0 nud permanent\n")
            }
            (true, false) => format!("neigh del {to} dev eth0\n"),
            _ => String::new(),
        };
        addresses.iter().enumerate().map(line).collect()
    }

    fn firewall(&self, host: usize, addresses: &[&str]) -> String {
        let rule = |(peer, from)| {
            let action = match self.get(peer, host).connects {
                Connects::Accepted => return None,
                Connects::Refused => "reject with tcp reset",
                Connects::Dropped => "drop",
            };
            Some(format!(
                "ip saddr {from} tcp flags & (syn | ack) == syn {action}\n"
            ))
        };
        addresses.iter().enumerate().filter_map(rule).collect()
    }

    /// A class for each slow link, so that the links do not share their limits.
    fn queues(&self, host: usize, addresses: &[&str]) -> String {
        let mut lines = Vec::new();
        for (peer, to) in addresses.iter().enumerate() {
            let link = self.get(host, peer);
            let is_delayed = !link.latency.mean.is_zero();
            if link.bytes_per_second.is_none() && !is_delayed {
                continue;
            }
            let class = format!("1:{:x}", peer + 1);
            let rate = link.bytes_per_second.unwrap_or(UNLIMITED_BYTES_PER_SECOND);
            lines.extend([
                format!("class add dev eth0 parent 1: classid {class} htb rate {rate}bps quantum 1514\n"),
                format!("filter add dev eth0 parent 1: protocol ip u32 match ip dst {to}/32 flowid {class}\n"),
            ]);
            if is_delayed {
                let Latency { mean, jitter } = link.latency;
                let delay = format!("delay {}us {}us", mean.as_micros(), jitter.as_micros());
                // With a rate, netem keeps the packets in order.
                let limits = format!("rate {rate}bps limit {DELAYED_PACKETS_MAX}");
                lines.push(format!(
                    "qdisc add dev eth0 parent {class} netem {delay} {limits}\n"
                ));
            }
        }
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

    fn limit(bytes_per_second: u64) -> LinkState {
        LinkState {
            bytes_per_second: Some(bytes_per_second),
            ..LinkState::default()
        }
    }

    #[test]
    fn sender_cuts_a_link_and_heals_only_what_has_changed() {
        let (mut all, mut one) = (Links::default(), Links::default());
        all.silence(0, 3);
        one.silence(0, 2);
        let scripts = all.scripts(&one, 0, &ADDRESSES);
        assert_eq!(scripts.len(), 1);
        assert_eq!(scripts[0].input, "neigh del 10.0.0.3 dev eth0\n");
        assert_eq!(Links::default().scripts(&all, 1, &ADDRESSES), []);
        assert_eq!(all.scripts(&all, 0, &ADDRESSES), []);
    }

    #[test]
    fn receiver_rejects_connects_of_the_affected_peer_only() {
        let mut links = Links::default();
        let refused = LinkState {
            connects: Connects::Refused,
            ..LinkState::default()
        };
        links.degrade(2, 0, refused);
        assert_eq!(Links::default().scripts(&links, 2, &ADDRESSES), []);
        let rules = &Links::default().scripts(&links, 0, &ADDRESSES)[0].input;
        assert_eq!(rules.matches("ip saddr").count(), 1);
        assert!(rules.contains("10.0.0.3 tcp flags & (syn | ack) == syn reject"));
        let healed = &links.scripts(&Links::default(), 0, &ADDRESSES)[0].input;
        assert!(healed.contains("delete table") && !healed.contains("saddr"));
    }

    #[test]
    fn lower_of_two_bandwidth_limits_applies() {
        let mut links = Links::default();
        links.degrade(0, 1, limit(500));
        links.degrade(0, 1, limit(9000));
        let queues = &Links::default().scripts(&links, 0, &ADDRESSES)[0].input;
        assert!(queues.contains("rate 500bps") && queues.contains("dst 10.0.0.2/32"));
        assert!(!queues.contains("qdisc del") && !queues.contains("netem"));
        let healed = &links.scripts(&Links::default(), 0, &ADDRESSES)[0].input;
        assert_eq!(healed, "qdisc del dev eth0 root\n");
    }
}
