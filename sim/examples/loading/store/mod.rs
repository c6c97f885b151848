//! A simulated remote store, such as HDFS or a bucket. A client may not learn a request's outcome.

mod backend;
mod faults;
pub(crate) mod layout;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use ottla_client::load::{Store, StoreError, StoreFile};
use ottla_core::time::Instant;
use ottla_io::{Clock, Random, Spawn};
use ottla_sim::{app::SimIo, random::SimRandom};

pub(crate) use self::{
    backend::{Backend, File, StoreState},
    faults::LATE_MAX,
};
use self::{
    backend::{Change, Commit, LEASE},
    faults::RequestFault,
    layout::is_data_file,
};
use crate::{marks, setting::TOPIC};

/// Longer than any client timeout.
const HANG_DURATION: Duration = Duration::from_secs(30);

impl Backend {
    /// Stores a file at once and without faults, unless it exists.
    pub(crate) fn insert(&self, name: String, contents: Bytes, now: Instant) {
        self.at(now).apply(&Change::PutNew(name, contents), 0, now);
    }

    /// Copies the topic's files from another store.
    pub(crate) async fn copy(&self, from: &impl Store) -> Result<(), StoreError> {
        for name in from.list(TOPIC).await? {
            let name = format!("{TOPIC}/{name}");
            if let Some(contents) = from.read(&name).await? {
                self.insert(name, contents, Instant::default());
            }
        }
        Ok(())
    }
}

/// A process's client for the store.
#[derive(Clone)]
pub(crate) struct RemoteStore {
    io: SimIo,
    backend: Backend,
    /// Identifies the process to the store.
    owner: u64,
}

impl RemoteStore {
    pub(crate) fn new(io: SimIo, backend: Backend) -> Self {
        let owner = io.random_u64();
        Self { io, backend, owner }
    }

    fn now(&self) -> Instant {
        self.io.now().monotonic
    }

    /// Simulates a request's latency and chooses its outcome.
    async fn send_request(&self) -> RequestFault {
        let mut random = SimRandom::new(self.io.random_u64(), "request");
        let is_fault_free = self.backend.at(self.now()).is_fault_free(self.now());
        let takes = match random.chance(1, 32) {
            // Fast, so that loads with many small files finish.
            _ if is_fault_free => 200..=2_000,
            // Slow, but within the timeout.
            true => 50_000..=900_000,
            false => 200..=20_000,
        };
        self.io.sleep(random.micros(takes)).await;
        let now = self.now();
        self.backend.at(now).fault(now, &mut random)
    }

    /// Delivers the response for `what`, or hangs if it is lost.
    async fn respond(&self, what: &str, fault: RequestFault) -> Result<(), StoreError> {
        match fault {
            RequestFault::Good | RequestFault::Duplicated => Ok(()),
            RequestFault::Rejected => Err(StoreError::transient(what, "the store is busy")),
            RequestFault::AppliedWithError => {
                Err(StoreError::transient(what, "the connection was reset"))
            }
            RequestFault::Lost | RequestFault::ResponseLost | RequestFault::Delayed(_) => {
                self.io.sleep(HANG_DURATION).await;
                Err(StoreError::transient(what, "timed out"))
            }
        }
    }

    /// Sends a mutation. Returns whether it took effect.
    async fn change(&self, change: Change) -> Result<bool, StoreError> {
        let fault = self.send_request().await;
        let done = self.apply(&change, fault);
        self.respond(change.name(), fault).await.map(|()| done)
    }

    /// Renews a file's lease in the background while it is open, as HDFS clients do. A paused
    /// process does not renew.
    async fn renew_lease(self, file: Weak<str>) {
        loop {
            self.io.sleep(LEASE / 3).await;
            let Some(name) = file.upgrade() else { return };
            let now = self.now();
            self.backend.at(now).renew_lease(&name, now);
        }
    }

    fn apply(&self, change: &Change, fault: RequestFault) -> bool {
        let (now, owner) = (self.now(), self.owner);
        let mut stored = self.backend.at(now);
        let done = match fault {
            RequestFault::Rejected | RequestFault::Lost => false,
            RequestFault::Delayed(by) => {
                stored.send(now.after(by), change.clone(), owner);
                return false;
            }
            RequestFault::Duplicated if !matches!(change, Change::Create(_)) => {
                stored.apply(change, owner, now);
                stored.apply(change, owner, now)
            }
            _ => stored.apply(change, owner, now),
        };
        let is_unacknowledged = done
            && matches!(
                fault,
                RequestFault::ResponseLost | RequestFault::AppliedWithError
            );
        match change.commits() {
            Some(Commit::Decision) if is_unacknowledged => marks::COMMIT_RESPONSE_LOST.reach(),
            Some(Commit::Decision) if fault == RequestFault::Lost => marks::COMMIT_LOST.reach(),
            Some(Commit::State) if is_unacknowledged => marks::TABLE_RESPONSE_LOST.reach(),
            _ => {}
        }
        done
    }
}

impl Store for RemoteStore {
    type File = RemoteFile;

    async fn create(&self, name: &str) -> Result<RemoteFile, StoreError> {
        self.change(Change::Create(name.to_owned())).await?;
        let name: Arc<str> = Arc::from(name);
        let renewing = self.clone().renew_lease(Arc::downgrade(&name));
        self.io.spawn_detached("lease", Box::pin(renewing));
        Ok(RemoteFile {
            remote: self.clone(),
            name,
            written: 0,
        })
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let fault = self.send_request().await;
        self.respond(name, fault).await?;
        let stored = self.backend.at(self.now());
        let file = stored.files.get(name);
        if file.is_none() && is_data_file(name) {
            marks::UNPUBLISHED_FILE.reach();
        }
        Ok(file.map(|file| file.contents.clone().into()))
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        self.change(Change::PutNew(name.to_owned(), contents)).await
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        let change = Change::Replace(name.to_owned(), contents);
        self.change(change).await.map(drop)
    }

    fn needs_conditional_put_check(&self) -> bool {
        true
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let change = Change::Rename(from.to_owned(), to.to_owned());
        self.change(change).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let fault = self.send_request().await;
        self.respond(directory, fault).await?;
        // Half of the listings are up to date.
        let lag = (self.io.random_u64() % 6_000).saturating_sub(3_000);
        let now = self.now();
        let stored = self.backend.at(now);
        Ok(stored.list(directory, now, Duration::from_millis(lag)))
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let change = Change::Remove(name.to_owned());
        self.change(change).await.map(drop)
    }
}

/// A file that is being written.
pub(crate) struct RemoteFile {
    remote: RemoteStore,
    name: Arc<str>,
    written: usize,
}

impl RemoteFile {
    /// Applies `act` to the stored file, if it exists and its lease is valid.
    fn with<T>(&self, act: impl FnOnce(&mut File) -> T) -> Result<T, StoreError> {
        let mut stored = self.remote.backend.at(self.remote.now());
        match stored.files.get_mut(&*self.name) {
            Some(file) if file.lease_expired => {
                marks::LEASE_LOST.reach();
                Err(StoreError::transient(&self.name, "the lease has expired"))
            }
            Some(file) => Ok(act(file)),
            None => {
                marks::GONE_WHILE_WRITTEN.reach();
                Err(StoreError::transient(&self.name, "the file was removed"))
            }
        }
    }
}

impl StoreFile for RemoteFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        let fault = self.remote.send_request().await;
        let all = pieces.concat();
        let (half, rest) = all.split_at(all.len() / 2);
        self.written += all.len();
        self.with(|file| match fault {
            RequestFault::Rejected | RequestFault::Lost | RequestFault::Delayed(_) => {
                file.contents.extend_from_slice(half)
            }
            // A chunk is dropped or duplicated in transit. Only the file size reveals it.
            RequestFault::Duplicated if all.len().is_multiple_of(2) => {
                file.contents.extend_from_slice(half)
            }
            RequestFault::Duplicated => file.contents.extend([half, half, rest].concat()),
            RequestFault::Good | RequestFault::ResponseLost | RequestFault::AppliedWithError => {
                file.contents.extend_from_slice(&all)
            }
        })?;
        self.remote.respond(&self.name, fault).await
    }

    async fn close(self) -> Result<u64, StoreError> {
        let fault = self.remote.send_request().await;
        let is_ended = !matches!(
            fault,
            RequestFault::Rejected | RequestFault::Lost | RequestFault::Delayed(_)
        );
        let len = self.with(|file| {
            file.is_closed = is_ended;
            file.contents.len()
        })?;
        if is_ended {
            let stored = &self.remote.backend;
            stored.at(self.remote.now()).end_lease(&self.name);
        }
        self.remote.respond(&self.name, fault).await?;
        if len != self.written {
            marks::WRONG_LENGTH.reach();
        }
        Ok(len as u64)
    }
}
