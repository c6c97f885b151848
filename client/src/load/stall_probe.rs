//! Why nothing comes of a log that goes on.
//!
//! A broker gives the first batch whole, however large: one that is not has a damaged length. Some brokers find that out by
//! themselves, and give an error or nothing at all. A reader says so, where it knows it, but not whether that lasts, nor where
//! there is something again. So whoever has waited for long looks here.

use std::{collections::BTreeMap, time::Duration};

use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        FetchRequest,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
    },
    records::{BatchError, batches},
};

use super::{LoadError, LoadOptions};
use crate::{
    BrokerError, Client, ConnectError, IsolationLevel, PartitionError, PerPartition,
    TopicPartition, client::Lane,
};

/// Behind damage each offset is asked for, so that no good record is passed over; where that has gone on for so many, only one in
/// each such part of the way.
const ONE_BY_ONE: i64 = 4096;

/// How often a broker is asked that gives neither a batch nor a reason: it may be short of memory, or slow its clients down.
const TRIES: u32 = 5;

/// The time between them.
const TRY_INTERVAL: Duration = Duration::from_secs(1);

/// A place where nothing comes though the log goes on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    pub(super) offset: i64,
    pub(super) since: Instant,
    /// Looks that found damage there.
    looks: u32,
}

impl Stall {
    pub(super) fn new(offset: i64, since: Instant) -> Self {
        Self {
            offset,
            since,
            looks: 0,
        }
    }

    /// Counts a look that found damage. Gives how many there were.
    pub(super) fn count(&mut self) -> u32 {
        self.looks += 1;
        self.looks
    }
}

/// What the log has at an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// A whole batch.
    Batch,
    /// What no reader can take, and why.
    Damage(String),
    /// A batch that would be whole if so many bytes were asked for.
    Truncated(usize),
}

/// Asks the leader of a partition for single batches.
pub(super) struct StallProbe<'a, I: Io> {
    client: Client<I>,
    partition: &'a TopicPartition,
    isolation: IsolationLevel,
}

impl<'a, I: Io> StallProbe<'a, I> {
    pub(super) fn new(
        io: &I,
        partition: &'a TopicPartition,
        options: &LoadOptions,
    ) -> Result<Self, ConnectError> {
        let config = options.consumer.client.clone();
        Ok(Self {
            client: Client::new(io.clone(), &options.bootstrap, config)?,
            partition,
            isolation: options.consumer.isolation_level,
        })
    }

    /// What is there at `offset`: a batch, or damage. Fails if the broker does not say.
    pub(super) async fn at(&self, offset: i64) -> Result<ProbeResult, LoadError> {
        let mut bytes = 1;
        loop {
            let found = match self.fetch(offset, bytes).await {
                Ok(Some(data)) => self.judge(&data, offset, bytes),
                Ok(None) => Err(self.unread(offset, "the broker gives nothing for now")),
                Err(error) => Err(error),
            };
            match found {
                Ok(ProbeResult::Truncated(needed)) => bytes = needed,
                Err(error @ LoadError::Offsets(_)) if !error.is_final() => {
                    return Err(self.unread(offset, error));
                }
                found => return found,
            }
        }
    }

    /// The first offset behind `damaged` from which on there is something again, if there is one below `end`. Fails if the
    /// broker does not say: what is passed over never comes back.
    pub(super) async fn behind(&self, damaged: i64, end: i64) -> Result<Option<i64>, LoadError> {
        let (mut bad, mut good) = (damaged, end);
        while good - bad > 1 {
            let step = 1 + (bad - damaged) / ONE_BY_ONE;
            let at = bad + step.min((good - bad) / 2);
            match self.at_last(at).await? {
                ProbeResult::Damage(_) => bad = at,
                _ => good = at,
            }
        }
        Ok((good < end).then_some(good))
    }

    /// What is there, as soon as the broker says it.
    async fn at_last(&self, offset: i64) -> Result<ProbeResult, LoadError> {
        for _ in 1..TRIES {
            match self.at(offset).await {
                Err(error) if !error.is_final() => self.client.io.sleep(TRY_INTERVAL).await,
                found => return found,
            }
        }
        self.at(offset).await
    }

    /// An error that may pass.
    pub(super) fn unread(&self, offset: i64, why: impl ToString) -> LoadError {
        LoadError::Unread {
            partition: self.partition.clone(),
            offset,
            why: why.to_string(),
        }
    }

    async fn fetch(&self, offset: i64, bytes: usize) -> Result<Option<PartitionData>, LoadError> {
        let TopicPartition { topic, partition } = self.partition;
        let leader = self.leader().await?;
        let topic_id = self.client.metadata().topic_id(topic);
        let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
        let wanted = FetchPartition {
            partition: *partition,
            fetch_offset: offset,
            partition_max_bytes: bytes,
            ..Default::default()
        };
        let topics = vec![FetchTopic {
            topic: topic.clone(),
            topic_id,
            partitions: vec![wanted],
            ..Default::default()
        }];
        let request = FetchRequest {
            max_bytes: bytes,
            isolation_level: self.isolation.code(),
            topics,
            ..Default::default()
        };
        // Later versions know topics by their ids only.
        let cap = if topic_id.is_zero() { 12 } else { i16::MAX };
        let asked = self.client.call(leader, Lane::Fetch, cap, |_| request);
        let (_, response) = asked.await.map_err(PartitionError::Request)?;
        BrokerError::check(response.error_code, None).map_err(PartitionError::Broker)?;
        let mut data = response.responses.into_iter().flat_map(|it| it.partitions);
        Ok(data.next())
    }

    async fn leader(&self) -> Result<i32, LoadError> {
        let deadline = self.deadline();
        let wanted = BTreeMap::from([(self.partition.clone(), ())]);
        let mut answers = PerPartition::<()>::new();
        let leaders = self.client.by_leader(&wanted, deadline, &mut answers).await;
        if let Some(leader) = leaders.into_keys().next() {
            return Ok(leader);
        }
        let error = answers.remove(self.partition).and_then(Result::err);
        Err(error.unwrap_or(PartitionError::NoLeader).into())
    }

    fn deadline(&self) -> Instant {
        let now = self.client.io.now().monotonic;
        now.after(self.client.config().request_timeout)
    }

    /// What an answer says that was to have so many bytes, or one batch.
    fn judge(&self, data: &PartitionData, offset: i64, bytes: usize) -> Result<ProbeResult, LoadError> {
        let end = match self.isolation {
            // What is behind it belongs to transactions that are open.
            IsolationLevel::ReadCommitted => data.last_stable_offset,
            IsolationLevel::ReadUncommitted => data.high_watermark,
        };
        match ErrorCode::from(data.error_code) {
            ErrorCode::None => {}
            code @ ErrorCode::CorruptMessage => {
                let why = format!("the broker says {}", code.name());
                return Ok(ProbeResult::Damage(why));
            }
            code => return Err(PartitionError::Broker(BrokerError::new(code)).into()),
        }
        let records = data.records.clone().unwrap_or_default();
        let most = self.client.config().max_response_bytes;
        match batches(records).next() {
            Some(Ok(_)) => Ok(ProbeResult::Batch),
            None if end > offset => {
                let why = format!("the broker gives nothing, though the log goes on to {end}");
                Err(self.unread(offset, why))
            }
            None => Err(self.unread(offset, format!("the log ends at offset {end} now"))),
            Some(Err(BatchError::TooShort { needed, .. })) if needed > bytes && needed <= most => {
                Ok(ProbeResult::Truncated(needed))
            }
            Some(Err(error)) => Ok(ProbeResult::Damage(error.to_string())),
        }
    }
}
