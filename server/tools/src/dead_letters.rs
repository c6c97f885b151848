//! Reads a share group's dead letters, and recovers their records. The console uses this too.

use std::{collections::BTreeMap, fmt, ops::Range, str::FromStr, time::Duration};

use ottla_client::{
    Client, ErrorCode, IsolationLevel, OffsetSpec, Topic, TopicPartition,
    admin::{Admin, AdminError, ConfigResource, ResourceType},
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord},
    producer::Record,
};
use ottla_core::share::dead_letters::{HEADERS, TOPIC_ID_HEADER, TOPIC_NAME};
use ottla_io::real::RealIo;

const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// A read fails after this many polls in a row without progress.
const IDLE_POLLS_MAX: usize = 75;

/// The place of a dead letter in its topic, written as `PARTITION:OFFSET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LetterId {
    pub partition: i32,
    pub offset: i64,
}

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.partition, self.offset)
    }
}

impl FromStr for LetterId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (partition, offset) = text.split_once(':')?;
            let (partition, offset) = (partition.parse().ok()?, offset.parse().ok()?);
            (partition >= 0 && (0..i64::MAX).contains(&offset))
                .then_some(Self { partition, offset })
        };
        parse().ok_or("expected PARTITION:OFFSET, such as 0:17")
    }
}

/// What the headers of a dead letter say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub id: LetterId,
    /// When it was written, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The partition and offset of its record.
    pub source: TopicPartition,
    pub offset: i64,
    pub delivery_count: Option<i16>,
    pub cause: String,
}

impl DeadLetter {
    /// `None` for another group's dead letter, and for any other record.
    fn parse(record: &ConsumerRecord, expected_group: &str) -> Option<Self> {
        let [topic, partition, offset, group, count, cause] = HEADERS.map(|name| {
            let header = record.headers.iter().rfind(|it| it.key == name)?;
            str::from_utf8(header.value.as_deref()?).ok()
        });
        group.filter(|group| *group == expected_group)?;
        let source = LetterId::from_str(&format!("{}:{}", partition?, offset?)).ok()?;
        Some(Self {
            id: LetterId {
                partition: record.partition,
                offset: record.offset,
            },
            timestamp: record.timestamp,
            source: TopicPartition::new(topic?, source.partition),
            offset: source.offset,
            delivery_count: count.and_then(|it| it.parse().ok()),
            cause: cause.unwrap_or_default().to_owned(),
        })
    }
}

/// The group's dead-letter topic, if it has one.
pub async fn topic_of(admin: &Admin<RealIo>, group: &str) -> Result<Option<String>, AdminError> {
    let resource = ConfigResource {
        kind: ResourceType::Group,
        name: group.into(),
    };
    let entries = admin.describe_configs(&resource, None).await?;
    let entry = entries.into_iter().find(|it| it.name == TOPIC_NAME);
    let name = entry.and_then(|it| it.value).map(|it| it.to_string());
    Ok(name.filter(|name| !name.is_empty()))
}

/// Reads the dead letters of one group.
pub struct Reader {
    admin: Admin<RealIo>,
    all: Cursor,
    committed: Cursor,
    group: String,
    topic: String,
}

/// Why a dead letter's record is not sent again.
#[derive(Debug)]
pub enum RecoveryError {
    /// The cluster could not be read.
    Failed(String),
    /// The record is missing, aborted, or perhaps not the one that the group gave up.
    Refused(String),
}

impl From<String> for RecoveryError {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}

/// What a source partition has at a dead letter's offset.
enum Original {
    Gone,
    Found {
        record: Box<ConsumerRecord>,
        is_certain: bool,
    },
}

/// Reads ranges of offsets, at one isolation level.
struct Cursor {
    consumer: Consumer<RealIo>,
}

impl Reader {
    /// `client` must not create topics.
    #[must_use]
    pub fn new(client: Client<RealIo>, group: &str, topic: &str) -> Self {
        Self {
            all: Cursor::new(client.clone(), IsolationLevel::ReadUncommitted),
            committed: Cursor::new(client.clone(), IsolationLevel::ReadCommitted),
            admin: Admin::with_client(client),
            group: group.to_owned(),
            topic: topic.to_owned(),
        }
    }

    /// The dead letters among the `last` records of each of the topic's `partitions`, oldest first.
    /// Also returns whether there are earlier records.
    pub async fn list(
        &mut self,
        partitions: i32,
        last: i64,
    ) -> Result<(Vec<DeadLetter>, bool), String> {
        let (group, mut letters, mut is_cut) = (self.group.clone(), Vec::new(), false);
        for index in 0..partitions {
            let partition = TopicPartition::new(self.topic.as_str(), index);
            let Range { start, end } = self.all.bounds(&partition).await?;
            is_cut |= end - start > last;
            let collect = |it| letters.extend(DeadLetter::parse(&it, &group));
            self.all
                .scan(&partition, start.max(end - last)..end, collect)
                .await?;
        }
        letters.sort_by_key(|it| (it.timestamp, it.id));
        Ok((letters, is_cut))
    }

    /// The dead letter, and its record as it must be produced again. The original is preferred,
    /// because the copy in a dead letter lacks its headers.
    pub async fn recover(
        &mut self,
        id: LetterId,
        allows_unverified: bool,
    ) -> Result<(DeadLetter, Record), RecoveryError> {
        let partition = TopicPartition::new(self.topic.as_str(), id.partition);
        self.describe(&partition).await?;
        let copy = self.all.record_at(&partition, id.offset).await?;
        let found = copy.and_then(|it| Some((DeadLetter::parse(&it, &self.group)?, it)));
        let (letter, copy) = found.ok_or_else(|| {
            let (topic, group) = (&self.topic, &self.group);
            RecoveryError::Refused(format!(
                "{id} of {topic} is not a dead letter of group {group}"
            ))
        })?;
        let (source, offset) = (&letter.source, letter.offset);
        let unverified = |why: String| match allows_unverified {
            true => Ok(()),
            false => Err(RecoveryError::Refused(format!(
                "{id} cannot be verified: {why}. Check the record, and then use `ottla group resend --unverified`"
            ))),
        };
        let mut record = Record::to(source.topic.clone()).partition(source.partition);
        (record.key, record.value, record.headers) = match self.original(&letter, &copy).await? {
            Original::Gone if has_contents(&copy) => {
                unverified(format!(
                    "{source} no longer has its record at offset {offset}, so its copy may be of an aborted transaction"
                ))?;
                (copy.key, copy.value, Vec::new())
            }
            Original::Gone => {
                return Err(RecoveryError::Refused(format!(
                    "{id} has no copy of its record, and {source} no longer has that record at offset {offset}"
                )));
            }
            Original::Found { record, is_certain } => {
                if self.committed.record_at(source, offset).await?.is_none() {
                    return Err(RecoveryError::Refused(format!(
                        "the record of {id} is aborted, or behind an open transaction of {source}"
                    )));
                }
                if !is_certain {
                    unverified(format!(
                        "it has no topic id, so offset {offset} of {source} is another record if the topic was created again"
                    ))?;
                }
                (record.key, record.value, record.headers)
            }
        };
        Ok((letter, record))
    }

    /// Looks for the record that a dead letter stands for. A topic that was created again has
    /// another one at that offset.
    async fn original(
        &mut self,
        letter: &DeadLetter,
        copy: &ConsumerRecord,
    ) -> Result<Original, RecoveryError> {
        let source = &letter.source;
        let topic = self.describe(source).await?;
        let id = copy.headers.iter().rfind(|it| it.key == TOPIC_ID_HEADER);
        let id = id.and_then(|it| it.value.as_deref());
        if id.is_some_and(|id| topic.id.to_string().as_bytes() != id) {
            return Ok(Original::Gone);
        }
        let is_like_copy = |it: &ConsumerRecord| (&it.key, &it.value) == (&copy.key, &copy.value);
        Ok(match self.all.record_at(source, letter.offset).await? {
            Some(record) if !has_contents(copy) || is_like_copy(&record) => Original::Found {
                record: record.into(),
                is_certain: id.is_some(),
            },
            _ => Original::Gone,
        })
    }

    /// The partition's topic. A read would wait for a missing partition until its timeout.
    async fn describe(&self, partition: &TopicPartition) -> Result<Topic, RecoveryError> {
        let missing = || RecoveryError::Refused(format!("{partition} does not exist"));
        match self.admin.describe_topic(partition.topic.clone()).await {
            Ok(topic)
                if topic
                    .partitions
                    .iter()
                    .any(|it| it.index == partition.partition) =>
            {
                Ok(topic)
            }
            Ok(_) => Err(missing()),
            Err(AdminError::Broker(error)) if error.code == ErrorCode::UnknownTopicOrPartition => {
                Err(missing())
            }
            Err(error) => Err(format!("{partition}: {error}").into()),
        }
    }
}

fn has_contents(letter: &ConsumerRecord) -> bool {
    letter.key.is_some() || letter.value.is_some()
}

impl Cursor {
    fn new(client: Client<RealIo>, isolation_level: IsolationLevel) -> Self {
        let config = ConsumerConfig {
            auto_commit: false,
            // Retention may delete records during a read.
            auto_offset_reset: AutoOffsetReset::Earliest,
            fetch_max_wait: POLL_TIMEOUT / 4,
            isolation_level,
            ..ConsumerConfig::default()
        };
        Self {
            consumer: Consumer::with_client(client, config),
        }
    }

    async fn record_at(
        &mut self,
        partition: &TopicPartition,
        offset: i64,
    ) -> Result<Option<ConsumerRecord>, String> {
        let mut found = None;
        if self.bounds(partition).await?.contains(&offset) {
            self.scan(partition, offset..offset + 1, |it| found = Some(it))
                .await?;
        }
        Ok(found)
    }

    async fn bounds(&self, partition: &TopicPartition) -> Result<Range<i64>, String> {
        let offset = async |spec| {
            let requested = BTreeMap::from([(partition.clone(), spec)]);
            match self
                .consumer
                .list_offsets(&requested)
                .await
                .remove(partition)
            {
                Some(Ok(found)) => Ok(found.offset),
                Some(Err(error)) => Err(format!("{partition}: {error}")),
                None => Err(format!("{partition}: the leader returned no offset")),
            }
        };
        Ok(offset(OffsetSpec::Earliest).await?..offset(OffsetSpec::Latest).await?)
    }

    async fn scan(
        &mut self,
        partition: &TopicPartition,
        offsets: Range<i64>,
        mut visit: impl FnMut(ConsumerRecord),
    ) -> Result<(), String> {
        let failed = |error| format!("{partition}: {error}");
        self.consumer.assign([partition.clone()]);
        self.consumer
            .seek(partition, offsets.start)
            .map_err(failed)?;
        let (mut position, mut idle_polls) = (offsets.start, 0);
        while position < offsets.end {
            let records = self.consumer.poll(POLL_TIMEOUT).await.map_err(failed)?;
            let wanted = records
                .into_iter()
                .filter(|it| offsets.contains(&it.offset));
            wanted.for_each(&mut visit);
            match self.consumer.position(partition).map_err(failed)? {
                Some(next) if next > position => (position, idle_polls) = (next, 0),
                _ if idle_polls < IDLE_POLLS_MAX => idle_polls += 1,
                _ => return Err(format!("{partition}: reading offset {position} timed out")),
            }
        }
        Ok(())
    }
}
