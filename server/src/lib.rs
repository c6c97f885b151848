//! The broker: connects sockets, the state machines of `ottla-core` and an `ottla-io` backend.
//!
//! [`net`] splits connections into frames, and [`dispatch`] decodes requests and encodes responses.
//! [`handlers`] serve each API through [`storage`] and the other drivers, and [`broker`] assembles
//! the components. The binary (`main.rs`) adds the command line and the real backend. The simulator
//! runs the same [`broker::Broker`] on a simulated backend.
//!
//! The state machines for logs, partitions, groups, the quorum and the controller are in
//! `ottla-core`. Some safety rules are implemented in this crate: the replica lifecycle
//! ([`storage`]), the broker lifecycle and its lease (`broker_lifecycle`, [`metadata`]), the checks
//! on voter changes, and the reconciliation of local replicas with the metadata.

pub mod broker;
mod broker_lifecycle;
mod compat;
pub mod config;
pub mod context;
pub mod coordinator;
pub mod dispatch;
pub mod format;
pub mod handlers;
pub mod loggers;
pub mod metadata;
pub mod metrics;
pub mod net;
mod parallel_io;
pub mod quorum;
mod replication;
pub mod settings;
pub mod storage;

pub use broker::{Broker, RunningBroker, StartError};
pub use context::RequestContext;
pub use loggers::Loggers;
pub use settings::BrokerSettings;
mod validation;
