//! Deprecated names in [`crate::quorum`].

use std::time::Duration;

use ottla_core::quorum::ReplicaKey;
use ottla_io::Io;
use ottla_wire::{
    ApiRequest,
    raft::{VotersRecord, voters_record},
};

use crate::{
    metadata::ControllerEndpoint,
    quorum::{LeaderRequestError, Quorum, ReplicaProgress, Voter, Voters, voter_entry},
};

#[deprecated(note = "use `LeaderRequestError`")]
#[doc(hidden)]
pub type AskError = LeaderRequestError;

#[deprecated(note = "use `ReplicaProgress`")]
#[doc(hidden)]
pub type Fetched = ReplicaProgress;

#[deprecated(note = "use `voter_entry`")]
#[doc(hidden)]
#[must_use]
pub fn written(key: ReplicaKey, endpoints: &[ControllerEndpoint]) -> voters_record::Voter {
    voter_entry(key, endpoints)
}

impl Voters {
    #[deprecated(note = "use `from_record`")]
    #[doc(hidden)]
    #[must_use]
    pub fn written(record: VotersRecord, listener: &str) -> Self {
        Self::from_record(record, listener)
    }

    #[deprecated(note = "use `initial`")]
    #[doc(hidden)]
    #[must_use]
    pub fn before_the_log(
        snapshot: Option<VotersRecord>,
        configured: &[Voter],
        listener: &str,
    ) -> Self {
        Self::initial(snapshot, configured, listener)
    }

    #[deprecated(note = "use `canonical_key`")]
    #[doc(hidden)]
    #[must_use]
    pub fn name_of(&self, replica: ReplicaKey) -> ReplicaKey {
        self.canonical_key(replica)
    }
}

impl<I: Io> Quorum<I> {
    #[deprecated(note = "use `call_leader`")]
    #[doc(hidden)]
    pub async fn ask_leader<R: ApiRequest>(
        &self,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<R::Response, LeaderRequestError> {
        self.call_leader(timeout, build).await
    }
}
