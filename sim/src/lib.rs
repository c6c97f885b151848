//! Ottla's deterministic simulator. It runs the whole broker and its clients on one thread, with a
//! faulty disk and network. One seed always gives the same history.
//!
//! madsim provides the executor, the clock and the seed. Its file and TCP models inject too few
//! faults (docs/adr/0006-simulated-world.md), so this crate has its own `disk` and `net`. `io`
//! combines them into an `ottla-io` backend, which the broker and the client use like the real one.
//! `world` starts, kills and restarts nodes. `scenario` describes a run, and `workload` produces
//! and consumes. `event::Recorder` records every event, and `check` verifies the resulting history.
//!
//! madsim replaces parts of the C library under `--cfg madsim`, so only `cargo sim` (see xtask)
//! builds this crate, with the `world` feature. Without it, the crate is empty.

#[cfg(all(feature = "world", not(madsim)))]
compile_error!(
    "ottla-sim is built with madsim's cfg only: run it with `cargo sim` (for instance `cargo sim list`)"
);

#[cfg(madsim)]
pub mod app;
#[cfg(madsim)]
pub mod cause;
#[cfg(madsim)]
pub mod check;
#[cfg(madsim)]
pub mod cli;
#[cfg(madsim)]
pub mod clock;
#[cfg(madsim)]
mod comparisons;
#[cfg(madsim)]
mod compat;
#[cfg(madsim)]
pub mod counts;
#[cfg(madsim)]
mod coverage_mark;
#[cfg(madsim)]
mod cpu_time;
#[cfg(madsim)]
pub mod disk;
#[cfg(madsim)]
mod effects;
#[cfg(madsim)]
pub mod event;
#[cfg(madsim)]
mod ground_truth;
#[cfg(madsim)]
pub mod hash;
#[cfg(madsim)]
pub mod io;
#[cfg(madsim)]
mod log_capture;
#[cfg(all(madsim, target_env = "musl"))]
mod musl;
#[cfg(madsim)]
pub mod net;
#[cfg(madsim)]
pub mod outage;
#[cfg(madsim)]
mod phases;
#[cfg(madsim)]
mod probes;
#[cfg(madsim)]
pub mod process;
#[cfg(madsim)]
pub mod random;
#[cfg(madsim)]
pub mod run;
#[cfg(madsim)]
pub mod scenario;
#[cfg(madsim)]
pub mod server;
#[cfg(madsim)]
mod settings;
#[cfg(madsim)]
pub mod shrink;
#[cfg(madsim)]
mod store;
#[cfg(madsim)]
pub mod timeline;
#[cfg(madsim)]
pub mod trace_view;
#[cfg(madsim)]
pub mod wall;
#[cfg(madsim)]
mod watchdog;
#[cfg(madsim)]
pub mod workload;
#[cfg(madsim)]
pub mod world;

#[cfg(madsim)]
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::trace_view::*;
