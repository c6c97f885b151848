//! Deprecated names in [`crate::fetch`] that have been renamed.

use alloc::collections::BTreeMap;

use crate::fetch::{
    FetchSessionHandler, PartitionRequest, PartitionResponseSummary, SessionRequest,
    SessionResponse,
};

#[deprecated(note = "use `PartitionRequest`")]
#[doc(hidden)]
pub type Wanted = PartitionRequest;

#[deprecated(note = "use `PartitionResponseSummary`")]
#[doc(hidden)]
pub type Told = PartitionResponseSummary;

#[deprecated(note = "use `SessionResponse`")]
#[doc(hidden)]
pub type Answer = SessionResponse;

#[deprecated(note = "use `SessionRequest`")]
#[doc(hidden)]
pub type Asked<K> = SessionRequest<K>;

#[deprecated(note = "use `FetchSessionHandler`")]
#[doc(hidden)]
pub type ReaderSession<K> = FetchSessionHandler<K>;

impl<K: Clone + Ord> FetchSessionHandler<K> {
    #[deprecated(note = "use `build_request`")]
    #[doc(hidden)]
    pub fn ask(&mut self, next: BTreeMap<K, PartitionRequest>) -> SessionRequest<K> {
        self.build_request(next)
    }

    #[deprecated(note = "use `on_response`")]
    #[doc(hidden)]
    pub fn answered(&mut self, session_id: i32) {
        self.on_response(session_id);
    }

    #[deprecated(note = "use `on_error`")]
    #[doc(hidden)]
    pub fn lost(&mut self) {
        self.on_error();
    }
}
