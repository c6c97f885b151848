//! Deprecated names of `controller`.

use ottla_wire::RawTaggedField;

use crate::controller::{AppendRejection, RequestError, ResourceConfigKey, intact_replica_field};

#[deprecated(note = "use `RequestError`")]
#[doc(hidden)]
pub type AnswerError = RequestError;

#[deprecated(note = "use `AppendRejection`")]
#[doc(hidden)]
pub type Refusal = AppendRejection;

#[deprecated(note = "use `ResourceConfigKey`")]
#[doc(hidden)]
pub type SmallKey = ResourceConfigKey;

#[deprecated(note = "use `intact_replica_field`")]
#[doc(hidden)]
#[must_use]
pub fn has_all_field() -> RawTaggedField {
    intact_replica_field()
}

impl RequestError {
    #[deprecated(note = "use `append_rejected`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn refused(why: AppendRejection) -> Self {
        Self::append_rejected(why)
    }
}
