//! The topic as its brokers have it, which the loads of all its partitions ask about.
//!
//! Whoever asks a broker about a topic is told of each of its partitions. If each of their loads asked alone, a topic with ten
//! times as many partitions would have a hundred times as much told of it. So they share what is known of the cluster, and who asks
//! while another does gets the same answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{Str, Uuid};
use tokio::sync::Mutex;

use super::{LoadError, LoadOptions, topic};
use crate::{
    Client, ConnectError, OffsetAndTimestamp, OffsetSpec, PerPartition, TopicPartition,
    metadata::Topic,
};

/// How long leaders have to say offsets of partitions. What they do not say is asked for again when it is needed.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(5);

/// A topic that is loaded.
pub(super) struct Source<I: Io> {
    pub(super) io: I,
    pub(super) topic: Str,
    pub(super) options: Arc<LoadOptions>,
    /// Knows the cluster. Whoever reads has connections of its own beside it.
    pub(super) client: Client<I>,
    /// The topic's id: another topic may come under its name.
    id: Uuid,
    /// What was last said of it.
    answer: Mutex<Option<Answer>>,
}

/// What a load that goes on hears of its topic now and then.
pub(super) struct TopicUpdate {
    /// The partitions that are to be loaded.
    pub(super) wanted: BTreeSet<i32>,
    /// Where they end, as far as their leaders say so. Nothing if all of them have places.
    pub(super) ends: BTreeMap<i32, i64>,
    /// When that was asked for.
    pub(super) asked: Instant,
}

/// What somebody was told who asked whether the topic is still the same.
struct Answer {
    asked: Instant,
    came: Instant,
    told: Result<(), LoadError>,
}

impl<I: Io> Source<I> {
    pub(super) fn new(
        io: &I,
        topic: &Str,
        id: Uuid,
        options: &Arc<LoadOptions>,
    ) -> Result<Self, ConnectError> {
        Ok(Self {
            io: io.clone(),
            topic: topic.clone(),
            options: Arc::clone(options),
            client: topic::client(io, options)?,
            id,
            answer: Mutex::default(),
        })
    }

    /// The topic as a broker has it now. Fails if there is none any more, or another one of its name.
    pub(super) async fn describe(&self) -> Result<Topic, LoadError> {
        for answers in 0..topic::METADATA_CONFIRMATIONS {
            if answers > 0 {
                self.io.sleep(topic::CONFIRMATION_BACKOFF).await;
            }
            let found = match topic::describe(&self.io, &self.topic, &self.options).await {
                Err(LoadError::NoTopic(topic)) => return Err(LoadError::Deleted(topic)),
                found => found?,
            };
            if found.id == self.id {
                return Ok(found);
            }
        }
        Err(LoadError::Replaced(self.topic.clone()))
    }

    /// What is new of the topic, for a load that has so many places.
    pub(super) async fn update(&self, places: usize) -> Result<TopicUpdate, LoadError> {
        let wanted = topic::wanted(&self.describe().await?, &self.options)?;
        let asked = self.io.now().monotonic;
        let ends = match wanted.len() > places {
            true => self.offsets(&wanted, OffsetSpec::Latest).await,
            false => BTreeMap::new(),
        };
        Ok(TopicUpdate {
            wanted,
            ends,
            asked,
        })
    }

    /// Where partitions begin that nobody has loaded yet, as far as their leaders say so in time. It is asked for at the start of a load:
    /// by the time that a partition gets its place more may be there.
    pub(super) async fn origins(&self, partitions: &BTreeSet<i32>) -> BTreeMap<i32, i64> {
        let wanted = self.options.origin;
        if wanted == OffsetSpec::Earliest {
            return BTreeMap::new();
        }
        // Before a time is looked for: what is written meanwhile is behind them.
        let ends = self.offsets(partitions, OffsetSpec::Latest).await;
        if wanted == OffsetSpec::Latest {
            return ends;
        }
        let mut origins = self.offsets(partitions, wanted).await;
        for (partition, origin) in &mut origins {
            if *origin < 0 {
                // No record is as young as was asked for.
                *origin = ends.get(partition).copied().unwrap_or(-1);
            }
        }
        origins.retain(|_, origin| *origin >= 0);
        origins
    }

    /// Offsets of partitions, as far as their leaders say so in time: one that does not keeps nobody from what the others say.
    async fn offsets(&self, partitions: &BTreeSet<i32>, spec: OffsetSpec) -> BTreeMap<i32, i64> {
        let named = |partition: &i32| {
            let partition = TopicPartition::new(self.topic.clone(), *partition);
            (partition, spec)
        };
        let wanted: BTreeMap<_, _> = partitions.iter().map(named).collect();
        let deadline = self.io.now().monotonic.after(OFFSETS_TIMEOUT);
        let isolation = self.options.consumer.isolation_level;
        let mut offsets = BTreeMap::new();
        let take = |answers: PerPartition<OffsetAndTimestamp>| {
            for (partition, answer) in answers {
                if let Ok(found) = answer {
                    offsets.insert(partition.partition, found.offset);
                }
            }
        };
        let asked = self
            .client
            .list_offsets_once(&wanted, isolation, deadline, take);
        let _ = self.io.timeout(OFFSETS_TIMEOUT, asked).await;
        if offsets.len() < partitions.len() {
            // The next look asks those who lead them by then.
            self.refresh().await;
        }
        offsets
    }

    /// Fails if records are of another topic than the one that is loaded. Their topic has the id `read`, zero if that is not known. A broker
    /// that is out of date may confirm a topic that was made anew, or have told readers of a former one: they are to try again.
    pub(super) async fn compare(&self, read: Uuid) -> Result<(), LoadError> {
        if read.is_zero() || read == self.id {
            return Ok(());
        }
        self.refresh().await;
        Err(LoadError::Mixed(self.topic.clone()))
    }

    /// Asks anew what there is in the cluster. If nobody says so, who needs it asks again.
    async fn refresh(&self) {
        let known = self.client.metadata().version;
        let refreshed = self.client.refresh_metadata(known);
        let _ = self.io.timeout(OFFSETS_TIMEOUT, refreshed).await;
    }

    /// Fails as [`Self::describe`] does. What others have asked for since `since` is not asked for again, and who has waited for
    /// somebody in vain does not begin anew.
    pub(super) async fn confirm(&self, since: Instant) -> Result<(), LoadError> {
        let called = self.io.now().monotonic;
        let mut answer = self.answer.lock().await;
        if let Some(Answer { asked, came, told }) = &*answer {
            let counts = match told {
                Ok(()) => *asked >= since,
                Err(_) => *came > called,
            };
            if counts {
                return told.clone();
            }
        }
        let asked = self.io.now().monotonic;
        let told = self.describe().await.map(drop);
        *answer = Some(Answer {
            asked,
            came: self.io.now().monotonic,
            told: told.clone(),
        });
        told
    }
}
