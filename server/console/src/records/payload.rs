//! Converts a record to JSON, and matches it against a search text.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use ottla_client::consumer::ConsumerRecord;
use serde_json::{Value, json};

use crate::api::Long;

/// A list shows this much of a key or value. The browser requests the whole record on demand.
const PREVIEW_BYTES_MAX: usize = 4096;

/// A list shows this many headers, and this much of each name and value.
const PREVIEW_HEADERS_MAX: usize = 32;
const PREVIEW_HEADER_BYTES_MAX: usize = 256;

/// Even a whole record shows no more headers. As JSON, a header takes far more than its two bytes.
const HEADERS_MAX: usize = 10_000;

/// The key, the value, and the names and values of the headers.
fn fields(record: &ConsumerRecord) -> impl Iterator<Item = &[u8]> {
    let headers = record.headers.iter();
    let headers = headers.flat_map(|it| [Some(it.key.as_bytes()), it.value.as_deref()]);
    let own = [record.key.as_deref(), record.value.as_deref()];
    own.into_iter().chain(headers).flatten()
}

pub(super) fn size(record: &ConsumerRecord) -> usize {
    fields(record).map(<[u8]>::len).sum()
}

/// Whether a field contains `lowercase_text`. Text inside binary data matches too.
pub(super) fn contains(record: &ConsumerRecord, lowercase_text: &str) -> bool {
    let is_match = |field| {
        let text = String::from_utf8_lossy(field).to_lowercase();
        text.contains(lowercase_text)
    };
    lowercase_text.is_empty() || fields(record).any(is_match)
}

pub(super) fn to_json(record: &ConsumerRecord, is_whole: bool) -> Value {
    let (field_max, headers_max, header_max) = match is_whole {
        true => (usize::MAX, HEADERS_MAX, usize::MAX),
        false => (
            PREVIEW_BYTES_MAX,
            PREVIEW_HEADERS_MAX,
            PREVIEW_HEADER_BYTES_MAX,
        ),
    };
    let optional = |bytes: &Option<Bytes>, max| bytes.as_ref().map(|it| payload(it, max));
    let headers = record.headers.iter().take(headers_max).map(|header| {
        let name = payload(header.key.as_bytes(), header_max);
        json!([name, optional(&header.value, header_max)])
    });
    json!({
        "partition": record.partition,
        "offset": Long(record.offset),
        "timestamp": Long(record.timestamp),
        "key": optional(&record.key, field_max),
        "value": optional(&record.value, field_max),
        "headers": Value::from_iter(headers),
        "headerCount": record.headers.len(),
    })
}

/// Up to `max` bytes: as text if they are printable UTF-8, and otherwise in Base64.
fn payload(bytes: &[u8], max: usize) -> Value {
    let is_binary = |it: char| it.is_control() && !matches!(it, '\n' | '\r' | '\t');
    let text = str::from_utf8(bytes).ok();
    let text = text.map(|text| &text[..text.floor_char_boundary(max)]);
    let (size, truncated) = (bytes.len(), bytes.len() > max);
    match text.filter(|text| !text.contains(is_binary)) {
        Some(text) => json!({"size": size, "truncated": truncated, "text": text}),
        None => {
            let base64 = BASE64_STANDARD.encode(&bytes[..size.min(max)]);
            json!({"size": size, "truncated": truncated, "base64": base64})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_truncated_at_a_character_boundary() {
        let expected = json!({"size": 6, "truncated": true, "text": "注"});
        assert_eq!(payload("注文".as_bytes(), 4), expected);
    }

    #[test]
    fn invalid_utf8_and_control_characters_are_binary() {
        assert_eq!(payload(b"\xff\xfe", 9)["base64"], "//4=");
        assert_eq!(payload(b"\0\0\0\x01", 9)["base64"], "AAAAAQ==");
        assert_eq!(payload(b"a\tb\r\n", 9)["text"], "a\tb\r\n");
    }
}
