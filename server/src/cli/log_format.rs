//! Formats the fields of the broker's log lines.

use std::fmt;

use ottla_client::text::escape;
use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FormatFields,
        format::{DefaultFields, Writer},
    },
};

/// The default format with control characters escaped, in the message and in every field. Text
/// from a client therefore cannot forge a log line or control the terminal.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        to.write_str(&escape(&text))
    }
}
