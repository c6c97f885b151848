//! What brokers and clients say themselves, with the time of their world.

use std::fmt;

use madsim::time::TimeHandle;
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

/// Prints it beside the timeline; `RUST_LOG` says which, or else `otherwise`. Who says it stands there with `madsim=error`.
pub(crate) fn to_standard_error(otherwise: &str) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| otherwise.into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(ottla_client::text::allows_color(&std::io::stderr()))
        .with_timer(VirtualTime)
        .init();
}

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        match TimeHandle::try_current() {
            Some(clock) => write!(to, "{:13.9}", clock.elapsed().as_secs_f64()),
            None => Ok(()),
        }
    }
}
