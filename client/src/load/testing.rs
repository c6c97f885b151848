//! A store in memory, for tests.

use std::{
    collections::BTreeMap,
    future::{pending, poll_fn},
    sync::{Arc, Mutex, MutexGuard},
    task::Poll,
};

use bytes::Bytes;

use super::{Store, StoreError, StoreFile};
use crate::sync::lock;

/// What it has. Clones share it.
#[derive(Clone, Default)]
pub(super) struct MemoryStore(Arc<Mutex<MemoryState>>);

#[derive(Default)]
pub(super) struct MemoryState {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// Names of small files, in the order in which they were put in place.
    pub(super) put: Vec<String>,
    /// Files that are being written.
    pub(super) open: usize,
    /// The most that ever were.
    pub(super) most_open: usize,
    /// What the first requests for a small file are answered with, by its name.
    pub(super) failing: BTreeMap<String, Vec<StoreError>>,
    /// The error for the first `put_new` of a file, by its name.
    pub(super) failing_puts: BTreeMap<String, StoreError>,
    /// Whether a file takes the place of one that is there.
    pub(super) replaces: bool,
    /// Requests so far.
    pub(super) requests: usize,
    /// The number of one that gets no answer, and whether it is done all the same.
    pub(super) unanswered: Option<(usize, bool)>,
    /// Whether each is made twice, and the second one answered.
    pub(super) repeats: bool,
    /// Whether nothing can be read, and nobody says so.
    pub(super) hangs: bool,
    /// The names that lists give, if they are out of date.
    pub(super) listed: Option<Vec<String>>,
}

pub(super) struct MemoryFile {
    store: MemoryStore,
    name: String,
}

impl MemoryStore {
    pub(super) fn inner(&self) -> MutexGuard<'_, MemoryState> {
        lock(&self.0)
    }

    fn fail(&self, name: &str) -> Result<(), StoreError> {
        let error = self.inner().failing.get_mut(name).and_then(Vec::pop);
        error.map_or(Ok(()), Err)
    }

    /// Does what a request asks for, and answers it, or not.
    fn answer<T>(&self, act: impl Fn(&mut MemoryState) -> T) -> Result<T, StoreError> {
        let mut inner = self.inner();
        inner.requests += 1;
        let number = inner.requests;
        let unanswered = inner.unanswered.filter(|(which, _)| *which == number);
        if inner.repeats || matches!(unanswered, Some((_, true))) {
            act(&mut inner);
        }
        match unanswered {
            Some(_) => Err(StoreError::transient("ask", "no answer came")),
            None => Ok(act(&mut inner)),
        }
    }
}

impl Store for MemoryStore {
    type File = MemoryFile;

    async fn create(&self, name: &str) -> Result<MemoryFile, StoreError> {
        let mut inner = self.inner();
        inner.open += 1;
        inner.most_open = inner.most_open.max(inner.open);
        inner.files.insert(name.to_owned(), Vec::new());
        Ok(MemoryFile {
            store: self.clone(),
            name: name.to_owned(),
        })
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        if self.inner().hangs {
            pending::<()>().await;
        }
        self.fail(name)?;
        self.answer(|inner| inner.files.get(name).cloned().map(Bytes::from))
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        self.fail(name)?;
        if let Some(error) = self.inner().failing_puts.remove(name) {
            return Err(error);
        }
        self.answer(|inner| {
            let is_new = inner.replaces || !inner.files.contains_key(name);
            if is_new {
                inner.files.insert(name.to_owned(), contents.to_vec());
                inner.put.push(name.to_owned());
            }
            is_new
        })
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        self.answer(|inner| drop(inner.files.insert(name.to_owned(), contents.to_vec())))
    }

    fn needs_conditional_put_check(&self) -> bool {
        true
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        self.answer(|inner| {
            let file = inner.files.remove(from);
            inner.files.extend(file.map(|file| (to.to_owned(), file)));
            inner.files.contains_key(to)
        })
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let below = |name: &String| Some(name.strip_prefix(folder)?.strip_prefix('/')?.to_owned());
        self.answer(|inner| match &inner.listed {
            Some(names) => names.iter().filter_map(below).collect(),
            None => inner.files.keys().filter_map(below).collect(),
        })
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.answer(|inner| drop(inner.files.remove(name)))
    }
}

impl StoreFile for MemoryFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        let mut inner = self.store.inner();
        let file = inner.files.entry(self.name.clone()).or_default();
        pieces
            .iter()
            .for_each(|piece| file.extend_from_slice(piece));
        Ok(())
    }

    async fn close(self) -> Result<u64, StoreError> {
        let mut has_waited = false;
        // Whoever else can go on does so first.
        poll_fn(|context| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await;
        let mut inner = self.store.inner();
        inner.open -= 1;
        Ok(inner.files.get(&self.name).map_or(0, Vec::len) as u64)
    }
}
