//! A cluster's part of the object store: its requests, their timeout and their counters.

use std::{
    io::{Error, ErrorKind, Result},
    ops::Range,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ottla_core::{
    log::remote::{Pace, claim::Owner, names},
    time::Instant,
};
use ottla_io::{
    Io,
    objects::{ObjectStore, ObjectWriter, Version},
};
use tokio::sync::{Notify, OnceCell};

use super::lock;

/// The requests in flight for manifests, listings and deletes. After a failover, thousands of
/// partitions start at once.
const CONTROL_REQUESTS_MAX: usize = 32;

/// An outage fails every partition's requests. The log gets one failure in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Google Cloud Storage and others accept one write a second to a name. A throttled write is
/// repeated after this time, a few times.
const THROTTLED_PAUSE: Duration = Duration::from_millis(1100);
const THROTTLED_RETRIES: usize = 4;

/// The request timeouts without a slow upload after which more uploads are tried at once.
const QUICK_TIMEOUTS: u32 = 10;

/// A kind of request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// Reads records, an index or a producer snapshot.
    Fetch,
    /// Writes a part of a segment.
    Copy,
    /// Reads a manifest or the owner.
    Load,
    /// Writes a manifest or the owner.
    Commit,
    List,
    Delete,
}

impl Operation {
    pub(crate) const ALL: [Self; 6] = [
        Self::Fetch,
        Self::Copy,
        Self::Load,
        Self::Commit,
        Self::List,
        Self::Delete,
    ];

    pub(crate) fn name(self) -> &'static str {
        ["fetch", "copy", "load", "commit", "list", "delete"][self as usize]
    }
}

/// The totals of one [`Operation`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) requests: AtomicU64,
    pub(crate) errors: AtomicU64,
    pub(crate) bytes: AtomicU64,
}

/// Every failure is counted and logged here, so callers only retry.
pub(crate) struct Store<I> {
    io: I,
    objects: Arc<dyn ObjectStore>,
    prefix: String,
    timeout: Duration,
    control_requests: Slots,
    copy_requests: Slots,
    /// With the time at which a request of an upload last exceeded the timeout.
    pace: Mutex<(Pace, Instant)>,
    counters: [Counters; Operation::ALL.len()],
    warned_at: Mutex<Option<Instant>>,
    has_passed_probe: OnceCell<()>,
}

impl<I: Io> Store<I> {
    pub(super) fn new(
        io: I,
        objects: Arc<dyn ObjectStore>,
        cluster_id: &str,
        timeout: Duration,
    ) -> Self {
        Self {
            io,
            objects,
            prefix: names::cluster_directory(cluster_id),
            timeout,
            control_requests: Slots::default(),
            copy_requests: Slots::default(),
            pace: Mutex::default(),
            counters: Default::default(),
            warned_at: Mutex::default(),
            has_passed_probe: OnceCell::new(),
        }
    }

    pub(crate) fn counters(&self, operation: Operation) -> &Counters {
        &self.counters[operation as usize]
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.timeout
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    fn count_bytes(&self, operation: Operation, bytes: usize) {
        self.counters(operation)
            .bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts and logs a failure.
    pub(crate) fn report(&self, operation: Operation, name: &str, error: Error) -> Error {
        self.counters(operation)
            .errors
            .fetch_add(1, Ordering::Relaxed);
        let (now, mut warned_at) = (self.io.now().monotonic, lock(&self.warned_at));
        let (operation, object) = (operation.name(), self.path(name));
        if warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            *warned_at = Some(now);
            tracing::warn!(operation, object, %error, "tiered storage has failed; retrying");
        } else {
            tracing::debug!(operation, object, %error, "tiered storage has failed; retrying");
        }
        error
    }

    async fn perform<'a, T: Send>(
        &self,
        operation: Operation,
        name: &str,
        request: impl FnOnce() -> BoxFuture<'a, Result<T>> + Send,
    ) -> Result<T> {
        let _slot = match operation {
            // Their callers have their own limits.
            Operation::Fetch | Operation::Copy => None,
            _ => Some(self.control_requests.acquire(CONTROL_REQUESTS_MAX).await),
        };
        self.counters(operation)
            .requests
            .fetch_add(1, Ordering::Relaxed);
        let result = match operation {
            Operation::Copy => self.transfer(request()).await,
            _ => self.io.timeout(self.timeout, request()).await,
        };
        let result = result.unwrap_or_else(|| Err(ErrorKind::TimedOut.into()));
        result.map_err(|error| self.report(operation, name, error))
    }

    pub(super) fn pace(&self) -> Pace {
        lock(&self.pace).0
    }

    /// Gives a request of an upload the time that its share of a slow link needs.
    async fn transfer<T: Send>(&self, mut request: BoxFuture<'_, Result<T>>) -> Option<Result<T>> {
        let (_slot, pace) = (self.copy_requests.acquire(usize::MAX).await, self.pace());
        let (mut elapsed, mut in_flight, mut result) = (0, 0, None);
        while result.is_none() && elapsed < pace.timeouts(in_flight) {
            in_flight = in_flight.max(self.copy_requests.used.load(Ordering::Relaxed));
            result = self.io.timeout(self.timeout, &mut request).await;
            if result.is_none() {
                in_flight = in_flight.max(self.copy_requests.used.load(Ordering::Relaxed));
                lock(&self.pace).1 = self.io.now().monotonic;
                elapsed += 1;
            }
        }
        if elapsed > 0 && !matches!(result, Some(Ok(_))) {
            lock(&self.pace).0.on_timeout(pace);
        }
        result
    }

    /// Repeats a write while the store throttles it.
    fn retry_throttled<'a, T: Send + 'a>(
        &'a self,
        request: impl Fn() -> BoxFuture<'a, Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            for _ in 0..THROTTLED_RETRIES {
                match request().await {
                    Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
                    result => return result,
                }
                self.io.sleep(THROTTLED_PAUSE).await;
            }
            request().await
        })
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<(Bytes, Version)>> {
        let path = self.path(name);
        let found = self
            .perform(Operation::Load, name, || self.objects.get(&path))
            .await?;
        self.count_bytes(Operation::Load, found.as_ref().map_or(0, |it| it.0.len()));
        Ok(found)
    }

    pub(super) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let path = self.path(name);
        let bytes = self
            .perform(Operation::Fetch, name, || {
                self.objects.get_range(&path, range)
            })
            .await?;
        self.count_bytes(Operation::Fetch, bytes.len());
        Ok(bytes)
    }

    pub(crate) async fn put_if(
        &self,
        name: &str,
        contents: Bytes,
        expected: Option<&Version>,
    ) -> Result<Option<Version>> {
        let path = self.path(name);
        self.count_bytes(Operation::Commit, contents.len());
        self.perform(Operation::Commit, name, || {
            self.retry_throttled(|| self.objects.put_if(&path, contents.clone(), expected))
        })
        .await
    }

    pub(super) async fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>> {
        let path = self.path(name);
        self.perform(Operation::Copy, name, || self.objects.create(&path))
            .await
    }

    pub(super) async fn write(
        &self,
        name: &str,
        writer: &mut dyn ObjectWriter,
        bytes: Bytes,
    ) -> Result<()> {
        self.count_bytes(Operation::Copy, bytes.len());
        self.perform(Operation::Copy, name, || writer.write(bytes))
            .await
    }

    pub(super) async fn finish(&self, name: &str, writer: Box<dyn ObjectWriter>) -> Result<()> {
        self.perform(Operation::Copy, name, || writer.finish())
            .await?;
        let (pace, slow_at) = &mut *lock(&self.pace);
        if self.io.now().monotonic.since(*slow_at) > QUICK_TIMEOUTS * self.timeout {
            pace.on_quick_success();
        }
        Ok(())
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<String>> {
        let path = self.path(directory);
        self.perform(Operation::List, directory, || self.objects.list(&path))
            .await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let path = self.path(name);
        self.perform(Operation::Delete, name, || {
            self.retry_throttled(|| self.objects.delete(&path))
        })
        .await
    }

    /// Deletes objects of `directory`, a few at a time, up to the first failure.
    pub(crate) async fn delete_all(&self, directory: &str, names: &[String]) -> Result<()> {
        for some in names.chunks(CONTROL_REQUESTS_MAX / 4) {
            let names: Vec<_> = some
                .iter()
                .map(|name| format!("{directory}/{name}"))
                .collect();
            futures_util::future::try_join_all(names.iter().map(|it| self.delete(it))).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_directory(&self, directory: &str) -> Result<()> {
        let path = self.path(directory);
        self.perform(Operation::Delete, directory, || {
            self.objects.remove_directory(&path)
        })
        .await
    }

    /// Reads the owner, which a new store lacks. It writes nothing, but also fails if a write has
    /// failed and [`Self::probe`] has never passed.
    pub(crate) async fn check(&self) -> Result<Option<Owner>> {
        let owner = self.get(names::OWNER).await?;
        let errors = &self.counters(Operation::Commit).errors;
        if errors.load(Ordering::Relaxed) > 0 && !self.has_passed_probe.initialized() {
            return Err(Error::other(
                "its last write test failed, and its log says why",
            ));
        }
        Ok(owner.map(|it| Owner::decode(&it.0)))
    }

    /// Succeeds once the store has shown that it enforces the conditions of a write. Some
    /// S3-compatible stores ignore them, and a deposed leader could then overwrite a manifest.
    pub(crate) async fn probe(&self, node_id: i32) -> Result<()> {
        let probe = || async {
            let name = names::probe(node_id);
            let put =
                |expected| self.put_if(&name, self.io.random_u64().to_string().into(), expected);
            let conflict = || {
                self.report(
                    Operation::Commit,
                    &name,
                    Error::other("a conditional write has failed"),
                )
            };
            let old = self.get(&name).await?.map(|it| it.1);
            let first = put(old.as_ref()).await?.ok_or_else(conflict)?;
            put(Some(&first)).await?.ok_or_else(conflict)?;
            if put(Some(&first)).await?.is_some() || put(None).await?.is_some() {
                let why = "the store ignores conditional writes (If-Match, If-None-Match), which tiered storage needs";
                return Err(self.report(Operation::Commit, &name, Error::other(why)));
            }
            self.delete(&name).await
        };
        self.has_passed_probe.get_or_try_init(probe).await.copied()
    }
}

/// A semaphore whose limit may change.
#[derive(Debug, Default)]
pub(super) struct Slots {
    used: AtomicUsize,
    released: Notify,
}

pub(super) struct Slot<'a>(&'a Slots);

impl Slots {
    pub(super) async fn acquire(&self, limit: usize) -> Slot<'_> {
        let take = |used| (used < limit).then_some(used + 1);
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            if self
                .used
                .try_update(Ordering::AcqRel, Ordering::Acquire, take)
                .is_ok()
            {
                return Slot(self);
            }
            released.await;
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::AcqRel);
        self.0.released.notify_one();
    }
}
