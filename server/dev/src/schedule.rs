//! Generates faults from a seed.
//!
//! Each kind has one or more variants. The schedule goes through all variants in a random order
//! before it repeats one, so that a short run meets each. A fault that disables a node ends before
//! the next fault starts, so that the application can make progress.

use std::time::Duration;

use ottla_core::random::SplitMix;
use ottla_wire::messages::ApiKey;

use super::{
    fault::{Event, Fault, Kind, Parameters, Span, Trigger},
    topology::Member,
};

/// The longest one outlasts a broker's session, so that leadership moves.
const DURATIONS_MS: [u64; 4] = [300, 1000, 2000, 4000];

/// The meaning of `--faults all`: every kind after which acknowledged records must still exist.
pub(super) fn survivable_kinds(brokers: usize) -> Vec<Kind> {
    let is_included = |kind: &Kind| match kind {
        Kind::Wipe | Kind::PastRetention | Kind::Reconfigure => false,
        Kind::LeaderMove | Kind::CoordinatorMove => brokers > 1,
        _ => true,
    };
    Kind::ALL.iter().copied().filter(is_included).collect()
}

/// An endless sequence of faults, ordered by their `at`.
pub(super) struct Schedule {
    random: SplitMix,
    variants: Vec<Fault>,
    remaining: Vec<Fault>,
    nodes: Vec<String>,
    every: Duration,
    elapsed: Duration,
}

/// The variants of a kind, without their random parts.
fn variants(kind: Kind) -> Vec<Fault> {
    use ApiKey::{EndTxn, Fetch, OffsetCommit, Produce, TxnOffsetCommit};
    use Event::{Request, Response};

    let plain = Fault::new(kind);
    let message = |message, per_10000| Fault {
        with: Parameters {
            message: Some(message),
            per_10000,
            ..Parameters::default()
        },
        ..Fault::new(kind)
    };
    let when = |event| Fault {
        when: Some(Trigger::new(event)),
        ..Fault::new(kind)
    };
    let on_all = Fault {
        node: Some("@servers".to_owned()),
        ..Fault::new(kind)
    };
    match kind {
        Kind::DropMessage => vec![
            message(Response(Produce), None),
            // A share of the responses reaches each of several producers.
            message(Response(Produce), Some(3000)),
            message(Response(OffsetCommit), None),
            message(Response(TxnOffsetCommit), None),
            message(Response(EndTxn), None),
            message(Response(Fetch), None),
            message(Request(Produce), None),
        ],
        Kind::HoldMessage => [Request(Produce), Request(OffsetCommit), Response(EndTxn)]
            .map(|event| message(event, None))
            .into(),
        Kind::Rebalance => [
            Request(OffsetCommit),
            Response(OffsetCommit),
            Request(TxnOffsetCommit),
        ]
        .map(when)
        .into(),
        Kind::CoordinatorMove => vec![plain, when(Request(EndTxn))],
        Kind::Kill => vec![plain, when(Response(Produce))],
        Kind::PowerLoss => vec![plain, on_all],
        Kind::PastRetention => vec![on_all],
        _ => vec![plain],
    }
}

impl Schedule {
    /// `every` is the mean pause between faults.
    pub(super) fn new(seed: u64, kinds: &[Kind], members: &[Member], every: Span) -> Self {
        Self {
            random: SplitMix(seed),
            variants: kinds.iter().copied().flat_map(variants).collect(),
            remaining: Vec::new(),
            nodes: members.iter().map(|it| it.name.clone()).collect(),
            every: every.0,
            elapsed: Duration::ZERO,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn randomize(&mut self, kind: Kind, with: &mut Parameters) {
        match kind {
            // Clients can then still reach a leader that its followers cannot.
            Kind::Partition | Kind::PartitionInbound | Kind::PartitionOutbound => {
                let is_partial = self.below(2) == 0 && self.nodes.len() > 1;
                with.peers = Vec::from_iter(is_partial.then(|| "@servers".to_owned()));
            }
            Kind::SlowNetwork => with.latency = Some(Span::millis(self.pick(&[5, 50, 400]))),
            Kind::Bandwidth => with.bytes_per_second = Some(self.pick(&[20_000, 500_000])),
            Kind::SlowDisk => with.times = Some(self.pick(&[5, 60, 300])),
            // A larger change would time out transactions, which is fatal for some producers.
            Kind::ClockSkew | Kind::ClockJump => {
                with.ahead_ms = Some(self.pick(&[-3000, -100, 100, 3000]));
            }
            _ => {}
        }
    }
}

impl Iterator for Schedule {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.variants);
        }
        let count = Some(self.remaining.len()).filter(|count| *count > 0)?;
        let index = self.below(count);
        let mut fault = self.remaining.swap_remove(index);
        let kind = fault.fault;
        let percent = 50 + self.below(101) as u32;
        let pause = self.every.saturating_mul(percent) / 100;
        self.elapsed = self.elapsed.saturating_add(pause);
        fault.at = Span(self.elapsed);
        fault.duration = Some(Span::millis(self.pick(&DURATIONS_MS)));
        self.randomize(kind, &mut fault.with);
        if let Some(trigger) = &mut fault.when {
            trigger.skip = self.below(3) as u32;
        }
        if kind.acts_on_message() || kind.acts_on_metadata() {
            return Some(fault);
        }
        if fault.node.is_none() && fault.when.is_none() {
            let index = self.below(self.nodes.len());
            fault.node = Some(self.nodes[index].clone());
        }
        let duration = fault.duration.filter(|_| !kind.is_instant());
        self.elapsed = self.elapsed.saturating_add(duration.unwrap_or_default().0);
        Some(fault)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{super::topology::Topology, *};

    fn faults(seed: u64, kinds: &[Kind]) -> Vec<Fault> {
        let mut topology = Topology::default();
        topology.brokers = 3;
        let schedule = Schedule::new(
            seed,
            kinds,
            &topology.members().unwrap(),
            Span::millis(1000),
        );
        schedule.take(200).collect()
    }

    #[test]
    fn seed_determines_the_faults() {
        assert_eq!(faults(7, Kind::ALL), faults(7, Kind::ALL));
        assert_ne!(faults(7, Kind::ALL), faults(8, Kind::ALL));
        assert_eq!(faults(7, &[]), []);
    }

    #[test]
    fn every_survivable_kind_occurs_within_two_minutes() {
        let kinds = survivable_kinds(3);
        for seed in 0..100 {
            let faults = faults(seed, &kinds);
            assert!(faults.iter().all(|fault| fault.check().is_ok()));
            let early = faults.iter().filter(|it| it.at < Span::millis(120_000));
            let seen: BTreeSet<_> = early.map(|it| it.fault).collect();
            assert_eq!(Vec::from_iter(seen), kinds);
        }
    }

    #[test]
    fn node_is_back_before_the_next_fault() {
        for pair in faults(1, &[Kind::Stop, Kind::Partition]).windows(2) {
            assert!(pair[0].at.0 + pair[0].duration.unwrap().0 < pair[1].at.0);
        }
    }
}
