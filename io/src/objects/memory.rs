//! An object store in memory, for tests and temporary clusters.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, Result},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};

use super::{ObjectStore, ObjectWriter, Version, version_of};

/// Clones share the objects. Each call takes effect before it returns its future.
#[derive(Clone, Default)]
pub struct MemoryStore(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl std::fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

impl MemoryStore {
    /// The objects by name.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ObjectStore for MemoryStore {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, Version)>>> {
        let found = self
            .objects()
            .get(name)
            .map(|it| (it.clone(), version_of(it)));
        Box::pin(ready(Ok(found)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        let part = |it: &Bytes| {
            it.slice(it.len().min(range.start as usize)..it.len().min(range.end as usize))
        };
        let found = self.objects().get(name).map(part);
        Box::pin(ready(found.ok_or_else(|| ErrorKind::NotFound.into())))
    }

    fn put_if<'a>(
        &'a self,
        name: &'a str,
        contents: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<Option<Version>>> {
        let mut objects = self.objects();
        let is_expected = objects.get(name).map(|it| version_of(it)).as_ref() == expected;
        let version = is_expected.then(|| version_of(&contents));
        if is_expected {
            objects.insert(name.to_owned(), contents);
        }
        Box::pin(ready(Ok(version)))
    }

    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Box<dyn ObjectWriter>>> {
        let writer = Writer {
            store: self.clone(),
            name: name.to_owned(),
            pieces: Vec::new(),
        };
        Box::pin(ready(Ok(Box::new(writer) as _)))
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        let (prefix, objects) = (format!("{directory}/"), self.objects());
        let names = objects
            .range(prefix.clone()..)
            .map_while(|(name, _)| name.strip_prefix(&prefix));
        Box::pin(ready(Ok(names.map(str::to_owned).collect())))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.objects().remove(name);
        Box::pin(ready(Ok(())))
    }
}

struct Writer {
    store: MemoryStore,
    name: String,
    pieces: Vec<Bytes>,
}

impl ObjectWriter for Writer {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        self.pieces.push(bytes);
        Box::pin(ready(Ok(())))
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        self.store
            .objects()
            .insert(self.name, self.pieces.concat().into());
        Box::pin(ready(Ok(())))
    }
}
