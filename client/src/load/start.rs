//! The start-up of a load: the requests to the brokers and the store that precede loading.
//!
//! Each step is retried after a transient failure, such as a killed DataNode. Values written to the
//! store are read back, so a retry after an unknown outcome is safe.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::FutureExt as _;
use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use super::{
    Format, LoadError, Loader, Stop, Store,
    member::GroupMember,
    migration, settings,
    store::{TimeoutStore, with_timeout},
    store_check, topic,
};
use crate::OffsetSpec;

/// The initial back-off. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The maximum back-off.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// The retry timeout of a bounded load for brokers or a store that have never responded. It is
/// short because the address may be wrong. Shorter in tests.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 20 });

/// The result of the start-up.
pub(super) struct StartupState {
    pub(super) wanted: BTreeSet<i32>,
    /// The target offset of each partition. Empty in follow mode.
    pub(super) targets: BTreeMap<i32, i64>,
    /// The partition count at the topic's first load.
    pub(super) first: i32,
    pub(super) topic_id: Uuid,
}

/// Runs the start-up steps with retries.
pub(super) struct Startup<'a, I: Io> {
    io: &'a I,
    topic: &'a Str,
    options: &'a Loader,
    stop: &'a Stop,
    since: Instant,
    wait: Duration,
    /// The number of errors that may have come from stale metadata.
    stale_errors: u32,
    /// Whether the brokers and the store have responded.
    has_connected: bool,
}

impl<'a, I: Io> Startup<'a, I> {
    pub(super) fn new(io: &'a I, topic: &'a Str, options: &'a Loader, stop: &'a Stop) -> Self {
        Self {
            io,
            topic,
            options,
            stop,
            since: io.now().monotonic,
            wait: RETRY_MIN,
            stale_errors: 0,
            has_connected: false,
        }
    }

    /// Validates the topic, the store and the settings, and resolves the target offsets.
    pub(super) async fn begin<S: Store, F: Format>(
        &mut self,
        store: &S,
        format: &F,
    ) -> Result<StartupState, LoadError> {
        loop {
            match self.try_start(store, format).await {
                Ok(state) => return Ok(state),
                Err(error) => self.back_off(error).await?,
            }
        }
    }

    /// Checks that the group loads into this loader's target.
    pub(super) async fn join(
        &mut self,
        member: &GroupMember<I>,
        wanted: &BTreeSet<i32>,
    ) -> Result<(), LoadError> {
        loop {
            match member.claimed(wanted).await {
                Ok(_) => return Ok(()),
                Err(error) => self.back_off(error).await?,
            }
        }
    }

    async fn try_start<S: Store, F: Format>(
        &mut self,
        store: &S,
        format: &F,
    ) -> Result<StartupState, LoadError> {
        let (io, topic, options) = (self.io, self.topic, self.options);
        let timeout = options.store_timeout;
        let described = topic::describe(io, topic, options).await?;
        let wanted = topic::wanted(&described, options)?;
        with_timeout(io, timeout, store_check::check_reachable(store, topic)).await?;
        self.has_connected = true;
        with_timeout(
            io,
            timeout,
            store_check::check_conditional_put(store, topic),
        )
        .await?;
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

    /// Backs off before a retry. Returns the error if no retry is allowed.
    async fn back_off(&mut self, error: LoadError) -> Result<(), LoadError> {
        if error.may_be_stale() && !self.stop.is_set() {
            self.stale_errors += 1;
            if self.stale_errors < topic::METADATA_CONFIRMATIONS {
                let wait = topic::CONFIRMATION_BACKOFF;
                let _ = self.io.timeout(wait, self.stop.wait()).await;
                return Ok(());
            }
        }
        // An error response shows that the address is right.
        self.has_connected |= !error.is_unreachable();
        let timeout = match self.has_connected || self.options.follow {
            true => self.options.patience,
            false => self
                .options
                .patience
                .map(|it| it.min(FIRST_CONTACT_TIMEOUT)),
        };
        let spent = self.io.now().monotonic.since(self.since);
        let is_spent = timeout.is_some_and(|timeout| spent >= timeout);
        if error.is_final() || is_spent || self.stop.is_set() {
            return Err(error);
        }
        tracing::warn!(topic = %self.topic, %error, "cannot start the load; retrying");
        let _ = self.io.timeout(self.wait, self.stop.wait()).await;
        self.wait = (self.wait * 2).min(RETRY_MAX);
        Ok(())
    }
}
