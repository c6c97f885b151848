//! Deprecated aliases of released names.

pub(crate) mod app;
mod check;
pub(crate) mod counts;
pub(crate) mod disk;
pub(crate) mod event;
pub(crate) mod net;
mod process;
pub(crate) mod run;
mod scenario;
pub(crate) mod scenario_tree;
mod server;
pub(crate) mod trace_view;
pub(crate) mod workload;
pub(crate) mod workload_member;
pub(crate) mod workload_producer;
pub(crate) mod workload_raw;
