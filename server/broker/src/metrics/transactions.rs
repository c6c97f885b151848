//! The transaction coordinator's metrics, read at scrape time.

use std::fmt;

use ottla_io::Io;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use crate::coordinator::Transactions;

pub(crate) struct OpenTransactions<I: Io>(pub(crate) I, pub(crate) Transactions<I>);

impl<I: Io> fmt::Debug for OpenTransactions<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenTransactions").finish_non_exhaustive()
    }
}

impl<I: Io> Collector for OpenTransactions<I> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (now, started) = (self.0.now().wall, self.1.open_since());
        let age_ms = started
            .iter()
            .min()
            .map_or(0, |oldest| now.0.saturating_sub(oldest.0).max(0));
        for (name, help, value) in [
            (
                "transactions_open",
                "Transactions of this coordinator that are not complete",
                started.len() as f64,
            ),
            (
                "transaction_oldest_open_seconds",
                "Age of the oldest of those",
                age_ms as f64 / 1e3,
            ),
        ] {
            ConstGauge::new(value).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?)?;
        }
        Ok(())
    }
}
