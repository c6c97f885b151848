//! The stored versions of a topic's key or value columns.
//!
//! | name below `_ottla/value-columns` | contents |
//! | --- | --- |
//! | `00002.columns` | the third version |
//! | `00002.parquet` | the same in format version 1, until the migration removes it |
//! | `00000.late` | columns that a version 1 loader added during or after the migration |

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;

use super::{Store, StoreError, settings};

const CURRENT: &str = "columns";
const LEGACY: &str = "parquet";
const LATE: &str = "late";

/// Numbered versions of the columns of a topic's keys or values, shared by all its loaders.
///
/// The first loader that proposes a number defines that version. The [`Format`](super::Format)
/// chooses how a version is encoded.
#[derive(Clone, Debug)]
pub struct ColumnHistory<S> {
    store: S,
    topic: String,
    directory: String,
    /// Whether the topic's directory is known to have the current format version.
    is_current: Arc<AtomicBool>,
}

impl<S: Store> ColumnHistory<S> {
    /// The history of `part`, which is `"key"` or `"value"`.
    pub fn new(store: S, topic: &str, part: &str) -> Self {
        Self {
            store,
            topic: topic.to_owned(),
            directory: format!("{topic}/_ottla/{part}-columns"),
            is_current: Arc::default(),
        }
    }

    /// The name of a version's file, for error messages.
    #[must_use]
    pub fn name(&self, number: usize) -> String {
        self.file(number, CURRENT)
    }

    fn file(&self, number: usize, extension: &str) -> String {
        format!("{}/{number:05}.{extension}", self.directory)
    }

    /// Reads a version, before, during or after a migration. Writes nothing.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn read(&self, number: usize) -> Result<Option<Bytes>, StoreError> {
        if !self.is_current.load(Ordering::Relaxed) {
            match settings::pending_upgrade(&self.store, &self.topic).await? {
                None => self.is_current.store(true, Ordering::Relaxed),
                // A migration copies a file before it removes it, so read the old name first.
                Some(_) => {
                    if let Some(legacy) = self.store.read(&self.file(number, LEGACY)).await? {
                        return Ok(Some(legacy));
                    }
                }
            }
        }
        self.store.read(&self.name(number)).await
    }

    /// Stores a version unless it exists, and returns whether it did. Call it only from a running
    /// load, which has migrated the directory.
    ///
    /// # Errors
    /// If the store fails. The version may be stored nevertheless.
    pub async fn propose(&self, number: usize, columns: Bytes) -> Result<bool, StoreError> {
        self.store.put_new(&self.name(number), columns).await
    }

    /// Columns that a loader of format version 1 added too late to become versions. Data files
    /// may have them, so a loader should include them in its next proposal.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn late(&self) -> Result<Vec<Bytes>, StoreError> {
        let mut late = Vec::new();
        while let Some(columns) = self.store.read(&self.file(late.len(), LATE)).await? {
            late.push(columns);
        }
        Ok(late)
    }

    /// Copies the versions of format 1 to their current names, and returns how many there are.
    pub(super) async fn copy_legacy(&self) -> Result<usize, StoreError> {
        let mut number = 0;
        while let Some(columns) = self.store.read(&self.file(number, LEGACY)).await? {
            if !self.put_or_match(&self.name(number), &columns).await? {
                // Another loader has migrated the directory, and this file was written later.
                break;
            }
            number += 1;
        }
        Ok(number)
    }

    /// Removes the files of format 1. The first `copied` are removed even if a stale list omits
    /// them. A file that differs from its version is kept under a [late](Self::late) name.
    pub(super) async fn remove_legacy(&self, copied: usize) -> Result<(), StoreError> {
        let mut numbers: BTreeSet<usize> = (0..copied).collect();
        for name in self.store.list(&self.directory).await? {
            match name.split('.').collect::<Vec<_>>()[..] {
                [number, LEGACY] => numbers.extend(number.parse::<usize>()),
                // An interrupted write.
                [_, LEGACY, .., "tmp"] => {
                    let name = format!("{}/{name}", self.directory);
                    self.store.remove(&name).await?;
                }
                _ => {}
            }
        }
        for number in numbers {
            let legacy = self.file(number, LEGACY);
            let Some(columns) = self.store.read(&legacy).await? else {
                continue;
            };
            if self.store.read(&self.name(number)).await?.as_ref() != Some(&columns) {
                self.keep_late(&columns).await?;
                tracing::warn!(
                    file = legacy,
                    "a loader of format version 1 added columns after the migration; stop it, \
                     because it can give a new column another type than this loader does"
                );
            }
            self.store.remove(&legacy).await?;
        }
        Ok(())
    }

    async fn keep_late(&self, columns: &Bytes) -> Result<(), StoreError> {
        let mut number = 0;
        while !self.put_or_match(&self.file(number, LATE), columns).await? {
            number += 1;
        }
        Ok(())
    }

    /// Stores a file unless it exists. Returns whether it now has these contents.
    async fn put_or_match(&self, name: &str, contents: &Bytes) -> Result<bool, StoreError> {
        Ok(self.store.put_new(name, contents.clone()).await?
            || self.store.read(name).await?.as_ref() == Some(contents))
    }
}
