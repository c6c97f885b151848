//! Starts the log of a process that runs brokers.

use ottla::{Loggers, config::LogFormat};
use tracing::error;
use tracing_subscriber::{filter::Targets, prelude::*, reload};

use crate::log_format;

/// Starts logging with the filter in `RUST_LOG`, or else at `level`. The result allows changing log
/// levels at run time.
pub fn log_to_stderr(level: &str, format: LogFormat) -> Loggers {
    let from_env = std::env::var("RUST_LOG").ok();
    let from_env = from_env.filter(|text| !text.is_empty() && text.parse::<Targets>().is_ok());
    let filter = from_env.unwrap_or_else(|| level.to_owned());
    let levels = |filter: &str| filter.parse::<Targets>().unwrap_or_default();
    let (filter_layer, handle) = reload::Layer::new(levels(&filter));
    tracing_subscriber::registry()
        .with(filter_layer)
        .with(log_format::layer(format))
        .init();
    Loggers::new(&filter, move |filter| {
        if let Err(error) = handle.reload(levels(filter)) {
            error!(%error, filter, "failed to change log levels");
        }
    })
}
