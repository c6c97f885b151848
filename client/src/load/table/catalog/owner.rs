//! Keeps one table for each directory, and one directory for each table. Purging a second table
//! over the same files, or expiring its snapshots, would delete the data of the first.
//!
//! Before a table in a catalog gets its first file, the loader claims the directory for it with a
//! put-if-absent of the load ID, `RANDOM@TABLE-UUID`. Each append copies that ID to a property. IDs
//! of earlier releases have no UUID, so only the property shows their table.
//!
//! | the directory has | accepted table |
//! | --- | --- |
//! | an ID | the one that it names, unless that has another ID |
//! | no ID, but a table without a catalog | that one, once it is registered |
//! | neither | a new one, or any without an ID and offsets |

use ottla_io::Io;

use super::{Manifests, Metadata, Table, TableCatalog, TableError, offsets};
use crate::load::{Store, StoreError};

/// The table property that identifies the load whose offsets the table has.
pub(super) const LOAD_ID: &str = "ottla.load-id";
/// The file with that ID, relative to the topic's directory. It is removed with the decisions.
const LOAD_ID_FILE: &str = "_ottla/id";

/// Whether a directory with this load ID is claimed for `table`.
fn is_claimed_for<C>(id: &str, table: &Metadata<C>) -> bool {
    match id.split_once('@') {
        Some((_, uuid)) => uuid == table.table_uuid,
        None => table.properties.get(LOAD_ID).is_some_and(|it| it == id),
    }
}

impl<I: Io, S: Store, M: Manifests, C: TableCatalog> Table<I, S, M, C> {
    /// Applies the module's table.
    pub(super) async fn check_owner(
        &self,
        catalog: &C,
        table: &Metadata<M::Column>,
    ) -> Result<(), TableError> {
        let stored = self.stored_load_id().await?;
        match (stored.as_ref(), table.properties.get(LOAD_ID)) {
            (stored, Some(id)) if stored != Some(id) => Err(self.other_load(catalog)),
            (Some(id), _) if is_claimed_for(id, table) => Ok(()),
            (Some(_), _) => Err(self.second_table(catalog)),
            (None, _) => match self.newest().await? {
                Some(own) if own.metadata.table_uuid == table.table_uuid => Ok(()),
                _ if !offsets(Some(table))?.is_empty() => Err(self.other_load(catalog)),
                Some(_) => Err(TableError::State {
                    name: catalog.to_string(),
                    why: format!(
                        "the files belong to the table in {}; name a table that does not exist, \
                         and the loader registers that one",
                        self.location()
                    ),
                }),
                None => Ok(()),
            },
        }
    }

    /// Rejects a commit without a catalog once the directory has a table in one.
    pub(in crate::load::table) async fn check_unclaimed(&self) -> Result<(), TableError> {
        if self.stored_load_id().await?.is_none() {
            return Ok(());
        }
        Err(TableError::State {
            name: self.url(&self.topic),
            why: format!(
                "its table is in a catalog; pass --catalog, or remove {LOAD_ID_FILE} if that \
                 table was dropped"
            ),
        })
    }

    /// Claims the directory for `table`, unless it is claimed already. Returns the load ID.
    pub(super) async fn claim(
        &self,
        catalog: &C,
        table: &Metadata<M::Column>,
    ) -> Result<String, TableError> {
        let name = format!("{}/{LOAD_ID_FILE}", self.topic);
        let mut stored = self.stored_load_id().await?;
        if stored.is_none() {
            let [high, low] = [self.io.random_u64(), self.io.random_u64()];
            let id = format!("{high:016x}{low:016x}@{}\n", table.table_uuid);
            self.store.put_new(&name, id.into()).await?;
            // A concurrent loader may have stored its ID first.
            stored = self.stored_load_id().await?;
        }
        let why = "the file is missing right after it was written";
        let id = stored.ok_or_else(|| StoreError::transient(format!("read {name}"), why))?;
        match is_claimed_for(&id, table) {
            true => Ok(id),
            false => Err(self.second_table(catalog)),
        }
    }

    pub(super) async fn stored_load_id(&self) -> Result<Option<String>, StoreError> {
        let name = format!("{}/{LOAD_ID_FILE}", self.topic);
        let stored = self.store.read(&name).await?;
        Ok(stored.map(|id| String::from_utf8_lossy(&id).trim().to_owned()))
    }

    pub(super) fn second_table(&self, catalog: &C) -> TableError {
        TableError::State {
            name: catalog.to_string(),
            why: format!(
                "the files in {} belong to another table; name that one with --catalog, \
                 --warehouse, --namespace and --table-name, or remove {LOAD_ID_FILE} if it was \
                 dropped",
                self.url(&self.topic)
            ),
        }
    }

    fn other_load(&self, catalog: &C) -> TableError {
        TableError::State {
            name: catalog.to_string(),
            why: format!(
                "the table has the records of another load than {}; use another table, or drop \
                 this one if that load was deleted",
                self.url(&self.topic)
            ),
        }
    }
}
