//! Formats the broker's log lines, as text or as JSON.

use std::fmt;

use ottla::config::LogFormat;
use ottla_client::text::{allows_color, escape};
use serde_json::{Map, Value};
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    Layer,
    field::RecordFields,
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::{DefaultFields, Writer},
        time::{FormatTime, SystemTime},
    },
    registry::LookupSpan,
};

use crate::tool::escape_json;

/// The layer that writes events to standard error.
pub(super) fn layer<S>(format: LogFormat) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    match format {
        LogFormat::Json => lines.event_format(JsonLines).boxed(),
        _ => lines
            .fmt_fields(EscapedFields)
            .with_ansi(allows_color(&std::io::stderr()))
            .boxed(),
    }
}

/// The default format with control characters escaped, in the message and in every field. Text
/// from a client therefore cannot forge a log line or control the terminal.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut to: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        to.write_str(&escape(&text))
    }
}

/// One object a line, with `timestamp`, `level`, `target`, `message` and `fields`.
struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = JsonFields::default();
        event.record(&mut fields);
        let message = fields.0.remove("message").unwrap_or_else(|| "".into());
        let (level, target) = (
            event.metadata().level(),
            Value::from(event.metadata().target()),
        );
        to.write_str(r#"{"timestamp":""#)?;
        SystemTime.format_time(&mut to)?;
        let fields = Value::Object(fields.0);
        let rest = format!(
            r#"","level":"{level}","target":{target},"message":{message},"fields":{fields}}}"#
        );
        writeln!(to, "{}", escape_json(rest))
    }
}

#[derive(Default)]
struct JsonFields(Map<String, Value>);

impl JsonFields {
    fn set(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().into(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_control_characters_and_keeps_its_value() {
        let value = Value::from("a\n\"\x1b\x7f\u{9b}\u{202e}é");
        let escaped = escape_json(value.to_string());
        assert_eq!(escaped, r#""a\n\"\u001b\u007f\u009b\u202eé""#);
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), value);
    }
}
