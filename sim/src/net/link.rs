//! Links and their faults. A link is one direction between two nodes.
//!
//! Faults can overlap. Each fault has its own [`LinkState`], and the states are merged, so a link
//! that one fault partitions stays partitioned when another fault ends.

pub use ottla_faults::DelayDistribution;

use super::state::NetState;
use crate::{event::NodeId, random::SimRandom};

/// The largest chunk sent at once on a bandwidth-limited link, so that a large response arrives
/// gradually.
pub(super) const LIMITED_CHUNK_BYTES: usize = 8 * 1024;

/// One direction between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The sending node.
    pub from: NodeId,
    /// The receiving node.
    pub to: NodeId,
}

/// The faults that affect a link. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// The link is partitioned and delivers nothing.
    pub cut: bool,
    /// Extra latency for every message.
    pub delay: Delay,
    /// The bandwidth limit, shared by all connections on the link.
    pub bytes_per_second: Option<u64>,
    /// How new connections are treated. Established connections are not affected.
    pub connects: ConnectPolicy,
}

/// The extra latency of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// The mean, in microseconds.
    pub mean_micros: u64,
    /// How the delays are distributed around the mean.
    pub spread: DelayDistribution,
}

/// How a link treats new connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectPolicy {
    /// Connection attempts reach the target host.
    #[default]
    Served,
    /// A firewall answers connection attempts with a reset.
    Refused,
    /// Connection attempts are silently dropped until the client times out.
    Dropped,
}

impl LinkState {
    /// Combines two states. Delays add up; otherwise the more severe value applies.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let use_other = self.delay.spread == DelayDistribution::Constant;
        let min_bandwidth = match (self.bytes_per_second, other.bytes_per_second) {
            (Some(one), Some(two)) => Some(one.min(two)),
            (one, two) => one.or(two),
        };
        Self {
            cut: self.cut || other.cut,
            delay: Delay {
                mean_micros: self.delay.mean_micros + other.delay.mean_micros,
                spread: if use_other {
                    other.delay.spread
                } else {
                    self.delay.spread
                },
            },
            bytes_per_second: min_bandwidth,
            connects: self.connects.max(other.connects),
        }
    }
}

impl Delay {
    /// Samples a delay, in microseconds.
    pub(super) fn draw(self, random: &mut SimRandom) -> u64 {
        let mean = self.mean_micros;
        match self.spread {
            _ if mean == 0 => 0,
            DelayDistribution::Constant => mean,
            DelayDistribution::Uniform => random.within(0..=mean * 2),
            DelayDistribution::Exponential => {
                exponential(mean, random.next_u64()).min(LATENCY_MICROS_MAX)
            }
        }
    }
}

/// The upper bound on random delays.
///
/// Clients time out a request after four seconds and retry on another connection. A request delayed
/// for longer would be processed after its retry, and no broker can detect that (seed 2786: an old
/// offset commit overwrote newer ones).
const LATENCY_MICROS_MAX: u64 = 3_500_000;

/// [`LATENCY_MICROS_MAX`] in nanoseconds.
pub(super) const LATENCY_NANOS_MAX: u64 = LATENCY_MICROS_MAX * 1_000;

/// Computes `-ln(word / 2^64) * mean` with integers, so that the result is the same on every
/// machine. The logarithm is interpolated linearly between powers of two.
fn exponential(mean: u64, word: u64) -> u64 {
    const LN_2_IN_65536THS: u128 = 45_426;
    let zeros = word.leading_zeros().min(63);
    let fraction = ((word << zeros) << 1) >> 48;
    let log2 = (u128::from(zeros) << 16) + (65_536 - u128::from(fraction));
    let scaled = (u128::from(mean) * log2 * LN_2_IN_65536THS) >> 32;
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

impl NetState {
    pub(super) fn link(&self, link: Link) -> LinkState {
        self.links.get(&link).copied().unwrap_or_default()
    }

    pub(super) fn is_partitioned(&self, link: Link) -> bool {
        self.link(link).cut
    }

    /// Samples the one-way latency, in nanoseconds.
    pub(super) fn latency(&mut self, link: Link) -> u64 {
        let delay = self.link(link).delay;
        let random = &mut self.random;
        let micros = match link.from == link.to {
            true => random.within(5..=40),
            // A lost packet is retransmitted.
            false if random.chance(1, 400) => {
                let micros = random.within(20_000..=250_000);
                for node in [link.from, link.to] {
                    *self.packet_loss_micros.entry(node).or_default() += micros;
                }
                micros
            }
            false => random.within(60..=600),
        };
        (micros + delay.draw(random)) * 1_000
    }

    /// The arrival time of `len` bytes sent now. A bandwidth-limited link serializes the bytes of
    /// all its connections.
    pub(super) fn arrival(&mut self, link: Link, now: u64, len: usize) -> u64 {
        *self.bytes_sent.entry(link).or_default() += len as u64;
        let latency = self.latency(link);
        let Some(rate) = self.link(link).bytes_per_second else {
            return now + latency;
        };
        let transfer_time = (len as u64).saturating_mul(1_000_000_000) / rate.max(1);
        let idle_at = self.busy_until.get(&link).copied().unwrap_or(0).max(now);
        self.busy_until.insert(link, idle_at + transfer_time);
        idle_at + transfer_time + latency
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mean(spread: DelayDistribution) -> (u64, u64) {
        let mut random = SimRandom::new(5, "delays");
        let delay = Delay {
            mean_micros: 1_000,
            spread,
        };
        let samples: Vec<u64> = (0..20_000).map(|_| delay.draw(&mut random)).collect();
        let mean = samples.iter().sum::<u64>() / samples.len() as u64;
        (mean, samples.into_iter().max().unwrap_or(0))
    }

    #[test]
    fn distributions_keep_their_mean_and_only_exponential_has_a_long_tail() {
        assert_eq!(mean(DelayDistribution::Constant), (1_000, 1_000));
        let (uniform, largest) = mean(DelayDistribution::Uniform);
        assert!((950..=1_050).contains(&uniform) && largest <= 2_000);
        let (exponential, largest) = mean(DelayDistribution::Exponential);
        assert!((900..=1_100).contains(&exponential), "{exponential}");
        assert!(largest > 7_000, "{largest}");
    }

    #[test]
    fn merged_link_state_has_the_faults_of_both() {
        let cut = LinkState {
            cut: true,
            ..LinkState::default()
        };
        let limited = LinkState {
            bytes_per_second: Some(10),
            connects: ConnectPolicy::Refused,
            ..LinkState::default()
        };
        let both = cut.merge(limited);
        assert_eq!(both, limited.merge(cut));
        assert!(both.cut && both.bytes_per_second == Some(10));
        assert_eq!(both.connects, ConnectPolicy::Refused);
    }
}
