//! Deprecated names in [`crate::dispatch`].

use std::sync::Arc;

use ottla_io::Io;

use crate::{
    broker::Broker,
    dispatch::{Request, RequestOutcome, ResponseFuture, handle},
};

#[deprecated(note = "use `RequestOutcome`")]
#[doc(hidden)]
pub type Answer = RequestOutcome;

#[deprecated(note = "use `ResponseFuture`")]
#[doc(hidden)]
pub type Answering = ResponseFuture;

#[deprecated(note = "use `handle`")]
#[doc(hidden)]
pub fn answer<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> ResponseFuture {
    handle(broker, request)
}
