//! Sends the ledger's changes to the controller, and drives [`claim`].

use std::{io, path::Path, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ottla_core::{
    controller::Request,
    log::remote::{
        Entry, PartitionKey, Stop,
        changes::{self, CHANGES_MAX, Change},
        claim::{self, Access, Intent, Obstacle, Owner, Step},
        ledger::Ledger,
        names,
    },
    time::{Instant, Timestamp},
};
use ottla_io::{Disk, Io};
use ottla_wire::records::BatchHeader;
use tokio::sync::{Mutex, mpsc};

use crate::{
    metadata::{BOOTSTRAP, Metadata},
    storage::{Cluster, Operation, Remote, Storage},
};

/// A change that the metadata lacks after this time is sent again, a few times.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 5;

/// The time for this broker's metadata to learn of a token that another broker has just written.
const METADATA_LAG: Duration = Duration::from_millis(300);

/// A new token takes four steps, and more if brokers compete.
const CLAIM_STEPS_MAX: usize = 10;

async fn send<I: Io>(metadata: &Metadata<I>, changes: &[Change]) {
    let request = Request::for_ledger(metadata.cache.node_id(), changes);
    // Only the metadata shows the result.
    let _ = metadata.controller.submit(request).await;
}

fn outcome<I: Io>(metadata: &Metadata<I>, change: &Change) -> Option<bool> {
    Ledger::of(&metadata.cache.image()).outcome(change)
}

async fn identity_of(disk: &impl Disk, path: &Path) -> io::Result<u128> {
    match disk.identity(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            disk.replace(path, "".into()).await?;
            disk.identity(path).await
        }
        found => found,
    }
}

/// Keeps the identity of a controller's files in the ledger, which reveals a copied cluster.
pub(super) async fn report_disk<I: Io>(
    io: &I,
    storage: &Storage<I>,
    metadata: &Metadata<I>,
) -> Result<(), String> {
    let settings = metadata.cache.settings();
    let is_controller = settings
        .cluster
        .as_ref()
        .is_none_or(|it| it.roles.controller);
    if !is_controller
        || !metadata
            .cache
            .broker_flag("remote.log.storage.system.enable")
    {
        return Ok(());
    }
    let path = settings.metadata_log_dir.join(changes::IDENTITY_FILE);
    let identity = identity_of(io.disk(), &path).await;
    let identity = identity.map_err(|error| format!("{}: {error}", path.display()))?;
    let disk = Change::Disk(settings.node_id, metadata.raft.directory_id(), identity);
    metadata.controller.set_disk(disk.clone());
    if settings.cluster.is_none() && Ledger::of(&metadata.cache.image()).reveals_copy(&disk) {
        // A standalone node already leads its partitions. They need the mark before any append.
        let request = Request::for_ledger(metadata.cache.node_id(), std::slice::from_ref(&disk));
        let marked = metadata.controller.submit(request).await;
        marked.map_err(|error| format!("cannot record that this node is a copy: {error}"))?;
    }
    let (io, metadata) = (io.clone(), metadata.clone());
    storage.spawn_background("remote-disk-report", async move {
        let mut image = metadata.cache.watch_image();
        loop {
            if outcome(&metadata, &disk).is_none() {
                send(&metadata, std::slice::from_ref(&disk)).await;
                io.timeout(RESEND_INTERVAL, image.changed()).await;
            } else if image.changed().await.is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// A broker's access to the ledger and to the store's owner.
pub(super) struct LedgerClient<I: Io> {
    pub(super) io: I,
    pub(super) metadata: Metadata<I>,
    pub(super) remote: Arc<Remote<I>>,
    changes: mpsc::Sender<Change>,
    /// When the last check of the owner started, and its result. Concurrent callers share one.
    checked: Mutex<Option<(Instant, Option<Access>)>>,
}

impl<I: Io> LedgerClient<I> {
    pub(super) fn start(
        io: &I,
        storage: &Storage<I>,
        metadata: &Metadata<I>,
        remote: Arc<Remote<I>>,
    ) -> Arc<Self> {
        let ((changes, mut queue), target) = (mpsc::channel(CHANGES_MAX), metadata.clone());
        storage.spawn_background("remote-ledger", async move {
            let mut batch = Vec::new();
            while queue.recv_many(&mut batch, CHANGES_MAX).await > 0 {
                send(&target, &std::mem::take(&mut batch)).await;
            }
        });
        Arc::new(Self {
            io: io.clone(),
            metadata: metadata.clone(),
            remote,
            changes,
            checked: Mutex::default(),
        })
    }

    /// Returns whether the controller has written the change, and not a competing one.
    async fn submit(&self, change: &Change) -> io::Result<bool> {
        let mut published = self.metadata.cache.subscribe();
        for _ in 0..ATTEMPTS_MAX {
            let decided = async {
                let _ = self.changes.send(change.clone()).await;
                loop {
                    if let Some(is_written) = outcome(&self.metadata, change) {
                        return is_written;
                    }
                    let _ = published.recv().await;
                }
            };
            if let Some(is_written) = self.io.timeout(RESEND_INTERVAL, decided).await {
                return Ok(is_written);
            }
        }
        Err(self.fail("the active controller does not record the state of tiered storage: it is unavailable, lacks remote.log.storage.system.enable=true, or runs an earlier release or Apache Kafka"))
    }

    fn fail(&self, why: &str) -> io::Error {
        self.remote
            .store
            .report(Operation::Commit, names::OWNER, io::Error::other(why))
    }

    /// Whether release cb0bf6a7 has written to the store, perhaps for this cluster's original.
    async fn is_inherited(&self) -> io::Result<bool> {
        Ok(self.has_copied_files().await
            && !self.remote.store.list(names::TOPICS).await?.is_empty())
    }

    /// For a directory from before the ledger: compares the age of a file that only formatting
    /// writes with the timestamp in it.
    async fn has_copied_files(&self) -> bool {
        let path = self
            .metadata
            .cache
            .settings()
            .metadata_log_dir
            .join(BOOTSTRAP);
        let contents = self.io.disk().read(&path).await.unwrap_or_default();
        let born = self.io.disk().identity(&path).await.unwrap_or(0) >> 64;
        let born = Timestamp((born / 1_000_000) as i64);
        let header = contents.first_chunk().map(BatchHeader::read);
        header.is_none_or(|it| claim::is_copied_file(Timestamp(it.max_timestamp), born))
    }

    async fn check_owner(
        &self,
        mut intent: Intent,
        mut last: Option<Access>,
    ) -> io::Result<Access> {
        let (store, cache) = (&self.remote.store, &self.metadata.cache);
        for _ in 0..CLAIM_STEPS_MAX {
            let before = Ledger::of(&cache.image()).claim();
            let (bytes, version) = store.get(names::OWNER).await?.unzip();
            let owner = bytes.as_deref().map(Owner::decode);
            let step = claim::decide(
                Ledger::of(&cache.image()),
                &self.remote.url,
                owner,
                intent,
                self.io.random_u64(),
            );
            let disk = self.metadata.controller.disk();
            let obstacle = step.obstacle(Ledger::of(&cache.image()), before, disk);
            if let Some(Obstacle::Unreported(disk)) = obstacle {
                self.submit(disk).await?;
            }
            match step {
                _ if obstacle.is_some() => {}
                Step::Done(
                    access @ Access::Refused(
                        Stop::OtherCopy | Stop::OtherCluster | Stop::OtherStore | Stop::WrongStore,
                    ),
                ) if last != Some(access) => {
                    last = Some(access);
                    self.io.sleep(METADATA_LAG).await;
                }
                Step::Done(Access::Unclaimed) if self.is_inherited().await? => {
                    return Ok(Access::Inherited);
                }
                Step::Done(access) => return Ok(access),
                Step::Record(mut claim) => {
                    if claim.is_first() && self.is_inherited().await? {
                        tracing::warn!(
                            "this cluster may be a copy of the one that wrote to its store, so it deletes nothing there: if it is the only one, run `ottla tiered take-over`"
                        );
                        claim = claim.provisional();
                    }
                    store.probe(cache.node_id()).await?;
                    self.submit(&Change::Claim(claim)).await?;
                    if intent == Intent::Renew {
                        intent = Intent::Read;
                    }
                }
                Step::Write(owner) => {
                    store
                        .put_if(names::OWNER, owner.encode(), version.as_ref())
                        .await?;
                }
            }
        }
        Err(self.fail(
            "the store's owner keeps changing: all brokers need the same ottla.remote.storage.url",
        ))
    }
}

impl<I: Io> Cluster for LedgerClient<I> {
    fn access(&self, intent: Intent) -> BoxFuture<'_, io::Result<Access>> {
        Box::pin(async move {
            let called = self.io.now().monotonic;
            let mut checked = self.checked.lock().await;
            let last = checked.and_then(|it| it.1);
            let is_sufficient = intent == Intent::Read
                || intent == Intent::Write
                    && !matches!(last, Some(Access::Unclaimed | Access::Inherited));
            if !is_sufficient || checked.is_none_or(|it| it.0 <= called) {
                let started = self.io.now().monotonic;
                *checked = Some((started, self.check_owner(intent, last).await.ok()));
            }
            checked
                .and_then(|it| it.1)
                .ok_or_else(|| io::ErrorKind::Other.into())
        })
    }

    fn entry(&self, partition: PartitionKey) -> Entry {
        Ledger::of(&self.metadata.cache.image()).entry(partition)
    }

    fn record(&self, change: Change) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            match self.submit(&change).await? {
                true => Ok(()),
                false => Err(io::ErrorKind::Interrupted.into()),
            }
        })
    }
}
