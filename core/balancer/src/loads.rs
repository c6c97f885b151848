//! What the controller has learned from the brokers' reports.

use alloc::{collections::BTreeMap, vec::Vec};

use ottla_core::time::Instant;
use ottla_wire::Uuid;

use crate::{
    cluster::Cluster,
    report::{Directory, Load, Report},
};

/// Traffic is a moving average over about this many reports, so that a burst moves nothing.
const AVERAGED_REPORTS: u32 = 20;

#[derive(Debug, Default)]
pub(crate) struct Loads {
    brokers: BTreeMap<i32, BrokerLoad>,
    /// By topic id and partition index. It has only the partitions of the last round, which bounds
    /// what reports can add.
    partitions: BTreeMap<Uuid, Vec<Average>>,
}

/// A broker's latest report.
#[derive(Debug)]
pub(crate) struct BrokerLoad {
    epoch: i64,
    pub(crate) at: Instant,
    /// The number of reports in this broker epoch.
    pub(crate) reports: u32,
    pub(crate) directories: Vec<Directory>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Average {
    load: Load,
    reports: u32,
}

impl Average {
    /// `None` until a leader has reported the partition.
    pub(crate) fn load(&self) -> Option<Load> {
        (self.reports > 0).then_some(self.load)
    }

    fn add(&mut self, new: Load) {
        self.reports = (self.reports + 1).min(AVERAGED_REPORTS);
        let count = u64::from(self.reports);
        let mean = |old: u64, new: u64| old - old.div_ceil(count) + new / count;
        self.load = Load {
            bytes: new.bytes,
            write_rate: mean(self.load.write_rate, new.write_rate),
            read_rate: mean(self.load.read_rate, new.read_rate),
        };
    }
}

impl Loads {
    pub(crate) fn on_report(&mut self, at: Instant, (id, epoch): (i32, i64), report: Report) {
        let earlier = self.broker(id, epoch).map_or(0, |it| it.reports);
        let load = BrokerLoad {
            epoch,
            at,
            reports: earlier.saturating_add(1),
            directories: report.directories,
        };
        self.brokers.insert(id, load);
        for (topic, loads) in report.topics {
            let Some(averages) = self.partitions.get_mut(&topic) else {
                continue;
            };
            for (index, load) in loads {
                if let Some(average) = averages.get_mut(index as usize) {
                    average.add(load);
                }
            }
        }
    }

    /// Adds the cluster's new partitions, and forgets what it has removed.
    pub(crate) fn follow(&mut self, cluster: &Cluster) {
        self.brokers
            .retain(|id, _| cluster.brokers.contains_key(id));
        let mut before = core::mem::take(&mut self.partitions);
        for topic in cluster.topics.values() {
            let mut averages = before.remove(&topic.id).unwrap_or_default();
            averages.resize(topic.partitions.len(), Average::default());
            self.partitions.insert(topic.id, averages);
        }
    }

    pub(crate) fn broker(&self, id: i32, epoch: i64) -> Option<&BrokerLoad> {
        self.brokers.get(&id).filter(|it| it.epoch == epoch)
    }

    /// Zero if it is unknown.
    pub(crate) fn partition(&self, (topic, index): (Uuid, i32)) -> Load {
        let average = self.topic(topic).get(index as usize);
        average.map(|it| it.load).unwrap_or_default()
    }

    /// By partition index.
    pub(crate) fn topic(&self, id: Uuid) -> &[Average] {
        self.partitions.get(&id).map_or(&[], Vec::as_slice)
    }
}
