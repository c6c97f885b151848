//! The current columns of a topic's keys or values, and the protocol that changes them.
//!
//! A loader changes the columns by storing the next version in the [`Catalog`]. It may add columns
//! at any time, but may replace only a type that is not frozen. Before it commits a range, it
//! stores a version in which all columns are frozen. Both steps compete for the same number, so
//! either the new type wins and the range is read again, or the old type stays permanently.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_client::{load::StoreError, text::escape};

use super::{
    catalog::{Catalog, Version},
    columns::Node,
};

/// The columns as this process knows them. All its partitions of a topic share one.
#[derive(Debug)]
pub(super) struct SharedColumns {
    /// `"key"` or `"value"`.
    what: &'static str,
    /// `None` if no other process writes these columns.
    catalog: Option<Catalog>,
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
pub(super) struct State {
    /// Stays the same allocation while the columns are equal: files compare it by address.
    pub(super) columns: Arc<Node>,
    pub(super) frozen: Arc<Node>,
    /// How often this process saw a type replaced.
    pub(super) generation: u64,
    /// The number of the next version.
    next: usize,
}

impl SharedColumns {
    pub(super) fn new(what: &'static str, columns: Node, catalog: Option<Catalog>) -> Self {
        let state = Mutex::new(State {
            columns: Arc::new(columns),
            frozen: Arc::new(Node::UNKNOWN),
            generation: 0,
            next: 0,
        });
        Self {
            what,
            catalog,
            state,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state without a request to the store.
    pub(super) fn current(&self) -> State {
        self.lock().clone()
    }

    /// The state after reading what other loaders have stored.
    pub(super) async fn refresh(&self) -> Result<State, StoreError> {
        let next = self.lock().next;
        if let Some(catalog) = &self.catalog
            && let Some((number, version)) = catalog.newest(next).await?
        {
            self.install(number, version);
        }
        Ok(self.current())
    }

    /// Adds the columns that a loader of format version 1 wrote files with after the migration.
    pub(super) async fn include_late(&self) -> Result<(), StoreError> {
        let Some(catalog) = &self.catalog else {
            return Ok(());
        };
        let late = catalog.late().await?;
        let include = |version: &mut Version| {
            version.columns.extend(&late);
            version.frozen.extend(&late);
            Ok(())
        };
        match late.is_empty() {
            true => Ok(()),
            false => self.update(include).await,
        }
    }

    /// Applies `change` to the newest version and stores the result. Repeats both if another
    /// loader stores a version first.
    pub(super) async fn update(
        &self,
        change: impl Fn(&mut Version) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        loop {
            let old = self.refresh().await?;
            let mut new = Version {
                columns: Node::clone(&old.columns),
                frozen: Node::clone(&old.frozen),
            };
            change(&mut new)?;
            if new.columns == *old.columns && new.frozen == *old.frozen {
                return Ok(());
            }
            let is_first = match &self.catalog {
                Some(catalog) => catalog.propose(old.next, &new).await?,
                None => true,
            };
            if is_first {
                self.log_siblings(&old.columns, &new.columns);
                self.install(old.next, new);
                return Ok(());
            }
        }
    }

    /// Makes the types of all current columns permanent.
    pub(super) async fn freeze(&self) -> Result<(), StoreError> {
        let state = self.current();
        if state.frozen == state.columns {
            return Ok(());
        }
        self.update(|version| {
            version.frozen = version.columns.clone();
            Ok(())
        })
        .await
    }

    fn install(&self, number: usize, Version { columns, frozen }: Version) {
        let mut state = self.lock();
        // Another partition may have installed a newer version meanwhile.
        if number < state.next {
            return;
        }
        state.generation += u64::from(!columns.contains(&state.columns));
        if *state.columns != columns {
            state.columns = Arc::new(columns);
        }
        (state.frozen, state.next) = (Arc::new(frozen), number + 1);
    }

    fn log_siblings(&self, old: &Node, new: &Node) {
        let known = old.siblings(self.what);
        let added = new.siblings(self.what).into_iter();
        for (field, suffix) in added.filter(|sibling| !known.contains(sibling)) {
            let field = escape(&field);
            tracing::warn!(
                "column {field} cannot change its type; values that it cannot hold go to the \
                 new column {field}{suffix}, so queries must read both"
            );
        }
    }
}
