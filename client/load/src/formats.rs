//! Dispatch over the output formats.

use bytes::Bytes;
use ottla_client::{
    consumer::ConsumerRecord,
    load::{EncodeError, Format, Rows, StoreError},
};

use crate::{
    avro::{self, Avro, AvroRows},
    batches::{self, BatchRows, Batches},
    lines::{JsonLines, JsonRows},
    parquet::{self, Parquet, ParquetRows},
};

/// The format that `--format` selects.
#[derive(Clone)]
pub(crate) enum AnyFormat {
    Parquet(Parquet),
    Avro(Avro),
    Lines(JsonLines),
    Batches(Batches),
}

/// The encoder of an [`AnyFormat`].
pub(crate) enum AnyRows {
    Parquet(Box<ParquetRows>),
    Avro(Box<AvroRows>),
    Lines(Box<JsonRows>),
    Batches(Box<BatchRows>),
}

impl Format for AnyFormat {
    type Rows = AnyRows;

    fn name(&self) -> String {
        match self {
            Self::Parquet(parquet) => parquet.name(),
            Self::Avro(avro) => avro.name(),
            Self::Lines(lines) => lines.name(),
            Self::Batches(batches) => batches.name(),
        }
    }

    fn extension(&self) -> &str {
        match self {
            Self::Parquet(parquet) => parquet.extension(),
            Self::Avro(avro) => avro.extension(),
            Self::Lines(lines) => lines.extension(),
            Self::Batches(batches) => batches.extension(),
        }
    }

    async fn prepare(&self, records: &[ConsumerRecord]) -> Result<(), StoreError> {
        match self {
            Self::Parquet(parquet) => parquet.prepare(records).await,
            Self::Avro(avro) => avro.prepare(records).await,
            Self::Lines(lines) => lines.prepare(records).await,
            Self::Batches(_) => Ok(()),
        }
    }

    fn generation(&self) -> u64 {
        match self {
            Self::Parquet(parquet) => parquet.generation(),
            Self::Avro(avro) => avro.generation(),
            Self::Lines(_) | Self::Batches(_) => 0,
        }
    }

    async fn freeze_columns(&self) -> Result<(), StoreError> {
        match self {
            Self::Parquet(parquet) => parquet.freeze_columns().await,
            Self::Avro(avro) => avro.freeze_columns().await,
            Self::Lines(_) | Self::Batches(_) => Ok(()),
        }
    }

    fn begin(&self) -> AnyRows {
        match self {
            Self::Parquet(parquet) => AnyRows::Parquet(Box::new(parquet.begin())),
            Self::Avro(avro) => AnyRows::Avro(Box::new(avro.begin())),
            Self::Lines(lines) => AnyRows::Lines(Box::new(lines.begin())),
            Self::Batches(batches) => AnyRows::Batches(Box::new(batches.begin())),
        }
    }
}

impl Rows for AnyRows {
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        match self {
            Self::Parquet(rows) => rows.push(record),
            Self::Avro(rows) => rows.push(record),
            Self::Lines(rows) => rows.push(record),
            Self::Batches(rows) => rows.push(record),
        }
    }

    fn can_append(&self) -> bool {
        match self {
            Self::Parquet(rows) => rows.can_append(),
            Self::Avro(rows) => rows.can_append(),
            _ => true,
        }
    }

    fn len(&self) -> u64 {
        match self {
            Self::Parquet(rows) => rows.len(),
            Self::Avro(rows) => rows.len(),
            Self::Lines(rows) => rows.len(),
            Self::Batches(rows) => rows.len(),
        }
    }

    fn held(&self) -> u64 {
        match self {
            Self::Parquet(rows) => rows.held(),
            Self::Avro(rows) => rows.held(),
            Self::Lines(rows) => rows.held(),
            Self::Batches(rows) => rows.held(),
        }
    }

    fn take(&mut self) -> Vec<Bytes> {
        match self {
            Self::Parquet(rows) => rows.take(),
            Self::Avro(rows) => rows.take(),
            Self::Lines(rows) => rows.take(),
            Self::Batches(rows) => rows.take(),
        }
    }

    fn settle(&mut self) -> Result<(), EncodeError> {
        match self {
            Self::Parquet(rows) => rows.flush(),
            Self::Avro(rows) => rows.flush(),
            Self::Lines(rows) => rows.flush(),
            Self::Batches(rows) => rows.flush(),
        }
    }

    fn finish(self) -> Result<Vec<Bytes>, EncodeError> {
        match self {
            Self::Parquet(rows) => rows.finish(),
            Self::Avro(rows) => rows.finish(),
            Self::Lines(rows) => rows.finish(),
            Self::Batches(rows) => rows.finish(),
        }
    }
}

/// Calls `add` with the partition and offset of each record in a loaded file.
///
/// # Errors
/// The reason why the file is unreadable, as a phrase that follows its name.
pub(crate) fn offsets(
    name: &str,
    contents: Bytes,
    mut add: impl FnMut(i32, i64),
) -> Result<(), String> {
    match name.rsplit('.').next() {
        Some("jsonl" | "dead") => offsets_of_lines(&contents, add)
            .ok_or_else(|| "contains a line that the loader did not write".into()),
        Some("avro") => avro::offsets(&contents, add),
        Some("log") => {
            let partition =
                partition_of(name).ok_or("has a name that the loader did not assign")?;
            batches::offsets(contents, |offset| add(partition, offset))
        }
        _ => parquet::offsets(contents, add).map_err(|error| error.to_string()),
    }
}

/// The partition index at the start of a file name.
fn partition_of(name: &str) -> Option<i32> {
    let file = name.rsplit('/').next()?;
    file.split('-').next()?.parse().ok()
}

/// Extracts partitions and offsets from JSON lines. These fields precede all record data, so the
/// first match is the right one.
fn offsets_of_lines(contents: &Bytes, mut add: impl FnMut(i32, i64)) -> Option<()> {
    let number = |line: &[u8], name: &str| {
        let at = line
            .windows(name.len())
            .position(|part| part == name.as_bytes())?;
        let digits = line[at + name.len()..]
            .split(|byte| !byte.is_ascii_digit())
            .next()?;
        std::str::from_utf8(digits).ok()?.parse::<i64>().ok()
    };
    for line in contents
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
    {
        let partition = number(line, "\"partition\":")?;
        add(i32::try_from(partition).ok()?, number(line, "\"offset\":")?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        decode::Kind,
        encoding::Codec,
        testing::{decoder, records},
    };

    #[test]
    fn offsets_are_read_back_from_every_format_by_file_extension() {
        let bytes = decoder(Kind::Bytes);
        let formats = [
            AnyFormat::Parquet(Parquet::new(bytes.clone(), bytes.clone(), Codec::Zstd)),
            AnyFormat::Avro(Avro::new(bytes.clone(), bytes.clone(), Codec::Zstd).unwrap()),
            AnyFormat::Lines(JsonLines::new(bytes.clone(), bytes)),
            AnyFormat::Batches(Batches(Codec::Zstd)),
        ];
        for format in formats {
            let mut rows = format.begin();
            let mut file = Vec::new();
            for record in &records() {
                rows.push(record).unwrap();
                rows.flush().unwrap();
                file.extend(rows.take());
                assert_eq!(rows.held(), 0);
            }
            file.extend(rows.finish().unwrap());
            let file = file.concat();
            let name = format!(
                "t/date=2026-12-20/00003-00000000000000000007.{}",
                format.extension()
            );
            let mut found = Vec::new();
            let add = |partition, offset| found.push((partition, offset));
            offsets(&name, file.into(), add).unwrap();
            assert_eq!(found, [(3, 7), (3, 9), (3, 10)], "{name}");
            let torn = Bytes::from_static(b"{\"par");
            assert!(offsets(&name, torn, |_, _| {}).is_err(), "{name}");
        }
    }
}
