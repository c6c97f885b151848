//! Turns a broker's counters into reports.
//!
//! A broker counts bytes for each topic, so that the path of a record has no further counter. The
//! partitions share their topic's bytes in proportion to the records that they gained.

use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;

use ottla_core::time::Instant;
use ottla_wire::Uuid;

use crate::report::{Directory, Load, Report};

/// The counters of one topic on this broker.
#[derive(Clone, Debug, Default)]
pub struct TopicSample {
    /// The bytes that producers have written here.
    pub produced_bytes: u64,
    /// The bytes that consumers have read here.
    pub fetched_bytes: u64,
    /// The partitions that this broker leads, by index.
    pub partitions: BTreeMap<u32, PartitionSample>,
}

/// The state of a leader's log.
#[derive(Clone, Copy, Debug)]
pub struct PartitionSample {
    /// The leader epoch.
    pub leader_epoch: i32,
    /// The log end offset.
    pub log_end: i64,
    /// The local size.
    pub bytes: u64,
}

/// Remembers the previous sample.
#[derive(Debug, Default)]
pub struct Sampler {
    previous: Option<(Instant, BTreeMap<Uuid, TopicSample>)>,
}

impl Sampler {
    /// Whether the next sample is due.
    #[must_use]
    pub fn is_due(&self, now: Instant, interval: Duration) -> bool {
        let previous = self.previous.as_ref();
        previous.is_none_or(|(at, _)| now.since(*at) >= interval)
    }

    /// The report on the time since the previous sample, if there is one. It omits partitions whose
    /// leader epoch has changed, because their counters cover only a part of that time.
    pub fn on_sample(
        &mut self,
        now: Instant,
        directories: Vec<Directory>,
        topics: BTreeMap<Uuid, TopicSample>,
    ) -> Option<Report> {
        let report = self.previous.take().map(|(at, before)| {
            let seconds = now.since(at).as_secs_f64().max(0.001);
            let topic = |(id, after): (&Uuid, &TopicSample)| {
                Some((*id, loads(before.get(id)?, after, seconds)))
            };
            let topics = topics.iter().filter_map(topic).collect();
            Report {
                directories,
                topics,
            }
        });
        self.previous = Some((now, topics));
        report
    }
}

fn loads(before: &TopicSample, after: &TopicSample, seconds: f64) -> Vec<(u32, Load)> {
    let gain = |(index, now): (&u32, &PartitionSample)| {
        let then = before.partitions.get(index)?;
        let records = now.log_end.saturating_sub(then.log_end).max(0) as f64;
        (then.leader_epoch == now.leader_epoch).then_some((*index, now.bytes, records))
    };
    let gains = Vec::from_iter(after.partitions.iter().filter_map(gain));
    let records: f64 = gains.iter().map(|it| it.2).sum();
    let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / seconds;
    let written = rate(before.produced_bytes, after.produced_bytes);
    let read = rate(before.fetched_bytes, after.fetched_bytes);
    let load = |&(index, bytes, gained): &(u32, u64, f64)| {
        let share = match records > 0.0 {
            true => gained / records,
            false => 1.0 / gains.len() as f64,
        };
        let load = Load {
            bytes,
            write_rate: (written * share) as u64,
            read_rate: (read * share) as u64,
        };
        (index, load)
    };
    gains.iter().map(load).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The produced and fetched bytes, and the leader epoch and end offset of each partition.
    type Sample<'a> = ((u64, u64), &'a [(i32, i64)]);

    /// The index and the two rates of each partition, after samples that are two seconds apart.
    fn rates(samples: [Sample<'_>; 2]) -> Vec<(u32, u64, u64)> {
        let (mut sampler, mut reports) = (Sampler::default(), Vec::new());
        for (seconds, ((produced_bytes, fetched_bytes), logs)) in [0, 2].into_iter().zip(samples) {
            let logs = logs.iter().map(|&(leader_epoch, log_end)| PartitionSample {
                leader_epoch,
                log_end,
                bytes: 1,
            });
            let topic = TopicSample {
                produced_bytes,
                fetched_bytes,
                partitions: (0..).zip(logs).collect(),
            };
            let now = Instant(0).after(Duration::from_secs(seconds));
            reports.extend(sampler.on_sample(now, Vec::new(), [(Uuid::ZERO, topic)].into()));
        }
        assert_eq!(reports.len(), 1);
        let loads = reports[0].topics[0].1.iter();
        Vec::from_iter(loads.map(|(index, it)| (*index, it.write_rate, it.read_rate)))
    }

    #[test]
    fn partitions_share_the_traffic_by_their_new_records() {
        let rates = rates([
            ((100, 0), &[(0, 5), (0, 5)]),
            ((900, 1600), &[(0, 8), (0, 6)]),
        ]);
        assert_eq!(rates, [(0, 300, 600), (1, 100, 200)]);
    }

    #[test]
    fn reads_without_writes_are_shared_evenly() {
        let rates = rates([((0, 0), &[(0, 5), (0, 9)]), ((0, 400), &[(0, 5), (0, 9)])]);
        assert_eq!(rates, [(0, 0, 100), (1, 0, 100)]);
    }

    #[test]
    fn new_leader_is_omitted_and_reset_counters_give_no_traffic() {
        let rates = rates([
            ((500, 500), &[(0, 5), (0, 5)]),
            ((10, 10), &[(0, 6), (1, 90), (0, 90)]),
        ]);
        assert_eq!(rates, [(0, 0, 0)]);
    }
}
