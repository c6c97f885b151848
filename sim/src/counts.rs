//! Counts the broker's disk operations and bytes for single client and operator actions.
//!
//! Each action is measured at two log sizes. There are no faults and no other clients, so the
//! counts are reproducible. They must not grow with the size of the log.

use std::{collections::BTreeMap, path::Path, time::Duration};

use madsim::runtime::Runtime;
use ottla_client::{
    admin::NewTopic,
    producer::{Acks, Producer, Record},
};
use ottla_io::Clock as _;
use serde::Serialize;

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::counts::*;
use crate::{
    event::{EventKind, TopicPartition},
    io::SimIo,
    scenario::Cluster,
    server::Server,
    workload::{
        consumer,
        raw::{Page, RawClient},
    },
    world::World,
};

const TOPIC: &str = "orders";
const VALUE: [u8; 100] = [b'x'; 100];
/// A segment holds about a hundred batches.
const SEGMENT_BYTES: &str = "20000";
/// The log sizes at which to measure, in batches.
const SIZES: [u64; 2] = [500, 5_000];
/// More batches than fit in a segment, so that at least one produce request rolls the log.
const PRODUCES: u64 = 150;
/// Upper bound for the background work that follows a response.
const BACKGROUND_WORK_TIME: Duration = Duration::from_millis(500);
/// Time for retention to check the log (every five minutes) and delete the files (one minute more).
const RETENTION_TIME: Duration = Duration::from_secs(400);

/// The disk I/O caused by one action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct IoCost {
    /// Reads, writes, syncs, truncations, opens and directory changes.
    pub operations: u64,
    /// Bytes that were read or written.
    pub bytes: u64,
}

/// Measures every action. The keys name the action and the number of stored batches.
///
/// # Errors
/// If the broker did not start or a request fails.
pub fn count() -> Result<BTreeMap<String, IoCost>, String> {
    let runtime = Runtime::with_seed_and_config(1, madsim::Config::default());
    runtime.block_on(async {
        let mut bench = Bench::start().await?;
        let mut counts = BTreeMap::new();
        for size in SIZES {
            bench.fill(size).await?;
            for (name, cost) in bench.count().await? {
                counts.insert(format!("{name}, {size} batches stored"), cost);
            }
        }
        Ok(counts)
    })
}

struct Bench {
    world: World,
    server: Server,
    io: SimIo,
    producer: Producer<SimIo>,
    raw: RawClient,
    partition: TopicPartition,
    stored: u64,
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Bench {
    async fn start() -> Result<Self, String> {
        let world = World::new(1, true);
        let server = Server::all(&world, &Cluster::default()).remove(0);
        server.start();
        until_ready(&world, &server).await?;
        let io = world.add_node("client", 1 << 20).start();
        let bootstrap = server.bootstrap();
        let admin =
            consumer::admin(io.clone(), &bootstrap).ok_or("cannot create the admin client")?;
        let topic = NewTopic::new(TOPIC, 1, 1).config("internal.segment.bytes", SEGMENT_BYTES);
        admin.create_topic(topic).await.map_err(error_text)?;
        let producer = Producer::builder(io.clone(), [&*bootstrap])
            .acks(Acks::All)
            .linger(Duration::ZERO)
            .build()
            .map_err(error_text)?;
        Ok(Self {
            raw: RawClient::new(io.clone(), bootstrap),
            partition: TopicPartition {
                topic: TOPIC.into(),
                partition: 0,
            },
            world,
            server,
            io,
            producer,
            stored: 0,
        })
    }

    async fn fill(&mut self, size: u64) -> Result<(), String> {
        while self.stored < size {
            self.produce().await?;
        }
        self.io.sleep(BACKGROUND_WORK_TIME).await;
        Ok(())
    }

    /// Produces a batch with one record.
    async fn produce(&mut self) -> Result<(), String> {
        let record = Record::to(TOPIC).partition(0).value(VALUE.to_vec());
        self.producer.send(record).await.map_err(error_text)?;
        self.stored += 1;
        Ok(())
    }

    async fn fetch(&mut self, offset: u64) -> Result<Page, String> {
        let offset = offset.cast_signed();
        let page = self
            .raw
            .fetch(&self.partition, offset, Duration::ZERO)
            .await
            .map_err(error_text)?;
        match page.records.is_empty() {
            true => Err(format!(
                "fetch at offset {offset} returned no records (log end offset {})",
                self.stored
            )),
            false => Ok(page),
        }
    }

    async fn count(&mut self) -> Result<Vec<(&'static str, IoCost)>, String> {
        // The previous connection was closed when the broker restarted.
        self.raw = RawClient::new(self.io.clone(), self.server.bootstrap());
        let (mut plain, mut rolls) = (Vec::new(), Vec::new());
        for _ in 0..PRODUCES {
            let from = self.event_count();
            self.produce().await?;
            self.io.sleep(BACKGROUND_WORK_TIME).await;
            let (cost, rolled) = self.cost(from);
            if rolled { &mut rolls } else { &mut plain }.push(cost);
        }
        let mut counts = vec![
            ("produce", median(plain)?),
            ("produce that rolls", median(rolls)?),
        ];
        let from = self.event_count();
        self.fetch(self.stored - 1).await?;
        counts.push(("fetch of the newest batch", self.cost(from).0));
        let from = self.event_count();
        let old = self.fetch(self.stored / 2).await?.records[0];
        counts.push(("fetch of an old batch", self.cost(from).0));
        let from = self.event_count();
        let found = self
            .raw
            .list_offset(&self.partition, old.timestamp)
            .await
            .map_err(error_text)?;
        if found.0 != old.offset {
            return Err(format!(
                "ListOffsets returned offset {} for the timestamp of offset {}",
                found.0, old.offset
            ));
        }
        counts.push(("look-up by time", self.cost(from).0));
        // Producer snapshots inside sealed segments are deleted periodically. Wait for that, so
        // that it is not counted as part of the shutdown or startup.
        self.io.sleep(RETENTION_TIME).await;
        let from = self.event_count();
        self.server.stop().await;
        counts.push(("clean stop", self.cost(from).0));
        counts.push(("start after a clean stop", self.restart().await?));
        self.server.kill();
        counts.push(("start after a kill", self.restart().await?));
        Ok(counts)
    }

    async fn restart(&self) -> Result<IoCost, String> {
        let from = self.event_count();
        self.server.start();
        until_ready(&self.world, &self.server).await?;
        self.io.sleep(BACKGROUND_WORK_TIME).await;
        Ok(self.cost(from).0)
    }

    fn event_count(&self) -> usize {
        self.world.recorder().lock().events().len()
    }

    /// Returns the broker's disk I/O since event number `from`, and whether it opened a log
    /// segment.
    fn cost(&self, from: usize) -> (IoCost, bool) {
        let recording = self.world.recorder().lock();
        let broker = self.server.node().id();
        let (mut cost, mut rolled) = (IoCost::default(), false);
        let mut last_sync = None;
        for event in recording.events()[from..]
            .iter()
            .filter(|event| event.node == broker)
        {
            // A `syncfs` is one operation, with an event for each file.
            let sync = matches!(event.what, EventKind::DiskSync { .. }).then_some(event.at);
            if std::mem::replace(&mut last_sync, sync) == sync && sync.is_some() {
                continue;
            }
            cost.bytes += match &event.what {
                EventKind::DiskWrite { len, .. } | EventKind::DiskRead { len, .. } => *len,
                EventKind::DiskSync { .. } | EventKind::DiskTruncate { .. } => 0,
                // A rename is one operation with two events.
                EventKind::DiskName { operation, .. } if *operation == "rename to" => continue,
                EventKind::DiskName { path, operation } => {
                    let is_log = Path::new(path).extension().is_some_and(|it| it == "log");
                    rolled |= *operation == "open" && is_log;
                    0
                }
                _ => continue,
            };
            cost.operations += 1;
        }
        (cost, rolled)
    }
}

async fn until_ready(world: &World, server: &Server) -> Result<(), String> {
    for _ in 0..600 {
        if server.is_ready() {
            return Ok(());
        }
        world.clock().sleep(Duration::from_millis(100)).await;
    }
    Err(server
        .failure()
        .unwrap_or_else(|| "the broker did not start".to_owned()))
}

/// The median ignores samples that coincide with a periodic task.
fn median(mut all: Vec<IoCost>) -> Result<IoCost, String> {
    all.sort_unstable();
    all.get(all.len() / 2)
        .copied()
        .ok_or_else(|| "no samples were collected".to_owned())
}
