//! Lines of JSON in which keys and values are what they are: text, JSON, or what Avro has.

use bytes::Bytes;
use ottla_client::{
    consumer::ConsumerRecord,
    load::{Format, Lines, LinesRows, Rows, StoreError, EncodeError},
};

use crate::decode::{Decoder, Kind, kind_names};

/// Files of lines.
#[derive(Clone, Debug)]
pub(crate) struct JsonLines {
    keys: Decoder,
    values: Decoder,
}

/// The lines of one file.
pub(crate) struct JsonRows {
    format: JsonLines,
    lines: LinesRows,
}

impl JsonLines {
    /// Of such keys and values. What is not said to be anything is a string where it is UTF-8, else `{"base64": ...}`.
    pub(crate) fn new(keys: Decoder, values: Decoder) -> Self {
        Self { keys, values }
    }
}

impl Format for JsonLines {
    type Rows = JsonRows;

    fn name(&self) -> String {
        match (self.keys.kind(), self.values.kind()) {
            // Text is written alike: what is not UTF-8 fits one of them only.
            (Kind::Bytes | Kind::Text, Kind::Bytes | Kind::Text) => Lines.name(),
            _ => format!(
                "{} of {}",
                Lines.name(),
                kind_names(&self.keys, &self.values)
            ),
        }
    }

    fn extension(&self) -> &str {
        "jsonl"
    }

    fn begin(&self) -> JsonRows {
        JsonRows {
            format: self.clone(),
            lines: Lines.begin(),
        }
    }

    async fn prepare(&self, records: &[ConsumerRecord]) -> Result<(), StoreError> {
        let keys = records.iter().filter_map(|record| record.key.as_ref());
        self.keys.learn_schemas(keys).await?;
        let values = records.iter().filter_map(|record| record.value.as_ref());
        self.values.learn_schemas(values).await
    }
}

impl Rows for JsonRows {
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        let key = self.format.keys.to_json(record.key.as_ref())?;
        let value = self.format.values.to_json(record.value.as_ref())?;
        self.lines
            .push_json(record, [key.as_deref(), value.as_deref()], None);
        Ok(())
    }

    fn len(&self) -> u64 {
        self.lines.len()
    }

    fn held(&self) -> u64 {
        self.lines.held()
    }

    fn take(&mut self) -> Vec<Bytes> {
        self.lines.take()
    }

    fn settle(&mut self) -> Result<(), EncodeError> {
        self.lines.settle()
    }

    fn finish(self) -> Result<Vec<Bytes>, EncodeError> {
        self.lines.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{decoder, records};

    fn line(kind: Kind, value: &'static [u8]) -> Result<String, EncodeError> {
        let [record, ..] = records();
        let record = ConsumerRecord {
            value: Some(Bytes::from_static(value)),
            ..record
        };
        let mut rows = JsonLines::new(decoder(Kind::Bytes), decoder(kind)).begin();
        rows.push(&record)?;
        let text = rows.finish()?.concat();
        let text = String::from_utf8(text).map_err(|error| EncodeError(error.to_string()))?;
        let (_, value) = text.split_once("\"value\":").unwrap_or_default();
        Ok(value.replace(",\"headers\":[]}\n", ""))
    }

    #[test]
    fn json_stays_as_it_is_in_one_line_with_all_digits() {
        let written = b"\0\0\0\0\x07{\"b\": 1.10,\r\n \"a\": [12345678901234567890123, \"x\\n\"]}";
        let found = "{\"b\": 1.10,   \"a\": [12345678901234567890123, \"x\\n\"]}";
        assert_eq!(line(Kind::Json, written).as_deref(), Ok(found));
        assert_eq!(line(Kind::Json, b"null").as_deref(), Ok("null"));
        assert_eq!(line(Kind::Json, b"\r").as_deref(), Ok("null"));
        for marked in [&b"\xef\xbb\xbf[1]\r"[..], b"\xff\xfe[\x001\0]\0"] {
            assert_eq!(line(Kind::Json, marked).as_deref(), Ok("[1]"));
        }
        for no_json in [&b"{\"a\""[..], b"1 2", b"\"\xff\""] {
            assert!(line(Kind::Json, no_json).is_err(), "{no_json:?}");
        }
    }

    #[test]
    fn bytes_are_text_where_they_can_be_and_text_always_is() {
        assert_eq!(line(Kind::Bytes, b"a").as_deref(), Ok("\"a\""));
        assert_eq!(
            line(Kind::Bytes, b"\xff").as_deref(),
            Ok("{\"base64\":\"/w==\"}")
        );
        assert_eq!(line(Kind::Text, b"a").as_deref(), Ok("\"a\""));
        assert!(line(Kind::Text, b"\xff").is_err());
    }

    #[test]
    fn what_was_loaded_as_bytes_or_text_keeps_its_name() {
        let name = |kind| JsonLines::new(decoder(Kind::Bytes), decoder(kind)).name();
        assert_eq!(name(Kind::Bytes), "json-lines");
        assert_eq!(name(Kind::Text), "json-lines");
        assert_eq!(name(Kind::Json), "json-lines of bytes keys and json values");
    }
}
