//! The broker: connects sockets, the state machines of `ottla-core` and an `ottla-io` backend.
//!
//! The modules form layers, and each imports only from those below it. From the top:
//!
//! 1. [`node`] starts and stops the components.
//! 2. [`net`] splits connections into frames.
//! 3. [`dispatch`] decodes requests and encodes responses.
//! 4. [`handlers`] serve each API.
//! 5. [`broker`] holds the state that all requests share, including `security`, [`settings`] and
//!    [`metrics`].
//! 6. The drivers run the state machines: `replication`, `broker_lifecycle`, `share` and
//!    `tiering`, [`metadata`], [`quorum`] and [`coordinator`], and [`storage`]. `recorder` records
//!    their steps.
//!
//! `ottla-node` instantiates the broker for the real backend. The simulator runs the same
//! [`broker::Broker`] on a simulated backend.
//!
//! The state machines and their safety rules are in `ottla-core`.

mod bind;
pub mod broker;
mod broker_lifecycle;
mod buggify;
mod channel;
mod clock_file;
mod compat;
pub mod config;
pub mod context;
pub mod coordinator;
pub mod dispatch;
mod fetch_client;
mod file_records;
pub mod format;
pub mod handlers;
mod histogram;
pub mod loggers;
pub mod metadata;
pub mod metrics;
pub mod net;
pub mod node;
mod parallel_io;
pub mod quorum;
mod recorder;
mod replication;
mod restored;
mod security;
pub mod settings;
mod share;
pub mod storage;
mod tiering;
mod transactions;
mod validation;
mod warnings;

pub use broker::{Broker, NotReady, StartError};
pub use context::RequestContext;
pub use loggers::Loggers;
pub use node::RunningBroker;
pub use settings::BrokerSettings;
