//! The interface to the storage system that holds the loaded files.

use std::{fmt, future::Future, ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use ottla_io::Io;

/// The concurrency of operations on a range's files, which hides the latency of a remote store.
pub(super) const MAX_CONCURRENT_OPS: usize = 16;

/// A file store with `/`-separated paths. Directories are created implicitly.
pub trait Store: Clone + Send + Sync + 'static {
    /// The writer that [`Store::create`] returns.
    type File: StoreFile;

    /// Creates a file. The caller never reuses a name.
    fn create(&self, name: &str) -> impl Future<Output = Result<Self::File, StoreError>> + Send;

    /// Reads a whole small file, or returns `None` if it does not exist. A read must see every
    /// write that completed before it.
    fn read(&self, name: &str) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send;

    /// Reads a byte range of a closed file, or returns `None` if the file does not exist.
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

    /// Writes a small file atomically and durably unless it exists, and returns whether it did.
    /// Exactly one of several concurrent calls succeeds.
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

    /// Whether some stores of this kind ignore the condition of [`Store::put_new`]. If so, a load
    /// tests it at start-up.
    fn needs_conditional_put_check(&self) -> bool {
        #[allow(deprecated, reason = "existing stores override the released name")]
        self.must_be_tried()
    }

    #[deprecated(note = "use `needs_conditional_put_check`")]
    #[doc(hidden)]
    fn must_be_tried(&self) -> bool {
        false
    }

    /// Whether [`Store::rename`] copies the file, so that its duration grows with the file size.
    fn copies(&self) -> bool {
        false
    }

    /// Renames a closed file durably and idempotently. Returns whether the target exists.
    fn rename(&self, from: &str, to: &str)
    -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Lists a directory recursively, with relative paths in any order. The listing may omit recent
    /// files, and is empty for a missing directory.
    fn list(&self, directory: &str)
    -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Removes a file. A missing file is not an error.
    fn remove(&self, name: &str) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// Slices `whole`, clamping the range to its length.
fn slice(whole: &Bytes, part: Range<u64>) -> Bytes {
    let at = |offset: u64| {
        usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(whole.len())
    };
    whole.slice(at(part.start)..at(part.end).max(at(part.start)))
}

/// A file that is being written. Its state is undefined if it is dropped before it is closed.
pub trait StoreFile: Send + Sync + 'static {
    /// Appends bytes to the file.
    fn write(&mut self, pieces: Vec<Bytes>) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Closes the file and returns its size. On success the file is complete and durable.
    fn close(self) -> impl Future<Output = Result<u64, StoreError>> + Send;
}

/// Runs a store operation with a timeout. HDFS, for example, hangs on a paused DataNode.
pub(super) async fn with_timeout<I: Io, T: Send, E: From<StoreError> + Send>(
    io: &I,
    timeout: Duration,
    step: impl Future<Output = Result<T, E>> + Send,
) -> Result<T, E> {
    match io.timeout(timeout, step).await {
        Some(outcome) => outcome,
        None => {
            let why = format!("timed out after {} s", timeout.as_secs());
            Err(StoreError::unreachable("the store", why).into())
        }
    }
}

/// The timeout multiplier for listings, which can be very long, and for file copies.
pub(super) const SLOW_OP_TIMEOUT_FACTOR: u32 = 10;

/// Applies a timeout to each operation of a store.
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
        let times = if self.copies() {
            SLOW_OP_TIMEOUT_FACTOR
        } else {
            1
        };
        with_timeout(&self.io, self.timeout * times, self.store.rename(from, to)).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let timeout = self.timeout * SLOW_OP_TIMEOUT_FACTOR;
        with_timeout(&self.io, timeout, self.store.list(directory)).await
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.step(self.store.remove(name)).await
    }
}

/// Runs up to [`MAX_CONCURRENT_OPS`] futures at a time. Returns their results in any order.
pub(super) async fn run_concurrently<T, E>(
    steps: Vec<BoxFuture<'_, Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let steps = stream::iter(steps).buffer_unordered(MAX_CONCURRENT_OPS);
    steps.try_collect().await
}

/// A failed store operation. The operation may have taken effect nevertheless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    /// The operation: a verb and a path.
    pub what: String,
    /// The store's error message.
    pub why: String,
    /// Whether the error is permanent, such as an unknown host, denied access or a full disk.
    pub is_final: bool,
    /// Whether the store did not respond, as with a wrong address.
    pub is_silence: bool,
}

impl StoreError {
    /// An error that a retry may resolve.
    pub fn transient(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            what: what.to_string(),
            why: why.to_string(),
            is_final: false,
            is_silence: false,
        }
    }

    /// A transient error for a store that did not respond.
    pub fn unreachable(what: impl fmt::Display, why: impl fmt::Display) -> Self {
        Self {
            is_silence: true,
            ..Self::transient(what, why)
        }
    }

    /// An error that persists until an operator acts.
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
