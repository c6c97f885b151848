//! A store far away, such as a cluster of HDFS or a bucket. Whoever asks it for something may not hear what became of it.

mod fate;
mod shelf;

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
    fate::Fate,
    shelf::{Change, Commit, LEASE},
};
pub(crate) use self::{
    fate::LATE_MAX,
    shelf::{File, Kept, Shelf},
};
use crate::{judge::is_seen, marks, world::TOPIC};

/// Longer than anybody waits for an answer.
const FOR_EVER: Duration = Duration::from_secs(30);

impl Shelf {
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
pub(crate) struct Remote {
    io: SimIo,
    shelf: Shelf,
    /// What the process is known by there.
    owner: u64,
}

impl Remote {
    pub(crate) fn new(io: SimIo, shelf: Shelf) -> Self {
        let owner = io.random_u64();
        Self { io, shelf, owner }
    }

    fn now(&self) -> Instant {
        self.io.now().monotonic
    }

    /// Takes a while, and says what becomes of a request.
    async fn ask(&self) -> Fate {
        let mut random = SimRandom::new(self.io.random_u64(), "request");
        let is_calm = self.shelf.at(self.now()).is_calm(self.now());
        let takes = match random.chance(1, 32) {
            // Loads of many small files are to come to their end.
            _ if is_calm => 200..=2_000,
            // Not long enough for anybody to give up.
            true => 50_000..=900_000,
            false => 200..=20_000,
        };
        self.io.sleep(random.micros(takes)).await;
        let now = self.now();
        self.shelf.at(now).fate(now, &mut random)
    }

    /// Lets whoever has asked for `what` hear of it, or not.
    async fn answer(&self, what: &str, fate: Fate) -> Result<(), StoreError> {
        match fate {
            Fate::Good | Fate::Twice => Ok(()),
            Fate::Refused => Err(StoreError::passing(what, "the store is busy")),
            Fate::Denied => Err(StoreError::passing(what, "the connection was reset")),
            Fate::Lost | Fate::Unanswered | Fate::Late(_) => {
                self.io.sleep(FOR_EVER).await;
                Err(StoreError::passing(what, "no answer"))
            }
        }
    }

    /// Has something changed. Says whether it was.
    async fn change(&self, change: Change) -> Result<bool, StoreError> {
        let fate = self.ask().await;
        let done = self.carry_out(&change, fate);
        self.answer(change.name(), fate).await.map(|()| done)
    }

    /// Says that the writer of a file is there for as long as it writes, as the clients of HDFS do beside that. One that stands still
    /// says nothing.
    async fn renew_lease(self, file: Weak<str>) {
        loop {
            self.io.sleep(LEASE / 3).await;
            let Some(name) = file.upgrade() else { return };
            let now = self.now();
            self.shelf.at(now).renew_lease(&name, now);
        }
    }

    fn carry_out(&self, change: &Change, fate: Fate) -> bool {
        let (now, owner) = (self.now(), self.owner);
        let mut kept = self.shelf.at(now);
        let done = match fate {
            Fate::Refused | Fate::Lost => false,
            Fate::Late(by) => {
                kept.send(now.after(by), change.clone(), owner);
                return false;
            }
            Fate::Twice if !matches!(change, Change::Create(_)) => {
                kept.apply(change, owner, now);
                kept.apply(change, owner, now)
            }
            _ => kept.apply(change, owner, now),
        };
        let is_unheard = done && matches!(fate, Fate::Unanswered | Fate::Denied);
        match change.commits() {
            Some(Commit::Decision) if is_unheard => marks::MADE_UNHEARD.reach(),
            Some(Commit::Decision) if fate == Fate::Lost => marks::LOST_UNHEARD.reach(),
            Some(Commit::State) if is_unheard => marks::STATE_UNHEARD.reach(),
            _ => {}
        }
        done
    }
}

impl Store for Remote {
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
        let fate = self.ask().await;
        self.answer(name, fate).await?;
        let kept = self.shelf.at(self.now());
        let file = kept.files.get(name);
        if file.is_none() && is_seen(name) {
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

    fn must_be_tried(&self) -> bool {
        true
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let change = Change::Rename(from.to_owned(), to.to_owned());
        self.change(change).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let fate = self.ask().await;
        self.answer(folder, fate).await?;
        // Half of them are up to date.
        let lag = (self.io.random_u64() % 6_000).saturating_sub(3_000);
        let now = self.now();
        let kept = self.shelf.at(now);
        Ok(kept.list(folder, now, Duration::from_millis(lag)))
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let change = Change::Remove(name.to_owned());
        self.change(change).await.map(drop)
    }
}

/// A file that is being written.
pub(crate) struct RemoteFile {
    remote: Remote,
    name: Arc<str>,
    written: usize,
}

impl RemoteFile {
    /// Does something with what there is of it.
    fn with<T>(&self, act: impl FnOnce(&mut File) -> T) -> Result<T, StoreError> {
        let mut kept = self.remote.shelf.at(self.remote.now());
        match kept.files.get_mut(&*self.name) {
            Some(file) if file.given_up => {
                marks::LEASE_LOST.reach();
                Err(StoreError::passing(&self.name, "its lease has ended"))
            }
            Some(file) => Ok(act(file)),
            None => {
                marks::GONE_WHILE_WRITTEN.reach();
                Err(StoreError::passing(&self.name, "somebody has removed it"))
            }
        }
    }
}

impl StoreFile for RemoteFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        let fate = self.remote.ask().await;
        let all = pieces.concat();
        let (half, rest) = all.split_at(all.len() / 2);
        self.written += all.len();
        self.with(|file| match fate {
            Fate::Refused | Fate::Lost | Fate::Late(_) => file.contents.extend_from_slice(half),
            // Something on the way has sent a part again, or forgotten it: only the file's length tells.
            Fate::Twice if all.len().is_multiple_of(2) => file.contents.extend_from_slice(half),
            Fate::Twice => file.contents.extend([half, half, rest].concat()),
            Fate::Good | Fate::Unanswered | Fate::Denied => file.contents.extend_from_slice(&all),
        })?;
        self.remote.answer(&self.name, fate).await
    }

    async fn close(self) -> Result<u64, StoreError> {
        let fate = self.remote.ask().await;
        let is_ended = !matches!(fate, Fate::Refused | Fate::Lost | Fate::Late(_));
        let len = self.with(|file| {
            file.whole = is_ended;
            file.contents.len()
        })?;
        if is_ended {
            let kept = &self.remote.shelf;
            kept.at(self.remote.now()).end_lease(&self.name);
        }
        self.remote.answer(&self.name, fate).await?;
        if len != self.written {
            marks::WRONG_LENGTH.reach();
        }
        Ok(len as u64)
    }
}
