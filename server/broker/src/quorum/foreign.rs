//! What a node does about a controller of another history (ADR 0030).
//!
//! | it meets | it |
//! | --- | --- |
//! | a foreign leader that is its own only voter, while the other voters are a majority | ignores that leader |
//! | any other foreign leader | stops |
//! | as sole voter, a leader that counts it among its voters | stops, if it leads or has a new directory id |

use ottla_client::Peer;
use ottla_core::{
    marks,
    quorum::{
        ElectionResponse, ReplicaKey, Request,
        continuity::{Comparison, EarlierEpochs, founds_cluster, has_majority_without, has_split},
    },
};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{
        DescribeQuorumRequest, describe_quorum_request as request,
        describe_quorum_response::PartitionData, fetch_response::LeaderIdAndEpoch,
    },
};

use super::{Leader, METADATA_TOPIC, Quorum};

/// What this node has seen of other histories.
#[derive(Debug, Default)]
pub(super) struct Foreign {
    /// A voter that leads a cluster of its own.
    ignored: Option<Leader>,
    pub(super) earlier_epochs: EarlierEpochs,
    /// The Vote requests received with this node's own key.
    pub(super) own_probes: u64,
    is_checking_rival: bool,
    has_stopped: bool,
}

impl<I: Io> Quorum<I> {
    /// Whether this node is stopping because the controllers have another history.
    pub(crate) fn has_met_foreign_log(&self) -> bool {
        self.state().foreign.has_stopped
    }

    /// Stops the node, because the log of `leader` does not continue the local one.
    pub(super) fn stop_for_foreign_log(&self, leader: i32) {
        marks::SETTLED_METADATA_CUT.reach();
        let path = &self.settings().path;
        let dir = path.parent().unwrap_or(path).display();
        self.stop_for(format!(
            "the metadata log of controller {leader} does not continue this node's, so nothing was \
             taken from it: one of them runs on an empty, restored or wrong volume. Put the right \
             volume back, and start this node again. If the controller's metadata is gone for \
             good, restore it from {dir}, or accept the loss by moving that directory away, \
             together with this node's partition directories if the cluster was founded again. \
             See \"A foreign metadata log\" in docs/deployment.md"
        ));
    }

    pub(super) fn stop_for(&self, why: String) {
        self.state().foreign.has_stopped = true;
        self.stop_fetching();
        self.resign();
        self.shared.failed.send_replace(Some(why.into()));
    }

    /// Handles the foreign log of the leader that this node follows, at `peer`.
    pub(super) async fn on_foreign_leader(&self, peer: &Peer<I>, epoch: i32, leader: i32) {
        // An observer cannot make the voters catch up with an epoch that it has entered.
        let can_leave = self.is_voter() || self.durable_end().is_some_and(|it| it.epoch == epoch);
        if !can_leave || !has_majority_without(&self.voters().keys(), leader) {
            return self.stop_for_foreign_log(leader);
        }
        match self.describe(peer).await.map(|it| it.current_voters.len()) {
            Some(1) => self.ignore(epoch, leader),
            Some(_) => self.stop_for_foreign_log(leader),
            // The next fetch compares again.
            None => {}
        }
    }

    fn ignore(&self, epoch: i32, id: i32) {
        let leader = Leader {
            epoch,
            id: Some(id),
        };
        if self.state().foreign.ignored.replace(leader) != Some(leader) {
            tracing::error!(
                voter = id,
                "ignoring a voter that leads a cluster of its own: it runs on a restored volume, or was formatted with --standalone again"
            );
        }
    }

    /// Passes on the leader that the controller at `peer` names, unless that is a voter that leads
    /// a cluster of its own.
    pub(super) async fn on_hint_from(&self, peer: &Peer<I>, hint: &LeaderIdAndEpoch) {
        let (epoch, id) = (hint.leader_epoch, hint.leader_id);
        let known = *self.shared.leader.borrow();
        if self.state().foreign.ignored
            == Some(Leader {
                epoch,
                id: Some(id),
            })
        {
            return;
        }
        let is_newer = epoch > known.epoch || epoch == known.epoch && known.id.is_none();
        let names_itself = self
            .address_of(id)
            .is_some_and(|(host, port)| peer.address() == (&host, port));
        // The election never follows a second leader of its epoch, so no fetch would compare logs.
        let own = self.state().election.state();
        if names_itself
            && own.epoch == epoch
            && own.leader.is_some_and(|leader| leader != id)
            && let Ok(Comparison::Missing | Comparison::Rewritten) =
                self.compare(peer, epoch, self.committed()).await
        {
            return self.on_foreign_leader(peer, epoch, id).await;
        }
        if is_newer
            && names_itself
            && has_majority_without(&self.voters().keys(), id)
            && self
                .describe(peer)
                .await
                .is_some_and(|it| it.current_voters.len() == 1)
        {
            match self.compare(peer, epoch, self.committed()).await {
                Ok(Comparison::Same | Comparison::Unknown) => {}
                Ok(Comparison::Missing | Comparison::Rewritten) => return self.ignore(epoch, id),
                Err(_) => return,
            }
        }
        self.on_leader_hint(hint);
    }

    /// Removes from a voter's response what would lead this node into another history.
    pub(super) fn screen(&self, request: &Request, answer: ElectionResponse) -> ElectionResponse {
        let named = Leader {
            epoch: answer.epoch,
            id: answer.leader,
        };
        ElectionResponse {
            leader: answer
                .leader
                .filter(|_| self.state().foreign.ignored != Some(named)),
            accepted: answer.accepted && !self.would_found_again(request),
            ..answer
        }
    }

    /// Whether `request` would found a cluster, although this node was in one.
    pub(super) fn would_found_again(&self, request: &Request) -> bool {
        self.shared.local.knows_cluster && founds_cluster(request)
    }

    /// Handles BeginQuorumEpoch from a leader at `address`. No other node can be elected while a
    /// sole voter leads, so if that leader confirms its claim, this node has split from it.
    pub(crate) fn check_rival(&self, address: (String, u16)) {
        let epoch = self.shared.leader.borrow().epoch;
        let leads = self.is_leader().then_some(epoch);
        if !self.is_voter()
            || !self.others().is_empty()
            || std::mem::replace(&mut self.state().foreign.is_checking_rival, true)
        {
            return;
        }
        let (quorum, me) = (self.clone(), self.settings().me);
        let check = async move {
            if let Some(rival) = quorum.describe(&quorum.open(&address)).await
                && rival.leader_id != me.id
                && let Some(entry) = rival
                    .current_voters
                    .iter()
                    .find(|it| it.replica_id == me.id)
                && let directory_id = entry.replica_directory_id
                && has_split(
                    me,
                    leads,
                    ReplicaKey { directory_id, ..me },
                    rival.leader_epoch,
                )
            {
                quorum.stop_for(format!(
                    "this node has a cluster of its own, but is a voter of the cluster that \
                     controller {} leads: it runs on an empty, restored or wrong volume. Put the \
                     right volume back. If that is gone, list the other controllers in \
                     controller.quorum.bootstrap.servers, and format an empty volume with \
                     `ottla storage format --no-initial-controllers`",
                    rival.leader_id
                ));
            }
            quorum.state().foreign.is_checking_rival = false;
        };
        self.shared
            .io
            .spawn_detached("check-rival", Box::pin(check));
    }

    /// The quorum that the controller at `peer` leads, if any.
    async fn describe(&self, peer: &Peer<I>) -> Option<PartitionData> {
        let build = |_| DescribeQuorumRequest {
            topics: vec![request::TopicData {
                topic_name: Str::from_static(METADATA_TOPIC),
                partitions: vec![request::PartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let (_, response) = peer
            .call(self.settings().request_timeout, build)
            .await
            .ok()?;
        let mut partitions = response.topics.into_iter().flat_map(|it| it.partitions);
        partitions.find(|it| it.error_code == 0)
    }
}
