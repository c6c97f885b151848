//! The format-specific layer between table metadata and data files: manifests and schemas.

use std::error::Error;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::load::{Loaded, Store, StoreError};

/// A data file to be added to a table.
#[derive(Clone, Debug)]
pub struct TableFile<D> {
    /// The file's absolute URL.
    pub url: String,
    /// The file's entry in its decision.
    pub loaded: Loaded,
    /// Format-specific metadata, such as a Parquet footer.
    pub details: D,
}

/// A manifest to be added to the next manifest list.
#[derive(Clone, Debug)]
pub struct Manifest {
    /// The manifest's absolute URL.
    pub url: String,
    /// The manifest's size in bytes.
    pub bytes: usize,
    /// The number of data files in the manifest.
    pub files: usize,
    /// The total number of records in those files.
    pub records: u64,
    /// The ID of the snapshot that adds the files.
    pub snapshot: i64,
    /// That snapshot's sequence number.
    pub sequence: i64,
}

/// Encodes manifests, which list data files, and manifest lists. Also derives the table schema from
/// the files.
pub trait Manifests: Send + Sync {
    /// A field of the table schema.
    type Column: DeserializeOwned + PartialEq + Clone + Serialize + Send + Sync;
    /// The metadata read from a data file.
    type Details: Send + Sync;

    /// Reads a data file's metadata. Returns `None` if the file is not published yet.
    fn look<S: Store>(
        &self,
        store: &S,
        name: &str,
        file: &Loaded,
    ) -> impl Future<Output = Result<Option<Self::Details>, StoreError>> + Send;

    /// Merges a file's columns into the table schema. New columns get the field IDs after `last`.
    ///
    /// # Errors
    /// The name of a column whose types conflict or whose type is unsupported.
    fn widen(
        &self,
        known: &[Self::Column],
        file: &Self::Details,
        last: &mut i32,
    ) -> Result<Vec<Self::Column>, String>;

    /// The name mapping from field IDs to the column names in data files.
    fn names(&self, columns: &[Self::Column]) -> Value;

    /// Encodes the manifest of the files that a snapshot adds. `schema` is the schema ID and its
    /// fields.
    ///
    /// # Errors
    /// If encoding fails.
    fn manifest(
        &self,
        snapshot: i64,
        schema: (i32, &[Self::Column]),
        files: &[TableFile<Self::Details>],
    ) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>>;

    /// Encodes the manifest list `before`, if any, plus a new manifest. `parent` is the snapshot of
    /// `before`.
    ///
    /// # Errors
    /// If `before` cannot be decoded.
    fn list(
        &self,
        before: Option<&[u8]>,
        parent: Option<i64>,
        new: &Manifest,
    ) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>>;
}

/// Plain-text manifests for files without columns. Only the simulator reads them, because it is
/// built without Avro and Parquet libraries.
#[derive(Clone, Copy, Debug)]
pub struct PlainManifests;

impl Manifests for PlainManifests {
    type Column = ();
    type Details = ();

    async fn look<S: Store>(
        &self,
        store: &S,
        name: &str,
        _: &Loaded,
    ) -> Result<Option<()>, StoreError> {
        Ok(store.read(name).await?.map(drop))
    }

    fn widen(&self, known: &[()], _: &(), _: &mut i32) -> Result<Vec<()>, String> {
        Ok(known.to_vec())
    }

    fn names(&self, _: &[()]) -> Value {
        Value::Array(Vec::new())
    }

    fn manifest(
        &self,
        _: i64,
        _: (i32, &[()]),
        files: &[TableFile<()>],
    ) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
        let lines = files.iter().map(|file| format!("{}\n", file.url));
        Ok(lines.collect::<String>().into_bytes())
    }

    fn list(
        &self,
        before: Option<&[u8]>,
        _: Option<i64>,
        new: &Manifest,
    ) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
        let line = format!("{}\n", new.url);
        Ok([before.unwrap_or_default(), line.as_bytes()].concat())
    }
}
