//! The log cleaner's metrics, read at scrape time.

use std::fmt;

use ottla_io::Io;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::storage::Storage;

pub(crate) struct Cleaner<I: Io>(pub(crate) Storage<I>);

impl<I: Io> fmt::Debug for Cleaner<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cleaner").finish_non_exhaustive()
    }
}

impl<I: Io> Collector for Cleaner<I> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let stats = self.0.cleaner_stats();
        for (name, help, total) in [
            (
                "log_cleaner_passes",
                "Completed compaction passes",
                stats.passes,
            ),
            (
                "log_cleaner_failed_passes",
                "Compaction passes that failed",
                stats.failed_passes,
            ),
            (
                "log_cleaner_read_bytes",
                "Bytes that the log cleaner has read",
                stats.read_bytes,
            ),
            (
                "log_cleaner_written_bytes",
                "Bytes that the log cleaner has written",
                stats.written_bytes,
            ),
        ] {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(total).encode(metric)?;
        }
        let (name, help) = (
            "log_cleaner_uncleanable_partitions",
            "Partitions whose last compaction pass failed",
        );
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(stats.uncleanable as i64).encode(metric)
    }
}
