//! The released interface of produce forwarding. It forwards nothing: a former leader returns
//! `NOT_LEADER_OR_FOLLOWER` with the current leader (KIP-951).
//!
//! The types are not hidden from the docs, because the API check would then lose their auto traits.

#![allow(deprecated, reason = "these items refer to each other")]

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::TryFutureExt;
use ottla_core::{partition::Input, time::Instant};
use ottla_io::Io;

use crate::storage::{Acks, AppendError, AppendOptions, Appended, Origin, PartitionHandle};

/// A forwarding policy. All variants have the same effect: the append is rejected.
#[deprecated(note = "brokers do not forward produce requests")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Onward {
    /// Reject the append.
    Refused,
    /// Same as `Refused`.
    RefusedWithNext,
    /// Same as `Refused`.
    Possible,
}

/// A client's append that was not acknowledged.
#[deprecated(note = "use `AppendError`")]
#[derive(Debug)]
pub struct Refused {
    /// The reason for the rejection.
    pub error: AppendError,
    /// Always `None`.
    pub turn: Option<Turn>,
}

/// A position in a forwarding queue. No value of this type exists.
#[deprecated(note = "brokers do not forward produce requests")]
#[derive(Debug)]
pub struct Turn(Infallible);

impl Turn {
    /// Cannot be called, because no `Turn` exists.
    #[must_use]
    pub fn until(&self) -> Instant {
        match self.0 {}
    }

    /// Cannot be called, because no `Turn` exists.
    #[allow(clippy::unused_async, reason = "the released signature")]
    pub async fn comes(&self) -> bool {
        match self.0 {}
    }

    /// Cannot be called, because no `Turn` exists.
    pub fn gone(self) {
        match self.0 {}
    }
}

impl<I: Io> PartitionHandle<I> {
    /// Appends a client's batches. The forwarding policy is ignored.
    #[deprecated(note = "use `append`")]
    #[doc(hidden)]
    pub fn append_for_client(
        &self,
        records: Bytes,
        acks: Acks,
        _onward: Onward,
    ) -> impl Future<Output = Result<Appended, Refused>> + Send + 'static {
        let options = AppendOptions {
            acks,
            origin: Origin::Client,
            expected_leader_epoch: None,
        };
        let appended = self.client_append(move |from| Input::Append {
            from,
            records,
            options,
        });
        appended.map_err(|error| Refused { error, turn: None })
    }
}
