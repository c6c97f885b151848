//! What a load needs of the place where its files go.

use std::{fmt, future::Future, ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use ottla_io::Io;

/// Files that something is done with at once, where a range has many: a store may be far away.
pub(super) const MAX_CONCURRENT_OPS: usize = 16;

/// A place for files, with names of several parts (`a/b/c`). Folders come with the files in them.
pub trait Store: Clone + Send + Sync + 'static {
    /// A file that is being written.
    type File: StoreFile;

    /// Begins a file with a name that nobody has used.
    fn create(&self, name: &str) -> impl Future<Output = Result<Self::File, StoreError>> + Send;

    /// A whole small file, if it is there. What was put in place before this was asked for is found.
    fn read(&self, name: &str) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send;

    /// A part of a closed file, if the file is there.
    fn read_part(
        &self,
        name: &str,
        part: Range<u64>,
    ) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send {
        async move {
            let whole = self.read(name).await?;
            Ok(whole.map(|whole| slice(&whole, part)))
        }
    }

    /// Puts a small file in place, whole and durably, unless one of that name is there: says which. Of several that try
    /// at once one succeeds.
    fn put_new(
        &self,
        name: &str,
        contents: Bytes,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Replaces a small file durably. The loader calls this only to raise a topic's format version.
    ///
    /// An implementation should be atomic: a reader finds the old or the new contents. The default
    /// is not. It removes the file first, so a loader that starts in between, or after a crash
    /// there, is not checked against the settings of earlier loads.
    fn replace(
        &self,
        name: &str,
        contents: Bytes,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        async move {
            self.remove(name).await?;
            self.put_new(name, contents).await.map(drop)
        }
    }

    /// Whether [`Store::put_new`] rests on a condition that not every place of this kind keeps: a load tries it before it begins.
    fn needs_conditional_put_check(&self) -> bool {
        false
    }

    /// Whether [`Store::rename`] copies the file: that takes the longer the larger it is.
    fn copies(&self) -> bool {
        false
    }

    /// Gives a closed file its final name, durably. Does nothing if that was done before. Says whether the file is there.
    fn rename(&self, from: &str, to: &str)
    -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// The names of the files in a folder and below it, without the folder's own, in any order. May miss the newest; nothing
    /// if there is no such folder.
    fn list(&self, folder: &str) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Removes a file, if it is there.
    fn remove(&self, name: &str) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// A part of what is there, as far as it is there.
fn slice(whole: &Bytes, part: Range<u64>) -> Bytes {
    let at = |offset: u64| {
        usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(whole.len())
    };
    whole.slice(at(part.start)..at(part.end).max(at(part.start)))
}

/// A file that is being written. Dropped unclosed, it is left in any state.
pub trait StoreFile: Send + Sync + 'static {
    /// Adds bytes at its end.
    fn write(&mut self, pieces: Vec<Bytes>) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Ends it. It is durable and whole when this succeeds. Gives its length.
    fn close(self) -> impl Future<Output = Result<u64, StoreError>> + Send;
}

/// Does something with a store for no longer than `timeout`. A store may hang: HDFS does, on a data node that was stopped.
pub(super) async fn with_timeout<I: Io, T: Send, E: From<StoreError> + Send>(
    io: &I,
    timeout: Duration,
    step: impl Future<Output = Result<T, E>> + Send,
) -> Result<T, E> {
    match io.timeout(timeout, step).await {
        Some(outcome) => outcome,
        None => {
            let why = format!("no answer for {} s", timeout.as_secs());
            Err(StoreError::unreachable("the store", why).into())
        }
    }
}

/// How many times as long as for other steps a store has for a list, which may be of very many names, and for the copy of a file.
pub(super) const SLOW_OP_TIMEOUT_FACTOR: u32 = 10;

/// A store that has only so long for each step.
#[derive(Clone)]
pub(super) struct TimeoutStore<I, S> {
    pub(super) io: I,
    pub(super) store: S,
    pub(super) timeout: Duration,
}

impl<I: Io, S: Store> TimeoutStore<I, S> {
    async fn step<T: Send>(
        &self,
        step: impl Future<Output = Result<T, StoreError>> + Send,
    ) -> Result<T, StoreError> {
        with_timeout(&self.io, self.timeout, step).await
    }
}

impl<I: Io, S: Store> Store for TimeoutStore<I, S> {
    type File = S::File;

    async fn create(&self, name: &str) -> Result<S::File, StoreError> {
        self.step(self.store.create(name)).await
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.step(self.store.read(name)).await
    }

    async fn read_part(&self, name: &str, part: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        self.step(self.store.read_part(name, part)).await
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        self.step(self.store.put_new(name, contents)).await
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        self.step(self.store.replace(name, contents)).await
    }

    fn needs_conditional_put_check(&self) -> bool {
        self.store.needs_conditional_put_check()
    }

    fn copies(&self) -> bool {
        self.store.copies()
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let times = if self.copies() { SLOW_OP_TIMEOUT_FACTOR } else { 1 };
        with_timeout(&self.io, self.timeout * times, self.store.rename(from, to)).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let timeout = self.timeout * SLOW_OP_TIMEOUT_FACTOR;
        with_timeout(&self.io, timeout, self.store.list(folder)).await
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.step(self.store.remove(name)).await
    }
}

/// Does all of this, [`MAX_CONCURRENT_OPS`] at a time. Gives what comes of it in any order.
pub(super) async fn run_concurrently<T, E>(steps: Vec<BoxFuture<'_, Result<T, E>>>) -> Result<Vec<T>, E> {
    let steps = stream::iter(steps).buffer_unordered(MAX_CONCURRENT_OPS);
    steps.try_collect().await
}

/// Why a store did not do something. Whether it was done all the same nobody knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    /// What was asked for: a verb and a name.
    pub what: String,
    /// What the store says.
    pub why: String,
    /// Whether asking again is of no use: no such host, no access, no space.
    pub is_final: bool,
    /// Whether nobody has answered, as where the address is wrong.
    pub is_silence: bool,
}

impl StoreError {
    /// One that may go away.
    pub fn transient(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            what: what.to_string(),
            why: why.to_string(),
            is_final: false,
            is_silence: false,
        }
    }

    /// One of a store that nobody has reached.
    pub fn unreachable(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            is_silence: true,
            ..Self::transient(what, why)
        }
    }

    /// One that stays until somebody does something about it.
    pub fn permanent(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            is_final: true,
            ..Self::transient(what, why)
        }
    }

    pub(super) fn is_final(&self) -> bool {
        self.is_final
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.why)
    }
}

impl std::error::Error for StoreError {}
