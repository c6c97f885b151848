//! What a table says of a file: how many records it has, and between which values, so that readers skip it.

use ottla_client::load::{Loaded, Store, StoreError};
use parquet::{
    file::{metadata::ParquetMetaData, statistics::Statistics},
    schema::types::TypePtr,
};

use super::columns::Field;
use crate::sparse_file::SparseFile;

/// What stands at a file's end.
pub(crate) struct Footer(ParquetMetaData);

impl Footer {
    /// Looks at it; none if the file does not have its name yet.
    pub(super) async fn look<S: Store>(
        store: &S,
        name: &str,
        file: &Loaded,
    ) -> Result<Option<Self>, StoreError> {
        let Some((footer, _)) = SparseFile::footer(store, name, file.bytes).await? else {
            return Ok(None);
        };
        if count(footer.file_metadata().num_rows()) != file.records {
            let why = "it has not as many records as were written";
            return Err(StoreError::permanent(format!("read {name}"), why));
        }
        Ok(Some(Self(footer)))
    }

    pub(super) fn columns(&self) -> &[TypePtr] {
        self.0.file_metadata().schema().get_fields()
    }

    /// Where its row groups begin, so that several readers can share it.
    pub(super) fn groups_at(&self) -> impl Iterator<Item = i64> {
        let groups = self.0.row_groups().iter();
        groups.map(|group| group.column(0).byte_range().0.cast_signed())
    }

    /// The least and the greatest values that it says of its columns, by the columns' numbers in the table.
    pub(super) fn bounds(&self, fields: &[Field]) -> [Vec<(i32, Vec<u8>)>; 2] {
        let mut bounds = [Vec::new(), Vec::new()];
        for field in fields {
            let groups = self.0.row_groups().iter();
            let columns = groups.flat_map(|group| group.columns());
            let found =
                columns.filter(|column| column.column_path().parts() == [field.name.as_str()]);
            let found: Option<Vec<_>> = found
                .map(|column| Bound::of(column.statistics()?))
                .collect();
            let found = found.unwrap_or_default();
            let least = found.iter().min_by_key(|bound| bound.least);
            let greatest = found.iter().max_by_key(|bound| bound.greatest);
            bounds[0].extend(least.map(|bound| (field.id, bound.bytes(bound.least))));
            bounds[1].extend(greatest.map(|bound| (field.id, bound.bytes(bound.greatest))));
        }
        bounds
    }
}

/// What a row group says of a column of numbers.
struct Bound {
    least: i64,
    greatest: i64,
    is_long: bool,
}

impl Bound {
    fn of(statistics: &Statistics) -> Option<Self> {
        let (least, greatest, is_long) = match statistics {
            Statistics::Int32(of) => ((*of.min_opt()?).into(), (*of.max_opt()?).into(), false),
            Statistics::Int64(of) => (*of.min_opt()?, *of.max_opt()?, true),
            _ => return None,
        };
        Some(Self {
            least,
            greatest,
            is_long,
        })
    }

    /// As tables have single values: of the type that the column had when the file was written.
    fn bytes(&self, value: i64) -> Vec<u8> {
        let bytes = value.to_le_bytes();
        match self.is_long {
            true => bytes.to_vec(),
            false => bytes[..4].to_vec(),
        }
    }
}

fn count(rows: i64) -> u64 {
    u64::try_from(rows).unwrap_or(0)
}
