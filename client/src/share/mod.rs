//! The share consumer (KIP-932): consumes topics like a queue.
//!
//! Members of a share group get different records of the same partitions. A record is locked for
//! its member until the member [acknowledges](ShareConsumer::acknowledge) it or the lock expires.
//! It is delivered again unless it is accepted or rejected, up to the group's delivery limit.
//!
//! ```no_run
//! # async fn example<I: ottla_io::Io>(io: I) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use ottla_client::share::{Outcome, ShareConsumer};
//!
//! let mut consumer = ShareConsumer::new(io, ["127.0.0.1:9092"], "workers", ["jobs"])?;
//! for job in consumer.poll(Duration::from_secs(1)).await? {
//!     println!("{}, attempt {}", job.record.value_text(), job.delivery_count);
//!     consumer.acknowledge(&job, Outcome::Accept);
//! }
//! for (partition, result) in consumer.commit().await {
//!     result.map_err(|error| format!("{partition}: {error}"))?;
//! }
//! consumer.close().await;
//! # Ok(())
//! # }
//! ```

mod membership;
mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use ottla_io::Io;
use ottla_wire::Str;

use self::{
    membership::Membership,
    session::{Partition, Session},
};
use crate::{
    client::{Client, ClientConfig},
    consumer::ConsumerRecord,
    coordinator::GroupError,
    error::ConnectError,
    sync::lock,
    types::TopicPartition,
};

/// Settings of a share consumer. Timeouts and the delivery limit are the group's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOptions {
    /// `max.poll.records`, for each broker. The batch that reaches it is returned whole.
    pub max_records: i32,
    /// `share.acquire.mode=record_limit`: never exceed `max_records`.
    pub is_record_limit: bool,
    /// `fetch.max.wait.ms`
    pub fetch_max_wait: Duration,
    /// `fetch.max.bytes`
    pub fetch_max_bytes: i32,
}

impl Default for ShareOptions {
    fn default() -> Self {
        Self {
            max_records: 500,
            is_record_limit: false,
            fetch_max_wait: Duration::from_millis(500),
            fetch_max_bytes: 50 << 20,
        }
    }
}

/// What a member reports about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// It is processed.
    Accept = 1,
    /// It should be delivered again.
    Release = 2,
    /// It cannot be processed, and should not be delivered again.
    Reject = 3,
    /// It needs more time: restart its lock timeout.
    Renew = 4,
}

/// A record that is locked for this consumer.
#[derive(Clone, Debug)]
pub struct ShareRecord {
    /// The record.
    pub record: ConsumerRecord,
    /// The number of this delivery, from 1.
    pub delivery_count: i16,
    /// The broker that holds the lock.
    pub broker: i32,
    partition: Partition,
}

/// The result of the acknowledgements for each partition.
pub type CommitResults = BTreeMap<TopicPartition, Result<(), GroupError>>;

/// A member of a share group.
pub struct ShareConsumer<I: Io> {
    client: Client<I>,
    options: ShareOptions,
    membership: Arc<Membership>,
    sessions: BTreeMap<i32, Session>,
    /// The first error of each partition whose acknowledgements a poll has sent.
    failed: CommitResults,
    /// Whether the last fetch returned records, so that no broker should delay the next.
    is_busy: bool,
}

impl<I: Io> fmt::Debug for ShareConsumer<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShareConsumer")
            .field("group", &self.membership.group)
            .finish_non_exhaustive()
    }
}

impl<I: Io> Drop for ShareConsumer<I> {
    fn drop(&mut self) {
        self.membership.closed.set();
    }
}

impl<I: Io> ShareConsumer<I> {
    /// Joins a share group with default settings.
    ///
    /// # Errors
    /// If a bootstrap address is invalid.
    pub fn new<S: AsRef<str>, T: Into<Str>>(
        io: I,
        bootstrap: impl IntoIterator<Item = S>,
        group: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<Self, ConnectError> {
        let client = Client::new(io, bootstrap, ClientConfig::default())?;
        Ok(Self::with_client(
            client,
            group,
            topics,
            ShareOptions::default(),
        ))
    }

    /// Joins a share group through an existing client.
    pub fn with_client<T: Into<Str>>(
        client: Client<I>,
        group: &str,
        topics: impl IntoIterator<Item = T>,
        options: ShareOptions,
    ) -> Self {
        let membership = Membership::start(
            &client,
            group.into(),
            topics.into_iter().map(Into::into).collect(),
        );
        Self {
            client,
            options,
            membership,
            sessions: BTreeMap::new(),
            failed: CommitResults::new(),
            is_busy: true,
        }
    }

    /// The id under which the coordinator and the brokers know this member.
    #[must_use]
    pub fn member_id(&self) -> &str {
        &self.membership.member_id
    }

    /// Sends the pending acknowledgements, and waits up to about `timeout` for records. If the
    /// future is dropped, the records in flight are delivered again when their locks expire.
    ///
    /// # Errors
    /// If the coordinator or a broker rejects the consumer for a reason that a retry cannot fix.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ShareRecord>, GroupError> {
        let (client, mut failures) = (self.client.clone(), 0);
        let deadline = client.io.now().monotonic.after(timeout);
        loop {
            let remaining = || deadline.since(client.io.now().monotonic);
            let mut wanted = self.wanted_partitions()?;
            for node in wanted.keys() {
                self.sessions
                    .entry(*node)
                    .or_insert_with(|| Session::new(*node, Arc::clone(&self.membership)));
            }
            let wait = if self.is_busy {
                Duration::ZERO
            } else {
                self.options.fetch_max_wait.min(remaining())
            };
            let (is_idle, options) = (wanted.is_empty(), &self.options);
            let fetches = self.sessions.iter_mut().map(|(node, session)| {
                session.fetch(
                    &client,
                    wanted.remove(node).unwrap_or_default(),
                    options,
                    wait,
                )
            });
            let (mut records, mut error) = (Vec::new(), None);
            for fetched in join_all(fetches).await {
                records.extend(fetched.records);
                error = fetched.error.or(error);
                self.failed.extend(
                    fetched
                        .acknowledged
                        .into_iter()
                        .filter(|(_, result)| result.is_err()),
                );
            }
            self.is_busy = !records.is_empty();
            if let Some(error) = error
                .clone()
                .filter(|it| !self.is_busy && !session::is_transient(it))
            {
                return Err(error);
            }
            if error.is_some() || is_idle {
                let refreshed = client.refresh_metadata(client.metadata().version);
                client
                    .io
                    .timeout(self.options.fetch_max_wait, refreshed)
                    .await;
                if !self.is_busy {
                    client
                        .io
                        .sleep(client.retry_delay(failures).min(remaining()))
                        .await;
                    failures += 1;
                }
            }
            if self.is_busy || remaining().is_zero() {
                return Ok(records);
            }
        }
    }

    /// The assigned partitions with their topics' names, by leader.
    fn wanted_partitions(&self) -> Result<BTreeMap<i32, BTreeMap<Partition, Str>>, GroupError> {
        let assigned: BTreeSet<Partition> = lock(&self.membership.assignment).clone()?;
        let (metadata, mut wanted) = (self.client.metadata(), BTreeMap::<_, BTreeMap<_, _>>::new());
        for partition in assigned {
            if let Some(name) = metadata.topic_name(partition.0)
                && let Some((leader, _)) = metadata.leader(name, partition.1)
            {
                wanted
                    .entry(leader)
                    .or_default()
                    .insert(partition, name.clone());
            }
        }
        Ok(wanted)
    }

    /// Reports what has become of a record. The next poll or commit sends that.
    pub fn acknowledge(&mut self, record: &ShareRecord, outcome: Outcome) {
        if let Some(session) = self.sessions.get_mut(&record.broker) {
            let offset = record.record.offset;
            session.acknowledge(
                (record.partition, &record.record.topic),
                (offset, offset),
                outcome as i8,
            );
        }
    }

    /// Sends the pending acknowledgements, and waits until they are durable. The results include
    /// the failures of those that polls have sent. After a failure, records may be delivered again.
    pub async fn commit(&mut self) -> CommitResults {
        self.send_acknowledgements(false).await
    }

    async fn send_acknowledgements(&mut self, closes: bool) -> CommitResults {
        let sent = self
            .sessions
            .values_mut()
            .map(|session| session.commit(&self.client, closes));
        let (mut results, mut failed) = (CommitResults::new(), std::mem::take(&mut self.failed));
        for (partition, result) in join_all(sent).await.into_iter().flatten() {
            if result.is_ok() {
                &mut results
            } else {
                &mut failed
            }
            .insert(partition, result);
        }
        results.append(&mut failed);
        results
    }

    /// Commits, releases the records that are not acknowledged, and leaves the group.
    pub async fn close(mut self) -> CommitResults {
        let results = self.send_acknowledgements(true).await;
        self.membership.closed.set();
        self.membership.has_left.wait().await;
        self.client.close().await;
        results
    }
}
