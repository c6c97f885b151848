//! Deprecated names in [`crate::handlers::fetch`].

use crate::broker;

#[deprecated(note = "use `broker::FetchSessions`")]
#[doc(hidden)]
pub type FetchSessions = broker::FetchSessions;

#[deprecated(note = "use `broker::FetchSessionKey`")]
#[doc(hidden)]
pub type Key = broker::FetchSessionKey;
