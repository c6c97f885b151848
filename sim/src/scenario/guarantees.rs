//! What a scenario's settings promise, as far as the checks need to know.

use super::{Scenario, Topic};

pub(crate) const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
pub(super) const FLUSH_MESSAGES: &str = "flush.messages";
const MIN_ISR: &str = "min.insync.replicas";

/// Half of the default of `producer.id.expiration.ms`: one clock can be behind and another ahead.
const HALF_A_DAY_MS: u64 = 12 * 3_600_000;

impl Scenario {
    /// Every value that a broker key has during the run.
    pub(crate) fn broker_values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let configs = self
            .faults
            .iter()
            .map(|it| &it.with.config)
            .chain([&self.cluster.config]);
        configs
            .filter_map(move |it| it.get(key))
            .map(String::as_str)
    }

    fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.iter().find(|it| it.name == name)
    }

    /// Whether a topic acknowledges records from the page cache, as Kafka does.
    pub(crate) fn defers_syncs(&self, topic: &str) -> bool {
        match self
            .topic(topic)
            .and_then(|it| it.config.get(FLUSH_MESSAGES))
        {
            Some(messages) => messages != "1",
            None => self
                .broker_values("log.flush.interval.messages")
                .any(|it| it != "1"),
        }
    }

    /// How many replicas have an acknowledged record, and can be elected for it.
    pub(crate) fn acknowledged_copies(&self, topic: &str) -> usize {
        let levels = self.cluster.levels().unwrap_or_default();
        if !levels
            .iter()
            .any(|it| it == (ottla_core::metadata::features::ELR_VERSION, 1))
        {
            return 1;
        }
        let (topic, default) = (self.topic(topic), self.cluster.brokers.min(3) as usize);
        let replicas = topic
            .and_then(|it| usize::try_from(it.replicas?).ok())
            .unwrap_or(default);
        let configured = topic
            .and_then(|it| it.config.get(MIN_ISR))
            .or(self.cluster.config.get(MIN_ISR));
        configured
            .and_then(|it| it.parse().ok())
            .unwrap_or(default / 2 + 1)
            .min(replicas)
    }

    /// Whether every committed record must be on disk, and survive every fault of the scenario.
    pub(crate) fn expects_durability(&self) -> bool {
        let is_weakened = |it: &Topic| it.may_lose_records() || self.defers_syncs(&it.name);
        !self.expect.damaged
            && !self.topics.iter().any(is_weakened)
            && self.broker_values(UNCLEAN_ELECTION).next().is_none()
    }

    /// Whether a broker may forget an idle producer within the run.
    pub(crate) fn expires_producers(&self) -> bool {
        let jumps = self
            .faults
            .iter()
            .filter_map(|it| it.with.ahead_ms)
            .map(i64::unsigned_abs);
        self.cluster.upgraded
            || self
                .broker_values("producer.id.expiration.ms")
                .next()
                .is_some()
            || jumps.fold(0, u64::saturating_add) >= HALF_A_DAY_MS
    }

    /// [`Scenario::retention`] of a plain local topic, if it has a limit and nothing changes that.
    pub(crate) fn fixed_retention(&self, topic: &str) -> Option<(Option<i64>, Option<i64>)> {
        let topic = self
            .topic(topic)
            .filter(|it| !it.is_tiered() && !it.is_compacted() && self.applications.is_empty())?;
        let mut changed = self.faults.iter().flat_map(|it| it.with.config.keys());
        let is_changed = changed.any(|it| it == "log.retention.ms" || it == "log.retention.bytes");
        let has_other_unit = ["log.retention.minutes", "log.retention.hours"]
            .iter()
            .any(|it| self.broker_values(it).next().is_some());
        Some(self.retention(topic))
            .filter(|it| *it != (None, None) && !is_changed && !has_other_unit)
    }
}
