//! A broker on loopback, in the test's own process, and what clients get from it.
//!
//! One program for all: each would hold the whole broker once more, and take a minute to build.

mod answers;
mod clients;
mod connections;
mod groups;
mod log_dirs;
mod metrics;
mod records;
mod validation;
