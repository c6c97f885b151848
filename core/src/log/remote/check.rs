//! Lets a command ask a broker to read its object store, in tagged fields of DescribeLogDirs.
//!
//! The request's field has topic names, one in each line. The response's has the failure as text,
//! or is empty if there is none. A broker without a store omits it, as do Apache Kafka and older
//! releases. A second field names those of the topics that only another copy of the cluster has
//! tiered.

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use ottla_wire::RawTaggedField;

use super::names;

/// The field's tag, far from the tags that Kafka assigns.
const STORE_CHECK_TAG: u32 = 0x6f91;
const UNTIERED_TAG: u32 = 0x6f92;

/// The topics of one request. Each takes a listing.
pub const TOPICS_MAX: usize = 8;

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
    text_of(fields, STORE_CHECK_TAG)
}

/// Whether the listing of a topic's directory shows records.
#[must_use]
pub fn has_records(listed: &[String]) -> bool {
    let mut files = listed.iter().filter_map(|it| it.rsplit('/').next());
    files.any(|it| names::parse_segment(it).is_some())
}

/// The response's second field.
#[must_use]
pub fn untiered_field(topics: &[&str]) -> RawTaggedField {
    RawTaggedField {
        tag: UNTIERED_TAG,
        data: topics.join("\n").into(),
    }
}

/// The topics in the response's second field.
#[must_use]
pub fn untiered(fields: &[RawTaggedField]) -> Vec<String> {
    let text = text_of(fields, UNTIERED_TAG).unwrap_or_default();
    text.lines().map(String::from).collect()
}

fn text_of(fields: &[RawTaggedField], tag: u32) -> Option<&str> {
    let field = fields.iter().find(|it| it.tag == tag)?;
    str::from_utf8(&field.data).ok()
}
