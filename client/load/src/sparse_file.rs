//! Partial reads of Parquet files in a store: the footer and selected columns.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes, buf::Reader};
use ottla_client::load::{Store, StoreError};
use parquet::{
    errors::{ParquetError, Result},
    file::{
        metadata::{ParquetMetaData, ParquetMetaDataReader},
        reader::{ChunkReader, Length},
    },
};

/// The size of the first read from the file's end. It covers the loader's footers unless there are
/// very many columns.
const FOOTER_BYTES: u64 = 16 << 10;

/// The fetched byte ranges of a file, by their offsets.
pub(crate) struct SparseFile {
    len: u64,
    /// The offset of the last range, which extends to the end of the file.
    tail: u64,
    parts: BTreeMap<u64, Bytes>,
}

impl SparseFile {
    /// Reads the footer of a file of `len` bytes. Returns `None` if the file does not exist.
    pub(crate) async fn footer<S: Store>(
        store: &S,
        name: &str,
        len: u64,
    ) -> std::result::Result<Option<(ParquetMetaData, Self)>, StoreError> {
        let mut wanted = FOOTER_BYTES;
        loop {
            let tail = len.saturating_sub(wanted);
            let Some(end) = store.read_part(name, tail..len).await? else {
                return Ok(None);
            };
            match parse(&end, len) {
                Ok(footer) => {
                    let parts = BTreeMap::from([(tail, end)]);
                    return Ok(Some((footer, Self { len, tail, parts })));
                }
                Err(ParquetError::NeedMoreData(more)) if more as u64 > wanted => {
                    wanted = more as u64;
                }
                Err(error) => return Err(StoreError::permanent(format!("read {name}"), error)),
            }
        }
    }

    /// Also fetches these columns. Returns whether the file still exists.
    pub(crate) async fn read_columns<S: Store>(
        &mut self,
        store: &S,
        name: &str,
        footer: &ParquetMetaData,
        wanted: &[&str],
    ) -> std::result::Result<bool, StoreError> {
        let groups = footer.row_groups().iter();
        for column in groups.flat_map(|group| group.columns()) {
            let (start, len) = column.byte_range();
            let is_wanted = wanted.contains(&&*column.column_path().string());
            if !is_wanted || start >= self.tail {
                continue;
            }
            let Some(part) = store.read_part(name, start..start + len).await? else {
                return Ok(false);
            };
            self.parts.insert(start, part);
        }
        Ok(true)
    }
}

impl Length for SparseFile {
    fn len(&self) -> u64 {
        self.len
    }
}

impl ChunkReader for SparseFile {
    type T = Reader<Bytes>;

    fn get_read(&self, start: u64) -> Result<Reader<Bytes>> {
        let part = self.parts.range(..=start).next_back();
        let rest = part.and_then(|(at, part)| {
            let skipped = usize::try_from(start - at).ok()?;
            (skipped <= part.len()).then(|| part.slice(skipped..))
        });
        let unread = || ParquetError::EOF(format!("offset {start} was not fetched"));
        Ok(rest.ok_or_else(unread)?.reader())
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        let rest = self.get_read(start)?.into_inner();
        let part = (length <= rest.len()).then(|| rest.slice(..length));
        let unread = || ParquetError::EOF(format!("{length} bytes at {start} were not fetched"));
        part.ok_or_else(unread)
    }
}

/// Parses the footer from the last bytes of a file of `len` bytes.
fn parse(end: &Bytes, len: u64) -> Result<ParquetMetaData> {
    let mut reader = ParquetMetaDataReader::new();
    reader.try_parse_sized(end, len)?;
    reader.finish()
}

#[cfg(test)]
mod tests {
    use ottla_client::{
        consumer::ConsumerRecord,
        load::{Format as _, LocalStore, Rows as _},
    };
    use ottla_io::real;

    use super::*;
    use crate::{
        decode::Kind,
        encoding::Codec,
        parquet::{Parquet, offsets},
        testing::{decoder, records},
    };

    #[test]
    fn the_offsets_of_a_file_are_read_without_its_other_columns() {
        let bytes = || decoder(Kind::Bytes);
        let mut rows = Parquet::new(bytes(), bytes(), Codec::None).begin();
        let [record, ..] = records();
        for offset in 0..5_000 {
            let record = ConsumerRecord {
                offset,
                ..record.clone()
            };
            rows.push(&record).unwrap();
        }
        let file = Bytes::from(rows.finish().unwrap().concat());
        let folder = tempfile::tempdir().unwrap();
        let found = real::run(|io| async move {
            let (store, len) = (LocalStore::new(io, folder.path()), file.len());
            assert!(store.put_new("f", file).await.unwrap());
            let footer = SparseFile::footer(&store, "f", len as u64).await.unwrap();
            let (footer, mut parts) = footer.unwrap();
            let wanted = ["partition", "offset"];
            let read = parts.read_columns(&store, "f", &footer, &wanted).await;
            assert!(read.unwrap());
            assert!(parts.parts.values().map(Bytes::len).sum::<usize>() < len);
            let mut found = Vec::new();
            let add = |partition, offset| found.push((partition, offset));
            offsets(parts, add).unwrap();
            found
        });
        let wanted: Vec<_> = (0..5_000).map(|offset| (3, offset)).collect();
        assert_eq!(found.unwrap(), wanted);
    }
}
