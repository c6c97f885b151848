//! A store far away, such as a cluster of HDFS or a bucket. Whoever asks it for something may not hear what became of it.

mod faults;
mod backend;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use ottla_client::load::{Store, StoreError, StoreFile};
use ottla_core::time::Instant;
use ottla_io::{Clock, Random, Spawn};
use ottla_sim::{app::SimIo, random::SimRandom};

use self::{
    faults::RequestFault,
    backend::{Change, Commit, LEASE},
};
pub(crate) use self::{
    faults::LATE_MAX,
    backend::{File, StoreState, Backend},
};
use crate::{checker::is_data_file, marks, world::TOPIC};

/// Longer than anybody waits for an answer.
const HANG_DURATION: Duration = Duration::from_secs(30);

impl Backend {
    /// Stores a file at once and without faults, unless it exists.
    pub(crate) fn insert(&self, name: String, contents: Bytes, now: Instant) {
        self.at(now).apply(&Change::PutNew(name, contents), 0, now);
    }

    /// Takes over what another store has.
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

/// A process's way to the store.
#[derive(Clone)]
pub(crate) struct RemoteStore {
    io: SimIo,
    backend: Backend,
    /// What the process is known by there.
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

    /// Takes a while, and says what becomes of a request.
    async fn ask(&self) -> RequestFault {
        let mut random = SimRandom::new(self.io.random_u64(), "request");
        let is_fault_free = self.backend.at(self.now()).is_fault_free(self.now());
        let takes = match random.chance(1, 32) {
            // Loads of many small files are to come to their end.
            _ if is_fault_free => 200..=2_000,
            // Not long enough for anybody to give up.
            true => 50_000..=900_000,
            false => 200..=20_000,
        };
        self.io.sleep(random.micros(takes)).await;
        let now = self.now();
        self.backend.at(now).fault(now, &mut random)
    }

    /// Lets whoever has asked for `what` hear of it, or not.
    async fn answer(&self, what: &str, fault: RequestFault) -> Result<(), StoreError> {
        match fault {
            RequestFault::Good | RequestFault::Duplicated => Ok(()),
            RequestFault::Rejected => Err(StoreError::transient(what, "the store is busy")),
            RequestFault::AppliedWithError => Err(StoreError::transient(what, "the connection was reset")),
            RequestFault::Lost | RequestFault::ResponseLost | RequestFault::Delayed(_) => {
                self.io.sleep(HANG_DURATION).await;
                Err(StoreError::transient(what, "no answer"))
            }
        }
    }

    /// Has something changed. Says whether it was.
    async fn change(&self, change: Change) -> Result<bool, StoreError> {
        let fault = self.ask().await;
        let done = self.carry_out(&change, fault);
        self.answer(change.name(), fault).await.map(|()| done)
    }

    /// Says that the writer of a file is there for as long as it writes, as the clients of HDFS do beside that. One that stands still
    /// says nothing.
    async fn renew_lease(self, file: Weak<str>) {
        loop {
            self.io.sleep(LEASE / 3).await;
            let Some(name) = file.upgrade() else { return };
            let now = self.now();
            self.backend.at(now).renew_lease(&name, now);
        }
    }

    fn carry_out(&self, change: &Change, fault: RequestFault) -> bool {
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
        let is_unheard = done && matches!(fault, RequestFault::ResponseLost | RequestFault::AppliedWithError);
        match change.commits() {
            Some(Commit::Decision) if is_unheard => marks::MADE_UNHEARD.reach(),
            Some(Commit::Decision) if fault == RequestFault::Lost => marks::LOST_UNHEARD.reach(),
            Some(Commit::State) if is_unheard => marks::STATE_UNHEARD.reach(),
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
        let fault = self.ask().await;
        self.answer(name, fault).await?;
        let stored = self.backend.at(self.now());
        let file = stored.files.get(name);
        if file.is_none() && is_data_file(name) {
            marks::NAME_AWAITED.reach();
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

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let fault = self.ask().await;
        self.answer(folder, fault).await?;
        // Half of them are up to date.
        let lag = (self.io.random_u64() % 6_000).saturating_sub(3_000);
        let now = self.now();
        let stored = self.backend.at(now);
        Ok(stored.list(folder, now, Duration::from_millis(lag)))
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
    /// Does something with what there is of it.
    fn with<T>(&self, act: impl FnOnce(&mut File) -> T) -> Result<T, StoreError> {
        let mut stored = self.remote.backend.at(self.remote.now());
        match stored.files.get_mut(&*self.name) {
            Some(file) if file.lease_expired => {
                marks::LEASE_LOST.reach();
                Err(StoreError::transient(&self.name, "its lease has ended"))
            }
            Some(file) => Ok(act(file)),
            None => {
                marks::GONE_WHILE_WRITTEN.reach();
                Err(StoreError::transient(&self.name, "somebody has removed it"))
            }
        }
    }
}

impl StoreFile for RemoteFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        let fault = self.remote.ask().await;
        let all = pieces.concat();
        let (half, rest) = all.split_at(all.len() / 2);
        self.written += all.len();
        self.with(|file| match fault {
            RequestFault::Rejected | RequestFault::Lost | RequestFault::Delayed(_) => file.contents.extend_from_slice(half),
            // Something on the way has sent a part again, or forgotten it: only the file's length tells.
            RequestFault::Duplicated if all.len().is_multiple_of(2) => file.contents.extend_from_slice(half),
            RequestFault::Duplicated => file.contents.extend([half, half, rest].concat()),
            RequestFault::Good | RequestFault::ResponseLost | RequestFault::AppliedWithError => file.contents.extend_from_slice(&all),
        })?;
        self.remote.answer(&self.name, fault).await
    }

    async fn close(self) -> Result<u64, StoreError> {
        let fault = self.remote.ask().await;
        let is_ended = !matches!(fault, RequestFault::Rejected | RequestFault::Lost | RequestFault::Delayed(_));
        let len = self.with(|file| {
            file.is_closed = is_ended;
            file.contents.len()
        })?;
        if is_ended {
            let stored = &self.remote.backend;
            stored.at(self.remote.now()).end_lease(&self.name);
        }
        self.remote.answer(&self.name, fault).await?;
        if len != self.written {
            marks::WRONG_LENGTH.reach();
        }
        Ok(len as u64)
    }
}
