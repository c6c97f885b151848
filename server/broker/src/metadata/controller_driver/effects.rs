//! Applies committed changes on this node, in order: first the image, then the local partitions,
//! then the metadata listeners, and last the responses. Creating ten thousand partitions takes
//! seconds. Meanwhile the controller keeps handling requests and heartbeats; only outputs that
//! depend on those partitions wait.

use std::{collections::VecDeque, time::Duration};

use ottla_core::{
    controller::Output,
    metadata::{
        MetadataDelta,
        reconcile::{OpenRetries, Unopened},
    },
    time::Instant,
};
use ottla_io::Io;

use super::{DriveError, Driver};
use crate::metadata::{Metadata, Published, changes::Changes, publish::PartitionUpdate};

/// Committed changes that are not fully applied yet.
#[derive(Default)]
pub(super) struct Effects {
    /// The change that is being applied to the local partitions.
    in_flight: Option<(Change, PartitionUpdate)>,
    /// Outputs queued after that change.
    waiting: VecDeque<Output>,
    retries: OpenRetries,
}

/// A metadata change to apply to the local partitions.
struct Change {
    delta: MetadataDelta,
    trigger: Trigger,
}

enum Trigger {
    /// Startup: the delta covers the whole image.
    Start,
    /// New records were published, up to this offset.
    New(i64),
    /// A retry of partitions that failed to open, after this back-off.
    Retry(Duration),
}

impl Effects {
    /// The last offset of the last queued publication.
    fn last_offset(&self) -> Option<i64> {
        self.waiting.iter().rev().find_map(|output| match output {
            Output::Publish { last_offset, .. } => Some(*last_offset),
            _ => None,
        })
    }

    /// Completes when the change in flight is applied to the partitions; never if there is none.
    pub(super) async fn partitions_updated(&mut self) -> Vec<Unopened> {
        match &mut self.in_flight {
            Some((_, update)) => update.await,
            None => std::future::pending().await,
        }
    }
}

impl<I: Io> Driver<I> {
    /// Queues `outputs`, and executes queued outputs until one has to wait for the partitions.
    pub(super) fn enqueue_effects(
        &mut self,
        outputs: impl IntoIterator<Item = Output>,
    ) -> Result<(), DriveError> {
        self.effects.waiting.extend(outputs);
        while self.effects.in_flight.is_none()
            && let Some(output) = self.effects.waiting.pop_front()
        {
            match output {
                Output::Append {
                    base_offset,
                    records,
                } => self.append(base_offset, &records)?,
                Output::Publish {
                    last_offset,
                    records,
                } => {
                    let Metadata {
                        cache,
                        changes: log,
                        ..
                    } = &self.metadata;
                    let mut changes = self.metadata.has_caught_up().then(Changes::default);
                    let delta = self.publisher.replay(
                        &cache.image,
                        &records,
                        last_offset,
                        changes.as_mut(),
                    )?;
                    log.report(&self.io, cache.node_id(), changes.unwrap_or_default());
                    self.apply_change(last_offset, delta);
                }
                Output::Reply { ticket, answer } => self.reply(ticket, answer),
                Output::Snapshot { end_offset } => self.start_snapshot(end_offset),
            }
        }
        Ok(())
    }

    /// Applies a change of the image to the local partitions and the metadata listeners.
    pub(super) fn apply_change(&mut self, last_offset: i64, delta: MetadataDelta) {
        self.metadata.cache.set_applied_offset(last_offset);
        self.metadata
            .controller
            .reach_brokers(&self.io, &delta.brokers);
        self.on_voters_committed(last_offset);
        let Metadata { cache, status, .. } = &self.metadata;
        if self.is_live && status.is_displaced(&cache.image()) {
            // The roles in the image are now those of the other process.
            let id = cache.node_id();
            status.fail(format!(
                "another process has registered as broker {id}; give each node its own node.id"
            ));
        } else if self.is_live && !delta.is_empty() {
            let trigger = Trigger::New(last_offset);
            self.start_change(Change { delta, trigger });
        } else if !self.is_live && self.is_registered() {
            // Metadata from before this incarnation registered names stale leaders, so it was not
            // applied.
            self.go_live();
        } else {
            cache.on_reconciled();
        }
    }

    /// A standalone node goes live explicitly, after it has elected itself for its partitions.
    fn is_registered(&self) -> bool {
        let Metadata {
            cache,
            raft,
            status,
            ..
        } = &self.metadata;
        raft.quorum().is_some() && status.is_registered(&cache.image())
    }

    /// Starts applying changes to the local partitions, beginning with the whole image.
    pub(crate) fn go_live(&mut self) {
        self.is_live = true;
        let mut delta = MetadataDelta::default();
        delta.mark_all(&self.metadata.cache.image());
        let trigger = Trigger::Start;
        self.start_change(Change { delta, trigger });
    }

    fn start_change(&mut self, change: Change) {
        let (io, image) = (&self.io, &self.metadata.cache.image);
        let update = match change.trigger {
            Trigger::Start => self.publisher.apply_image(io, image),
            Trigger::New(_) | Trigger::Retry(_) => {
                self.publisher.apply_delta(io, image, &change.delta)
            }
        };
        self.publisher.has_skipped_records = false;
        match update {
            Some(update) => self.effects.in_flight = Some((change, update)),
            None => self.finish_change(change, Vec::new()),
        }
    }

    /// Finishes the change in flight: notifies the listeners and resumes the queued outputs.
    /// `unopened` are the partitions that failed to open.
    pub(super) fn on_partitions_updated(
        &mut self,
        unopened: Vec<Unopened>,
    ) -> Result<(), DriveError> {
        if let Some((change, _)) = self.effects.in_flight.take() {
            self.finish_change(change, unopened);
        }
        self.enqueue_effects([])
    }

    fn finish_change(&mut self, change: Change, unopened: Vec<Unopened>) {
        let Change { mut delta, trigger } = change;
        self.metadata.cache.on_reconciled();
        let now = self.io.now().monotonic;
        match trigger {
            Trigger::Start => {
                self.effects.retries.schedule(now, unopened, None);
                self.metadata.cache.set_live();
                self.metadata.cache.notify_listeners(&delta);
            }
            Trigger::New(offset) => {
                self.effects.retries.schedule(now, unopened, None);
                self.metadata.cache.notify_listeners(&delta);
                self.metadata
                    .cache
                    .notify_subscribers(Published { offset, delta });
            }
            Trigger::Retry(waited) => {
                for (id, index) in &unopened {
                    delta.unmark_partition(*id, *index);
                }
                self.effects.retries.schedule(now, unopened, Some(waited));
                if !delta.is_empty() {
                    self.metadata.cache.notify_listeners(&delta);
                }
            }
        }
    }

    /// Waits until all committed changes are applied.
    pub(crate) async fn finish_effects(&mut self) -> Result<(), DriveError> {
        while self.effects.in_flight.is_some() {
            let unopened = self.effects.partitions_updated().await;
            self.on_partitions_updated(unopened)?;
        }
        Ok(())
    }

    /// The offset after the last record that is in the image or queued for it.
    pub(super) fn next_to_publish(&self) -> i64 {
        let applied = self.metadata.cache.applied_offset();
        self.effects.last_offset().unwrap_or(applied) + 1
    }

    /// When [`Driver::reopen`] is due.
    pub(super) fn next_reopen(&self) -> Option<Instant> {
        let is_free = self.effects.in_flight.is_none();
        self.effects.retries.next_timer().filter(|_| is_free)
    }

    /// Retries the partitions that failed to open.
    pub(super) fn reopen(&mut self) {
        let retry = self.effects.retries.take(&self.metadata.cache.image());
        if let Some((delta, waited)) = retry {
            let trigger = Trigger::Retry(waited);
            self.start_change(Change { delta, trigger });
        }
    }
}
