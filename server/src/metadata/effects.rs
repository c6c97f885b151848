//! What is committed takes effect on this node in its order: the image, this node's partitions, whoever follows the
//! metadata, and then those who asked for it are answered. To make ten thousand partitions takes seconds, in which the
//! controller goes on deciding, and answers heartbeats: only what rests on their being there waits.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ottla_core::{controller::Output, metadata::MetadataDelta, time::Instant};
use ottla_io::Io;

use super::{
    Published,
    driver::{DriveError, Driver},
    publish::{Following, Unopened},
};

/// What is committed and not yet in effect.
#[derive(Default)]
pub(super) struct Effects {
    /// The change that this node's partitions are following.
    under_way: Option<(Change, Following)>,
    /// What comes after it.
    waiting: VecDeque<Output>,
}

/// A change that this node's partitions follow.
struct Change {
    delta: MetadataDelta,
    why: Why,
}

enum Why {
    /// The node has started, and this is all that there is.
    Start,
    /// It was published, up to this offset.
    New(i64),
    /// It could not be followed before, and waited so long.
    Again(Duration),
}

impl Effects {
    /// The offset up to which everything is in effect or waits here.
    fn last_offset(&self) -> Option<i64> {
        self.waiting.iter().rev().find_map(|output| match output {
            Output::Publish { last_offset, .. } => Some(*last_offset),
            _ => None,
        })
    }

    /// Completes when the partitions have followed the change under way; never if there is none.
    pub(super) async fn followed(&mut self) -> Vec<Unopened> {
        match &mut self.under_way {
            Some((_, following)) => following.await,
            None => std::future::pending().await,
        }
    }
}

impl<I: Io> Driver<I> {
    /// Performs these after all that waits, as far as that goes now.
    pub(super) fn take_effect(
        &mut self,
        outputs: impl IntoIterator<Item = Output>,
    ) -> Result<(), DriveError> {
        self.effects.waiting.extend(outputs);
        while self.effects.under_way.is_none()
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
                    let delta = self
                        .publisher
                        .replay(&self.shared.image, &records, last_offset)?;
                    self.act_on(last_offset, delta);
                }
                Output::Reply { ticket, answer } => self.reply(ticket, answer),
                Output::Snapshot { end_offset } => self.start_snapshot(end_offset),
            }
        }
        Ok(())
    }

    /// Has this node's partitions, and whoever follows the metadata, act on what has changed in the image.
    pub(super) fn act_on(&mut self, last_offset: i64, delta: MetadataDelta) {
        self.shared.applied.store(last_offset, Ordering::Release);
        super::probe::reach_brokers(&self.io, &self.shared, &delta.brokers);
        self.voters_settled(last_offset);
        if self.is_live && !delta.is_empty() {
            let why = Why::New(last_offset);
            self.follow_change(Change { delta, why });
        } else if !self.is_live && self.shared.is_registered() {
            // What was before the metadata knew of this run of the node says who led then.
            self.go_live();
        }
    }

    /// Has this node's partitions follow every change from now on. The first one is all that there is.
    pub(super) fn go_live(&mut self) {
        self.is_live = true;
        let mut delta = MetadataDelta::default();
        delta.mark_all(&self.shared.image());
        let why = Why::Start;
        self.follow_change(Change { delta, why });
    }

    fn follow_change(&mut self, change: Change) {
        let (io, image) = (&self.io, &self.shared.image);
        let following = match change.why {
            Why::Start => self.publisher.follow_all(io, image),
            Why::New(_) | Why::Again(_) => self.publisher.follow(io, image, &change.delta),
        };
        match following {
            Some(following) => self.effects.under_way = Some((change, following)),
            None => self.is_followed(change, Vec::new()),
        }
    }

    /// This node's partitions have followed the change under way, all but some: others are told, and what waited goes on.
    pub(super) fn followed(&mut self, unopened: Vec<Unopened>) -> Result<(), DriveError> {
        if let Some((change, _)) = self.effects.under_way.take() {
            self.is_followed(change, unopened);
        }
        self.take_effect([])
    }

    fn is_followed(&mut self, change: Change, unopened: Vec<Unopened>) {
        let Change { mut delta, why } = change;
        match why {
            Why::Start => {
                self.publisher.keep(&self.io, unopened, None);
                self.shared.go_live();
                self.shared.tell_followers(&delta);
            }
            Why::New(offset) => {
                self.publisher.keep(&self.io, unopened, None);
                self.shared.tell_followers(&delta);
                // Nobody subscribed is fine.
                let _ = self
                    .shared
                    .published
                    .send(Arc::new(Published { offset, delta }));
            }
            Why::Again(waited) => {
                for (id, index) in &unopened {
                    delta.unmark_partition(*id, *index);
                }
                self.publisher.keep(&self.io, unopened, Some(waited));
                if !delta.is_empty() {
                    self.shared.tell_followers(&delta);
                }
            }
        }
    }

    /// Waits until everything that is committed is in effect.
    pub(super) async fn finish_effects(&mut self) -> Result<(), DriveError> {
        while self.effects.under_way.is_some() {
            let unopened = self.effects.followed().await;
            self.followed(unopened)?;
        }
        Ok(())
    }

    /// The offset after the last record that was given to this node's image, or is about to be.
    pub(super) fn next_to_publish(&self) -> i64 {
        let applied = self.shared.applied.load(Ordering::Acquire);
        self.effects.last_offset().unwrap_or(applied) + 1
    }

    /// When [`Driver::reopen`] is wanted.
    pub(super) fn next_reopen(&self) -> Option<Instant> {
        let is_free = self.effects.under_way.is_none();
        self.publisher.next_reopen().filter(|_| is_free)
    }

    /// Tries again to open what could not be opened.
    pub(super) fn reopen(&mut self) {
        if let Some((delta, waited)) = self.publisher.try_again(&self.shared.image) {
            let why = Why::Again(waited);
            self.follow_change(Change { delta, why });
        }
    }
}
