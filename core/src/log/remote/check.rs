//! Lets `ottla doctor` ask a broker to read its object store, in a tagged field of DescribeLogDirs.
//!
//! The request's field is empty. The response's has the failure as text, or is empty if there is
//! none. A broker without a store omits it, as do Apache Kafka and older releases.

use alloc::string::String;
use core::time::Duration;

use ottla_wire::RawTaggedField;

/// The field's tag, far from the tags that Kafka assigns.
const STORE_CHECK_TAG: u32 = 0x6f91;

/// The limit for the read. It allows for a credential lookup and the store client's retries.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// The field with this text.
#[must_use]
pub fn field(text: String) -> RawTaggedField {
    RawTaggedField {
        tag: STORE_CHECK_TAG,
        data: text.into(),
    }
}

/// The text of the field, if it is present.
#[must_use]
pub fn text(fields: &[RawTaggedField]) -> Option<&str> {
    let field = fields.iter().find(|it| it.tag == STORE_CHECK_TAG)?;
    str::from_utf8(&field.data).ok()
}
