//! Deprecated names of `group`.

use ottla_wire::Str;

use crate::group::request::{GroupError, JoinResult, Request, Response};

#[deprecated(note = "use `JoinResult`")]
#[doc(hidden)]
pub type JoinAnswer = JoinResult;

impl JoinResult {
    #[deprecated(note = "use `rejected`")]
    #[doc(hidden)]
    #[must_use]
    pub fn refused(member_id: Str, error: GroupError) -> Self {
        Self::rejected(member_id, error)
    }
}

impl Request {
    #[deprecated(note = "use `error_response`")]
    #[doc(hidden)]
    #[must_use]
    pub fn refused(&self, error: GroupError) -> Response {
        self.error_response(error)
    }
}
