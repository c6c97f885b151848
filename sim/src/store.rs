//! The simulated object store. It can be slow, fail, lose responses and list late.
//!
//! A write is applied when it reaches the store, even if its sender has given up or died by then.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Error, Result},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use ottla_core::log::remote::names;
use ottla_io::objects::{MemoryStore, ObjectStore, ObjectWriter, Version};
use tokio::sync::oneshot;

use crate::{
    clock::SimClock,
    event::{EventKind, NodeId, Recorder},
    probes,
    random::SimRandom,
};

/// The latency of a healthy store in each direction, in microseconds.
const LATENCY: std::ops::RangeInclusive<u64> = 200..=15_000;

/// `ottla.remote.delete.delay.ms` of every node, which ends within a run.
pub(crate) const DELETE_DELAY: Duration = Duration::from_secs(6);

/// A fault of one node's requests.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoreFault {
    /// The mean extra latency in each direction.
    Slow(Duration),
    /// Requests per 10,000 that fail without an effect.
    Errors(u32),
    /// Requests per 10,000 that take effect, but get no response.
    Timeouts(u32),
    /// A listing shows the objects of this long ago.
    StaleListings(Duration),
}

#[derive(Debug)]
enum Write {
    Object(Bytes),
    Conditional(Bytes, Option<Version>),
    Delete,
}

#[derive(Debug)]
struct InFlight {
    node: NodeId,
    name: String,
    write: Write,
    response: oneshot::Sender<Option<Version>>,
}

#[derive(Debug)]
struct State {
    random: SimRandom,
    next_id: u64,
    /// Each with the number of requests that it has affected.
    faults: BTreeMap<u64, (NodeId, StoreFault, u64)>,
    /// By the time of their arrival.
    in_flight: BTreeMap<(u64, u64), InFlight>,
    /// When each name began or ceased to exist.
    history: Vec<(u64, String, bool)>,
    /// The nodes whose URL names another store.
    misconfigured: BTreeSet<NodeId>,
}

/// What happens to one request.
#[derive(Default)]
struct Outcome {
    delays: [Duration; 2],
    fails: bool,
    loses_response: bool,
    listing_age: Duration,
}

/// The one store of a run. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    clock: SimClock,
    recorder: Recorder,
    objects: MemoryStore,
    state: Arc<Mutex<State>>,
}

impl Bucket {
    pub(crate) fn new(clock: SimClock, recorder: Recorder, random: SimRandom) -> Self {
        let state = State {
            random,
            next_id: 0,
            faults: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            history: Vec::new(),
            misconfigured: BTreeSet::new(),
        };
        Self {
            clock,
            recorder,
            objects: MemoryStore::default(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// The store as `node` reaches it.
    pub(crate) fn client(&self, node: NodeId) -> Arc<dyn ObjectStore> {
        if self.state().misconfigured.contains(&node) {
            return Arc::new(MemoryStore::default());
        }
        Arc::new(Client {
            bucket: self.clone(),
            node,
        })
    }

    /// Sets whether `node` gets an empty store at its next start.
    pub(crate) fn misconfigure(&self, node: NodeId, is_wrong: bool) {
        let nodes = &mut self.state().misconfigured;
        nodes.remove(&node);
        nodes.extend(is_wrong.then_some(node));
    }

    /// Replaces or deletes a manifest, if it still exists.
    pub(crate) fn restore(&self, name: &str, contents: Option<Bytes>) {
        let mut objects = self.current().objects();
        if objects.remove(name).is_some() {
            self.state()
                .history
                .push((self.clock.now(), name.to_owned(), contents.is_some()));
            objects.extend(contents.clone().map(|it| (name.to_owned(), it)));
            probes::observer(|it| it.on_manifest_restored(name, contents.as_ref()));
        }
    }

    /// How often the `owner` object was written.
    pub(crate) fn owner_writes(&self) -> usize {
        self.current();
        self.state()
            .history
            .iter()
            .filter(|it| it.1.ends_with(names::OWNER))
            .count()
    }

    /// Applies `fault` to the requests that `node` sends during `duration`. Returns how many it
    /// has affected.
    pub(crate) async fn inject(&self, node: NodeId, fault: StoreFault, duration: Duration) -> u64 {
        let id = self.next_id();
        self.state().faults.insert(id, (node, fault, 0));
        self.clock.sleep(duration).await;
        self.state().faults.remove(&id).map_or(0, |it| it.2)
    }

    /// The objects, once the writes that have arrived are applied.
    pub(crate) fn current(&self) -> &MemoryStore {
        loop {
            let mut state = self.state();
            let arrived = state
                .in_flight
                .first_entry()
                .filter(|it| it.key().0 <= self.clock.now());
            let Some(write) = arrived.map(|it| it.remove()) else {
                return &self.objects;
            };
            drop(state);
            self.apply(write);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.next_id += 1;
        state.next_id
    }

    fn apply(
        &self,
        InFlight {
            node,
            name,
            write,
            response,
        }: InFlight,
    ) {
        let (event, version) = match write {
            Write::Object(bytes) => {
                self.objects.objects().insert(name.clone(), bytes);
                ("upload", None)
            }
            Write::Delete => {
                self.objects.objects().remove(&name);
                ("delete", None)
            }
            Write::Conditional(bytes, expected) => {
                let put = self
                    .objects
                    .put_if(&name, bytes, expected.as_ref())
                    .now_or_never();
                let version = put.and_then(Result::ok).flatten();
                (
                    if version.is_some() {
                        "commit"
                    } else {
                        "conflict"
                    },
                    version,
                )
            }
        };
        if event != "conflict" {
            self.state()
                .history
                .push((self.clock.now(), name.clone(), event != "delete"));
            probes::observer(|it| {
                it.on_object_changed(&self.objects, &name, (node, self.clock.now()))
            });
        }
        self.recorder.record(
            node,
            EventKind::DiskName {
                operation: event,
                path: format!("store:{name}"),
            },
        );
        probes::emit(node, "store", event);
        let _ = response.send(version);
    }

    fn outcome(&self, node: NodeId) -> Outcome {
        let State { random, faults, .. } = &mut *self.state();
        let mut outcome = Outcome {
            delays: [(); 2].map(|()| random.micros(LATENCY)),
            ..Outcome::default()
        };
        for (_, fault, hits) in faults.values_mut().filter(|it| it.0 == node) {
            let is_hit = match *fault {
                StoreFault::Errors(rate) | StoreFault::Timeouts(rate) => {
                    random.chance(rate.into(), 10_000)
                }
                StoreFault::Slow(_) => true,
                // `listing` counts these.
                StoreFault::StaleListings(_) => false,
            };
            *hits += u64::from(is_hit);
            match *fault {
                StoreFault::Slow(mean) => {
                    outcome.delays = outcome
                        .delays
                        .map(|it| it + random.micros(0..=2 * mean.as_micros() as u64));
                }
                StoreFault::Errors(_) => outcome.fails |= is_hit,
                StoreFault::Timeouts(_) => outcome.loses_response |= is_hit,
                StoreFault::StaleListings(age) => {
                    outcome.listing_age = outcome.listing_age.max(age)
                }
            }
        }
        outcome
    }

    /// The names below `directory` as of `age` ago.
    fn listing(&self, node: NodeId, directory: &str, age: Duration) -> Vec<String> {
        for (on, fault, hits) in self.state().faults.values_mut() {
            *hits += u64::from(*on == node && matches!(fault, StoreFault::StaleListings(_)));
        }
        let (at, prefix) = (
            self.clock.now().saturating_sub(age.as_nanos() as u64),
            format!("{directory}/"),
        );
        let mut names = BTreeSet::new();
        for (_, name, exists) in self.state().history.iter().take_while(|it| it.0 <= at) {
            match name.strip_prefix(&prefix) {
                Some(name) if *exists => drop(names.insert(name.to_owned())),
                Some(name) => drop(names.remove(name)),
                None => {}
            }
        }
        names.into_iter().collect()
    }
}

#[derive(Clone, Debug)]
struct Client {
    bucket: Bucket,
    node: NodeId,
}

impl Client {
    /// Lets a request travel to the store, computes its response there, and lets that travel back.
    async fn exchange<T>(
        &self,
        outcome: &Outcome,
        respond: impl FnOnce(&MemoryStore) -> Result<T>,
    ) -> Result<T> {
        self.bucket.clock.sleep(outcome.delays[0]).await;
        let response = match outcome.fails {
            true => Err(Error::other("503 Service Unavailable")),
            false => respond(self.bucket.current()),
        };
        if outcome.loses_response {
            std::future::pending::<()>().await;
        }
        self.bucket.clock.sleep(outcome.delays[1]).await;
        response
    }

    async fn write(&self, name: &str, write: Write) -> Result<Option<Version>> {
        let (bucket, node) = (&self.bucket, self.node);
        let (outcome, (response, received)) = (bucket.outcome(node), oneshot::channel());
        if !outcome.fails {
            let key = (
                bucket.clock.now() + outcome.delays[0].as_nanos() as u64,
                bucket.next_id(),
            );
            bucket.state().in_flight.insert(
                key,
                InFlight {
                    node,
                    name: name.to_owned(),
                    write,
                    response,
                },
            );
        }
        self.exchange(&outcome, |_| Ok(())).await?;
        received.await.map_err(Error::other)
    }
}

impl ObjectStore for Client {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            self.exchange(&self.bucket.outcome(self.node), |it| ready(it.get(name)))
                .await
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            self.exchange(&self.bucket.outcome(self.node), |it| {
                ready(it.get_range(name, range))
            })
            .await
        })
    }

    fn put_if<'a>(
        &'a self,
        name: &'a str,
        contents: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<Option<Version>>> {
        Box::pin(self.write(name, Write::Conditional(contents, expected.cloned())))
    }

    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Box<dyn ObjectWriter>>> {
        let writer = Writer {
            client: self.clone(),
            name: name.to_owned(),
            bytes: Vec::new(),
        };
        Box::pin(async { Ok(Box::new(writer) as _) })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let outcome = self.bucket.outcome(self.node);
            self.exchange(&outcome, |_| {
                Ok(self
                    .bucket
                    .listing(self.node, directory, outcome.listing_age))
            })
            .await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.write(name, Write::Delete).await.map(drop) })
    }
}

/// The result of a call to a [`MemoryStore`], which never waits.
fn ready<T>(call: BoxFuture<'_, Result<T>>) -> Result<T> {
    call.now_or_never()
        .unwrap_or_else(|| Err(Error::other("the store in memory has waited")))
}

struct Writer {
    client: Client,
    name: String,
    bytes: Vec<u8>,
}

impl ObjectWriter for Writer {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        self.bytes.extend_from_slice(&bytes);
        Box::pin(async { Ok(()) })
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        let Self {
            client,
            name,
            bytes,
        } = *self;
        Box::pin(async move {
            client
                .write(&name, Write::Object(bytes.into()))
                .await
                .map(drop)
        })
    }
}
