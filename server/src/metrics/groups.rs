//! The metrics of the group coordinator and of share partitions, read at scrape time.

use std::{fmt, sync::Arc};

use ottla_io::Io;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use crate::{coordinator::Groups, share::Shares};

pub(crate) struct GroupMetrics<I: Io>(pub(crate) Groups<I>, pub(crate) Arc<Shares<I>>);

impl<I: Io> fmt::Debug for GroupMetrics<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupMetrics").finish_non_exhaustive()
    }
}

impl<I: Io> Collector for GroupMetrics<I> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let census = self.0.census();
        for (name, help, column) in [
            ("groups", "Groups of this coordinator, by type and state", 0),
            ("group_members", "Members of those groups", 1),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (&(kind, state), counts) in &census {
                let labels = [("type", kind), ("state", state)];
                ConstGauge::new(counts[column] as i64).encode(family.encode_family(&labels)?)?;
            }
        }
        let ((sessions, partitions), counters) = (self.1.sizes(), &self.1.counters);
        for (name, help, value) in [
            ("share_sessions", "Open share sessions", sessions),
            (
                "share_partitions",
                "Share partitions that this node has loaded",
                partitions,
            ),
        ] {
            ConstGauge::new(value as i64).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?)?;
        }
        for (name, help, counter) in [
            (
                "share_records_delivered",
                "Records that share group members have acquired",
                &counters.delivered,
            ),
            (
                "share_records_redelivered",
                "Those of them that had been delivered before",
                &counters.redelivered,
            ),
        ] {
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}
