//! The broker's machine code for the real backend.
//!
//! A generic or `async` function is compiled in every crate that calls it. The functions here are
//! neither, so the broker is compiled once, and an edit of a command does not compile it again.
#![doc(hidden)]

use std::{fmt, ops::Deref, sync::Arc};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use ottla::{Broker, BrokerSettings, RunningBroker, StartError, dispatch, metrics::Exposition};
use ottla_io::host::HostIo;

/// A broker that accepts connections.
pub struct Node(RunningBroker<HostIo>);

impl Node {
    /// See [`Broker::start`].
    #[inline(never)]
    pub fn start(
        io: HostIo,
        settings: BrokerSettings,
    ) -> LocalBoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async { Broker::start(io, settings).await.map(Self) })
    }

    /// See [`RunningBroker::shutdown`].
    #[inline(never)]
    pub fn shutdown(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.0.shutdown())
    }
}

impl Deref for Node {
    type Target = RunningBroker<HostIo>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// See [`Broker::scrape`].
#[inline(never)]
pub fn scrape(broker: &Arc<Broker<HostIo>>) -> BoxFuture<'_, Result<Exposition, fmt::Error>> {
    Box::pin(broker.scrape())
}

/// See [`dispatch::handle`].
#[inline(never)]
pub fn handle(
    broker: &Arc<Broker<HostIo>>,
    request: dispatch::Request,
) -> dispatch::ResponseFuture {
    dispatch::handle(broker, request)
}
