//! The start of a load: what brokers and store have to say before anything is loaded.
//!
//! Each step may fail for a moment, as when a data node was just killed, and is tried again like those that come later. What is
//! agreed on in the store is read back, so that a try whose outcome nobody knows does no harm.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::FutureExt as _;
use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use super::{
    Format, LoadError, LoadOptions, Stop, Store, migration, settings,
    member::GroupMember,
    store::{TimeoutStore, with_timeout},
    topic, store_check,
};
use crate::OffsetSpec;

/// The first wait before another try; it doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest wait before another try.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How long a load that is to end looks for brokers or a store that have never answered it: their address may be wrong, and
/// whoever gave it would rather hear that. Tests wait for it.
const ADDRESS_PATIENCE: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });

/// What a load has to know before it begins.
pub(super) struct StartupState {
    pub(super) wanted: BTreeSet<i32>,
    /// Where each ends, if the load does.
    pub(super) targets: BTreeMap<i32, i64>,
    /// How many partitions there were when the topic was loaded first.
    pub(super) first: i32,
    pub(super) topic_id: Uuid,
}

/// First steps, which are tried again as long as that may be of use.
pub(super) struct Startup<'a, I: Io> {
    io: &'a I,
    topic: &'a Str,
    options: &'a LoadOptions,
    stop: &'a Stop,
    since: Instant,
    wait: Duration,
    /// Answers that may have been out of date.
    doubts: u32,
    /// Whether brokers and store have answered.
    met: bool,
}

impl<'a, I: Io> Startup<'a, I> {
    pub(super) fn new(io: &'a I, topic: &'a Str, options: &'a LoadOptions, stop: &'a Stop) -> Self {
        Self {
            io,
            topic,
            options,
            stop,
            since: io.now().monotonic,
            wait: RETRY_MIN,
            doubts: 0,
            met: false,
        }
    }

    /// Learns what the load has to know.
    pub(super) async fn begin<S: Store, F: Format>(
        &mut self,
        store: &S,
        format: &F,
    ) -> Result<StartupState, LoadError> {
        loop {
            match self.learn(store, format).await {
                Ok(begun) => return Ok(begun),
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Makes sure that a group loads to this place.
    pub(super) async fn join(
        &mut self,
        member: &GroupMember<I>,
        wanted: &BTreeSet<i32>,
    ) -> Result<(), LoadError> {
        loop {
            match member.claimed(wanted).await {
                Ok(_) => return Ok(()),
                Err(error) => self.pause(error).await?,
            }
        }
    }

    async fn learn<S: Store, F: Format>(
        &mut self,
        store: &S,
        format: &F,
    ) -> Result<StartupState, LoadError> {
        let (io, topic, options) = (self.io, self.topic, self.options);
        let timeout = options.store_timeout;
        let described = topic::describe(io, topic, options).await?;
        let wanted = topic::wanted(&described, options)?;
        with_timeout(io, timeout, store_check::meet(store, topic)).await?;
        self.met = true;
        with_timeout(io, timeout, store_check::hold(store, topic)).await?;
        let agreed = settings::agree(store, &described, format, options);
        with_timeout(io, timeout, agreed).await?;
        let timed = TimeoutStore {
            io: io.clone(),
            store: store.clone(),
            timeout,
        };
        migration::migrate(&timed, topic, format.extension())
            .boxed()
            .await?;
        let first = settings::first_partitions(store, &described);
        let first = with_timeout(io, timeout, first).await?;
        let targets = match options.follow {
            true => BTreeMap::new(),
            false => topic::ends(io, topic, &wanted, OffsetSpec::Latest, options).await?,
        };
        Ok(StartupState {
            wanted,
            targets,
            first,
            topic_id: described.id,
        })
    }

    /// Waits before the next try. Gives the error back if there is to be none.
    async fn pause(&mut self, error: LoadError) -> Result<(), LoadError> {
        if error.may_be_stale() && !self.stop.is_set() {
            self.doubts += 1;
            if self.doubts < topic::METADATA_CONFIRMATIONS {
                let wait = topic::CONFIRMATION_BACKOFF;
                let _ = self.io.timeout(wait, self.stop.wait()).await;
                return Ok(());
            }
        }
        // Whoever says why not is at the right address.
        self.met |= !error.is_silence();
        let patience = match self.met || self.options.follow {
            true => self.options.patience,
            false => self.options.patience.map(|it| it.min(ADDRESS_PATIENCE)),
        };
        let spent = self.io.now().monotonic.since(self.since);
        let is_spent = patience.is_some_and(|patience| spent >= patience);
        if error.is_final() || is_spent || self.stop.is_set() {
            return Err(error);
        }
        tracing::warn!(topic = %self.topic, %error, "the load cannot begin yet, and is tried again");
        let _ = self.io.timeout(self.wait, self.stop.wait()).await;
        self.wait = (self.wait * 2).min(RETRY_MAX);
        Ok(())
    }
}
