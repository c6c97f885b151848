//! Why the active controller changed a partition: the input that it was handling.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};

use super::named;
use crate::{
    controller::{Controller, Input, Request},
    metadata::PartitionImage,
};

/// The part of a controller's input that an explanation needs.
#[derive(Clone, Debug, Default)]
pub(super) enum Trigger {
    /// A record that another controller decided, or this one before a restart.
    #[default]
    Replayed,
    /// The controller reverted its uncommitted records.
    Reverted,
    /// With the brokers that were unfenced before it.
    Timer(Vec<i32>),
    /// The leader proposed an ISR.
    AlterPartition(i32),
    /// A broker, and what it did.
    Broker(i32, &'static str),
    Other(&'static str),
}

impl Trigger {
    pub(super) fn of(controller: &Controller, input: &Input) -> Self {
        match input {
            Input::Replay { .. } => Self::Replayed,
            Input::AppendFailed | Input::AppendRefused { .. } => Self::Reverted,
            Input::Timer => {
                Self::Timer(controller.image().alive_brokers().map(|it| it.id).collect())
            }
            Input::Request { request, .. } => Self::of_request(controller, request),
            _ => Self::Other("the controller became active"),
        }
    }

    fn of_request(controller: &Controller, request: &Request) -> Self {
        match request {
            Request::Heartbeat(it) => Self::Broker(
                it.broker_id,
                match () {
                    () if !it.offline_log_dirs.is_empty() => "reported a failed log directory",
                    () if it.want_fence => "asked to be fenced",
                    () if it.want_shut_down => "asked for a controlled shutdown",
                    () if controller
                        .image()
                        .broker(it.broker_id)
                        .is_some_and(|it| !it.fenced) =>
                    {
                        "reported its log"
                    }
                    () => "caught up with the metadata and was unfenced",
                },
            ),
            Request::TakeIn(it) => {
                let known = controller.image().broker(it.broker_id);
                let what = match known.is_some_and(|known| known.epoch == it.previous_broker_epoch)
                {
                    true => "registered again after a clean shutdown",
                    false => "registered again after an unclean shutdown",
                };
                Self::Broker(it.broker_id, what)
            }
            Request::AlterPartition { request, .. } => Self::AlterPartition(request.broker_id),
            Request::AssignReplicas(it) => {
                let is_lost = it
                    .directories
                    .iter()
                    .any(|it| it.id == ottla_wire::Uuid::LOST_DIR);
                let what = match is_lost {
                    true => "reported that replicas are offline: a disk failed or is full",
                    false => "reported that its replica is online",
                };
                Self::Broker(it.broker_id, what)
            }
            Request::UnregisterBroker { broker_id } => Self::Broker(*broker_id, "was unregistered"),
            Request::ElectAfterRestart { broker_id, .. } => Self::Broker(*broker_id, "restarted"),
            Request::TakeOffline { broker_id, .. } => {
                Self::Broker(*broker_id, "started without the log")
            }
            Request::UnfenceBroker { broker_id } => Self::Broker(*broker_id, "was unfenced"),
            Request::ElectLeaders(it) => Self::Other(match it.election_type {
                0 => "an ElectLeaders request asked for the preferred leader",
                _ => "an ElectLeaders request asked for an unclean election",
            }),
            Request::AlterReassignments(_) => Self::Other("a client changed its reassignment"),
            Request::CreateTopics(_) => Self::Other("a request created the topic"),
            Request::CreatePartitions(_) => Self::Other("a client added partitions to the topic"),
            Request::DeleteTopics(_) => Self::Other("a client deleted the topic"),
            Request::AlterConfigs(_) | Request::IncrementalAlterConfigs(_) => {
                Self::Other("a client changed the configuration")
            }
            _ => Self::Other("a request required it"),
        }
    }

    /// The reason as a clause, if this controller made the decision. `exited` are the brokers whose
    /// address has refused connections since their last heartbeat.
    pub(super) fn reason(
        &self,
        controller: &Controller,
        exited: &BTreeSet<i32>,
        change: Option<(&PartitionImage, &PartitionImage)>,
    ) -> Option<String> {
        Some(match self {
            Self::Replayed | Self::Reverted => return None,
            Self::Broker(id, what) => format!("broker {id} {what}"),
            Self::Other(what) => (*what).into(),
            Self::AlterPartition(leader) => isr_reason(*leader, change?),
            Self::Timer(were_unfenced) => {
                let is_fenced =
                    |id: &&i32| controller.image().broker(**id).is_some_and(|it| it.fenced);
                match (were_unfenced.iter().find(is_fenced), change) {
                    (Some(id), _) if exited.contains(id) => format!(
                        "the process of broker {id} had exited, so the controller fenced the broker"
                    ),
                    (Some(id), _) => format!(
                        "broker {id} sent no heartbeat within broker.session.timeout.ms, so the \
                         controller fenced it"
                    ),
                    (None, Some((before, _))) if before.leader().is_none() => {
                        "the periodic election for partitions without a leader ran".into()
                    }
                    (None, _) => "auto.leader.rebalance.enable restores preferred leaders".into(),
                }
            }
        })
    }
}

fn isr_reason(leader: i32, (before, after): (&PartitionImage, &PartitionImage)) -> String {
    let added = after.isr.iter().filter(|id| !before.is_in_sync(**id));
    let added: Vec<i32> = added.copied().collect();
    let removed = before.isr.iter().filter(|id| !after.is_in_sync(**id));
    let what = match added.is_empty() {
        false => format!("{} had caught up", named("broker", added)),
        true => format!("{} had not kept up", named("broker", removed.copied())),
    };
    format!("broker {leader}, as the leader, reported that {what}")
}
