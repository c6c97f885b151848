//! Tests of an in-process broker on loopback.
//!
//! They share one test binary, because each binary links the whole broker and takes a minute to
//! build.

mod clients;
mod connections;
mod groups;
mod log_dirs;
mod log_lines;
mod metrics;
mod queues;
mod records;
mod request_costs;
mod responses;
mod telemetry;
mod tiered;
mod transactions;
mod validation;
