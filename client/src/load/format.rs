//! The interface of output formats, and the JSON Lines format.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;

use super::StoreError;
use crate::consumer::ConsumerRecord;

/// An output format, which creates an encoder for each data file.
pub trait Format: Clone + Send + Sync + 'static {
    /// The encoder for one file.
    type Rows: Rows;

    /// The format's name, including every option that affects a file's contents. All loads of a
    /// topic into one directory must use the same name.
    fn name(&self) -> String;

    /// The file extension, without the leading dot.
    fn extension(&self) -> &str;

    /// Creates the encoder for a new file.
    fn begin(&self) -> Self::Rows;

    /// The record's directory within its time directory: empty, or ending in `/`.
    ///
    /// # Errors
    /// If no directory name can be derived from the record.
    fn folder(&self, record: &ConsumerRecord) -> Result<String, EncodeError> {
        let _ = record;
        Ok(String::new())
    }

    /// Called before `records` are written, to fetch external data such as their schemas.
    fn prepare(
        &self,
        records: &[ConsumerRecord],
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        let _ = records;
        async { Ok(()) }
    }

    /// A counter that grows when the format replaces the type of a column. The loader discards a
    /// range that it started under an older generation, and reads it again.
    fn generation(&self) -> u64 {
        0
    }

    /// Makes the current column types permanent. The loader calls this before it commits a range,
    /// and then compares the [generation](Self::generation) once more.
    fn freeze_columns(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        async { Ok(()) }
    }
}

/// Encodes the records of one file.
pub trait Rows: Send + Sync + 'static {
    /// Appends a record.
    ///
    /// # Errors
    /// If the format cannot represent the record. The file is then unchanged.
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError>;

    /// Whether the next record can go into this file. If not, the loader closes the file, or
    /// replaces the encoder if it has no records.
    fn can_append(&self) -> bool {
        #[allow(deprecated, reason = "existing formats override the released name")]
        self.goes_on()
    }

    #[deprecated(note = "use `can_append`")]
    #[doc(hidden)]
    fn goes_on(&self) -> bool {
        true
    }

    /// The approximate file size so far, including buffered bytes.
    fn len(&self) -> u64;

    /// Whether [`Rows::len`] is zero.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The approximate memory use in bytes, including output that is ready to be taken.
    fn held(&self) -> u64;

    /// Removes and returns the output that is ready to be written.
    fn take(&mut self) -> Vec<Bytes>;

    /// Implements [`Rows::flush`]: encodes all buffered records, so that [`Rows::take`] returns
    /// them. Flushing early makes the file larger.
    ///
    /// # Errors
    /// If encoding fails. The file is then unusable.
    fn settle(&mut self) -> Result<(), EncodeError>;

    /// Encodes all buffered records, so that [`Rows::take`] returns them.
    ///
    /// # Errors
    /// If encoding fails. The file is then unusable.
    fn flush(&mut self) -> Result<(), EncodeError> {
        self.settle()
    }

    /// Finishes the file and returns its remaining bytes.
    ///
    /// # Errors
    /// If encoding fails. The file is then unusable.
    fn finish(self) -> Result<Vec<Bytes>, EncodeError>;
}

/// The reason why a format rejects a record. The text completes the phrase "the record at offset 5
/// of x-0".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EncodeError(pub String);

/// JSON Lines with topic, partition, offset, timestamp, key, value and headers. A key or value is a
/// string if it is UTF-8, and `{"base64": ...}` otherwise.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lines;

/// The encoder of [`Lines`], also used for dead letters.
#[derive(Debug, Default)]
pub struct LinesRows {
    pending: Vec<u8>,
    taken: u64,
}

impl Format for Lines {
    type Rows = LinesRows;

    fn name(&self) -> String {
        "json-lines".into()
    }

    fn extension(&self) -> &str {
        "jsonl"
    }

    fn begin(&self) -> LinesRows {
        LinesRows::default()
    }
}

impl LinesRows {
    /// Appends a record. `why` becomes the `error` field of a dead letter.
    pub fn push_line(&mut self, record: &ConsumerRecord, why: Option<&str>) {
        self.push_json(record, [None; 2], why);
    }

    /// Like [`Self::push_line`], but embeds the given JSON as the key or value. The JSON must not
    /// contain line breaks.
    pub fn push_json(
        &mut self,
        record: &ConsumerRecord,
        [key, value]: [Option<&[u8]>; 2],
        why: Option<&str>,
    ) {
        let line = &mut self.pending;
        line.extend_from_slice(b"{\"topic\":");
        string(line, &record.topic);
        let numbers = format!(
            ",\"partition\":{},\"offset\":{},\"timestamp\":{},\"key\":",
            record.partition, record.offset, record.timestamp
        );
        line.extend_from_slice(numbers.as_bytes());
        cell(line, key, record.key.as_deref());
        line.extend_from_slice(b",\"value\":");
        cell(line, value, record.value.as_deref());
        line.extend_from_slice(b",\"headers\":[");
        for (at, header) in record.headers.iter().enumerate() {
            line.extend_from_slice(if at == 0 { b"{\"key\":" } else { b",{\"key\":" });
            string(line, &header.key);
            line.extend_from_slice(b",\"value\":");
            bytes(line, header.value.as_deref());
            line.push(b'}');
        }
        line.push(b']');
        if let Some(why) = why {
            line.extend_from_slice(b",\"error\":");
            string(line, why);
        }
        line.extend_from_slice(b"}\n");
    }
}

impl Rows for LinesRows {
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        self.push_line(record, None);
        Ok(())
    }

    fn len(&self) -> u64 {
        self.taken + self.held()
    }

    fn held(&self) -> u64 {
        self.pending.len() as u64
    }

    fn take(&mut self) -> Vec<Bytes> {
        self.taken = self.len();
        match self.pending.is_empty() {
            true => Vec::new(),
            false => vec![std::mem::take(&mut self.pending).into()],
        }
    }

    fn settle(&mut self) -> Result<(), EncodeError> {
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<Bytes>, EncodeError> {
        Ok(self.take())
    }
}

/// Writes `json` if given, and the raw bytes otherwise.
fn cell(line: &mut Vec<u8>, json: Option<&[u8]>, raw: Option<&[u8]>) {
    match json {
        Some(json) => line.extend_from_slice(json),
        None => bytes(line, raw),
    }
}

fn bytes(line: &mut Vec<u8>, value: Option<&[u8]>) {
    match value.map(std::str::from_utf8) {
        None => line.extend_from_slice(b"null"),
        Some(Ok(text)) => string(line, text),
        Some(Err(_)) => {
            line.extend_from_slice(b"{\"base64\":");
            string(line, &BASE64_STANDARD.encode(value.unwrap_or_default()));
            line.push(b'}');
        }
    }
}

fn string(line: &mut Vec<u8>, text: &str) {
    // Writing text to memory does not fail.
    let _ = serde_json::to_writer(line, text);
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::TimestampType;

    use super::*;
    use crate::Header;

    #[test]
    fn line_encodes_utf8_as_string_and_other_bytes_as_base64() {
        let record = ConsumerRecord {
            topic: "t".into(),
            partition: 3,
            offset: 17,
            timestamp: 5,
            timestamp_type: TimestampType::CreateTime,
            leader_epoch: 0,
            key: Some(Bytes::from_static(&[0xff, 0xfe, 0, 1])),
            value: Some(Bytes::from_static("a \"b\"\\\n\u{1}ü".as_bytes())),
            headers: vec![
                Header::new("h", "1"),
                Header {
                    key: "n".into(),
                    value: None,
                },
            ],
        };
        let mut rows = Lines.begin();
        rows.push(&record).unwrap();
        rows.push_line(
            &ConsumerRecord {
                value: None,
                headers: vec![],
                ..record
            },
            Some("no"),
        );
        let text = rows.finish().unwrap().concat();
        let text = std::str::from_utf8(&text).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(
            lines[0],
            "{\"topic\":\"t\",\"partition\":3,\"offset\":17,\"timestamp\":5,\"key\":{\"base64\":\"//4AAQ==\"},\
             \"value\":\"a \\\"b\\\"\\\\\\n\\u0001ü\",\"headers\":[{\"key\":\"h\",\"value\":\"1\"},{\"key\":\"n\",\"value\":null}]}"
        );
        assert!(lines[1].ends_with("\"value\":null,\"headers\":[],\"error\":\"no\"}"));
    }
}
