//! Drives a [`Round`] whenever a read waits for one. All waiting reads share it.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::Peer;
use ottla_core::{
    broker_lifecycle::confirmation::Round,
    limits::{BROKER_FENCED_HEARTBEAT, LOG_END_SYNC_TIMEOUT},
    time::Instant,
};
use ottla_io::Io;
use tokio::sync::{Notify, mpsc, watch};

use crate::{quorum::Quorum, storage::LeaseConfirmation};

pub(super) struct ConfirmationTask<I: Io> {
    pub(super) quorum: Quorum<I>,
    pub(super) heartbeat_wanted: Arc<Notify>,
    pub(super) lease_start: watch::Receiver<Option<Instant>>,
    /// Unshared connections to the voters, so that no vote waits behind these requests.
    pub(super) peers: BTreeMap<i32, Peer<I>>,
}

impl<I: Io> ConfirmationTask<I> {
    pub(super) async fn run(mut self, shared: Arc<LeaseConfirmation>) {
        let (io, mut needed_at) = (self.quorum.io().clone(), shared.needed_at.subscribe());
        while needed_at.changed().await.is_ok() {
            if *needed_at.borrow() < *shared.until.borrow() {
                continue;
            }
            let began = io.now().monotonic;
            match io.timeout(LOG_END_SYNC_TIMEOUT, self.round(began)).await {
                Some(Some(until)) => _ = shared.until.send_replace(until),
                _ => io.sleep_until(began.after(BROKER_FENCED_HEARTBEAT)).await,
            }
        }
    }

    async fn round(&mut self, began: Instant) -> Option<Instant> {
        let (mut leader, voters) = (self.quorum.leader(), self.quorum.voters());
        let (known, me) = (*leader.borrow_and_update(), self.quorum.settings().me.id);
        let ids = voters.iter().map(|voter| voter.key.id).collect();
        let mut round = Round::new(began, me, (known.id?, known.epoch), ids);
        self.heartbeat_wanted.notify_one();
        self.peers.retain(|id, _| voters.find(*id).is_some());
        let (sender, mut epochs) = mpsc::channel(1);
        for voter in round.awaited_voters().filter_map(|id| voters.find(id)) {
            let address = (voter.endpoint.host.clone(), voter.endpoint.port);
            self.request_epoch(voter.key.id, &address, sender.clone());
        }
        drop(sender);
        loop {
            let lease_start = *self.lease_start.borrow_and_update();
            if let Some(until) = round.confirmed_until(lease_start, leader.borrow().epoch) {
                return Some(until);
            }
            let awaits_voters = round.awaited_voters().next().is_some();
            tokio::select! {
                biased;
                _ = leader.changed() => return None,
                changed = self.lease_start.changed() => changed.ok()?,
                response = epochs.recv(), if awaits_voters => {
                    let (voter, epoch) = response?;
                    round.on_voter_epoch(voter, epoch);
                }
            }
        }
    }

    /// The request outlives its round, so that a slow voter's connection is still established, and
    /// a dead one's times out.
    fn request_epoch(&mut self, id: i32, address: &(String, u16), to: mpsc::Sender<(i32, i32)>) {
        let quorum = self.quorum.clone();
        let peer = self.peers.remove(&id);
        let peer = peer.filter(|it| it.address() == (&address.0, address.1));
        let peer = peer.unwrap_or_else(|| quorum.open(address));
        self.peers.insert(id, peer.clone());
        let request = async move {
            // One timeout to connect and one to respond. This bounds the number of tasks.
            let timeout = 2 * quorum.settings().request_timeout;
            if let Some(Some(epoch)) = quorum.io().timeout(timeout, quorum.epoch_of(&peer)).await {
                let _ = to.send((id, epoch)).await;
            }
        };
        self.quorum
            .io()
            .spawn_detached("voter-epoch", Box::pin(request));
    }
}
