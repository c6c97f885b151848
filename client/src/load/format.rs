//! How records are written into files.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;

use super::StoreError;
use crate::consumer::ConsumerRecord;

/// A file format.
pub trait Format: Clone + Send + Sync + 'static {
    /// A file's rows.
    type Rows: Rows;

    /// What the format is called, with all that decides what a file has: two loads of one topic must agree on it.
    fn name(&self) -> String;

    /// How its files' names end, without a dot.
    fn extension(&self) -> &str;

    /// Begins a file.
    fn begin(&self) -> Self::Rows;

    /// The folder that a record belongs to, within that of its time: empty, or with a `/` at its end.
    ///
    /// # Errors
    /// If there is none for it.
    fn folder(&self, record: &ConsumerRecord) -> Result<String, EncodeError> {
        let _ = record;
        Ok(String::new())
    }

    /// Learns what it has to know of records before they are written: schemas that are kept elsewhere.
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

/// The rows of one file, as they are encoded.
pub trait Rows: Send + Sync + 'static {
    /// Adds a record.
    ///
    /// # Errors
    /// If it does not fit the format; nothing was added then.
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError>;

    /// Whether what comes next can be in this file. If not the file ends before it, or is begun anew if it has no record.
    fn can_append(&self) -> bool {
        true
    }

    /// About how many bytes the file has so far, those that are still held here included.
    fn len(&self) -> u64;

    /// Whether it has none.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// About how many bytes of memory it takes, those that are ready to be written included.
    fn held(&self) -> u64;

    /// Bytes that are ready to be written.
    fn take(&mut self) -> Vec<Bytes>;

    /// Has all that is held ready to be written. The file would be smaller if more came first.
    ///
    /// # Errors
    /// If it cannot be encoded: nothing of the file is of use then.
    fn settle(&mut self) -> Result<(), EncodeError>;

    /// Ends the file: the last of its bytes.
    ///
    /// # Errors
    /// If the file cannot be encoded: nothing of it is of use then.
    fn finish(self) -> Result<Vec<Bytes>, EncodeError>;
}

/// Why a record does not fit a format, to be read behind "the record at offset 5 of x-0".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EncodeError(pub String);

/// Lines of JSON: topic, partition, offset, timestamp, key, value and headers. Keys and values are strings where they are
/// UTF-8, else `{"base64": ...}`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lines;

/// The lines of one file.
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
    /// Adds a record, and why it is here if that is to be told.
    pub fn push_line(&mut self, record: &ConsumerRecord, why: Option<&str>) {
        self.push_json(record, [None; 2], why);
    }

    /// The same, with JSON for its key and its value, where that is given. No line may end in it.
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

/// What is given as JSON, or else as it is.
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
    fn a_line_has_text_as_strings_and_other_bytes_as_base64() {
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
