//! A Streams process with two threads, which send their own StreamsGroupHeartbeat requests. The
//! topology has a repartition topic, and a stateful subtopology with one standby.

use std::collections::BTreeSet;

use futures_util::future::join;
use ottla_io::Clock as _;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse, StreamsGroupHeartbeatRequest,
        StreamsGroupHeartbeatResponse,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        streams_group_heartbeat_request::{Subtopology, TaskIds, TopicInfo, Topology},
    },
};
use tokio::sync::watch;

use super::{GroupClient, ledger, until_stopped};
use crate::{
    ground_truth,
    random::SimRandom,
    settings::{OFFSETS, QUEUE, QUEUE_PARTITIONS},
    workload::coordinator::CoordinatorClient,
};

pub(crate) const GROUP: &str = "streamers";

/// Whether the task is active, its subtopology and its partition.
type Task = (bool, Str, i32);

/// The names of the active tasks in the ledger.
pub(crate) fn tasks() -> impl Iterator<Item = String> {
    (0..2).flat_map(|subtopology| {
        (0..QUEUE_PARTITIONS).map(move |index| format!("task {subtopology}_{index}"))
    })
}

fn topology() -> Topology {
    let internal = |name: &str| {
        vec![TopicInfo {
            name: format!("{GROUP}-{name}").into(),
            ..Default::default()
        }]
    };
    let first = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![QUEUE.into()],
        repartition_sink_topics: vec![format!("{GROUP}-repartition").into()],
        ..Default::default()
    };
    let second = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: internal("repartition"),
        state_changelog_topics: internal("changelog"),
        ..Default::default()
    };
    Topology {
        subtopologies: vec![first, second],
        ..Default::default()
    }
}

pub(crate) async fn run(own: GroupClient, random: SimRandom, stop: watch::Receiver<bool>) {
    let thread = |index: u32| {
        let own = GroupClient {
            holder: (own.holder.0.clone(), index),
            ..own.clone()
        };
        let coordinator = CoordinatorClient::new(&own.client, GROUP);
        Thread {
            own,
            coordinator,
            random: random.branch(&index.to_string()),
            epoch: 0,
            owned: BTreeSet::new(),
            reported: None,
        }
        .run()
    };
    until_stopped(async { _ = join(thread(0), thread(1)).await }, stop).await;
}

struct Thread {
    own: GroupClient,
    coordinator: CoordinatorClient,
    random: SimRandom,
    epoch: i32,
    owned: BTreeSet<Task>,
    /// What the coordinator knows this thread to own, if the last heartbeat succeeded.
    reported: Option<BTreeSet<Task>>,
}

impl Thread {
    async fn run(mut self) {
        for session in 0..=u32::MAX {
            let (io, (node, thread)) = (self.own.client.io.clone(), self.own.holder.clone());
            let id = format!("{node}-{}-{thread}-{session}", self.own.client.number).into();
            let until = io
                .now()
                .monotonic
                .after(self.random.micros(1_000_000..=10_000_000));
            self.abandon(0);
            while io.now().monotonic < until || ledger(|it| it.is_draining) {
                self.heartbeat(&id).await;
                io.sleep(self.random.micros(100_000..=400_000)).await;
                if self.random.chance(1, 2) {
                    self.commit(&id).await;
                }
            }
            self.abandon(-1);
            self.heartbeat(&id).await;
        }
    }

    fn abandon(&mut self, epoch: i32) {
        (self.epoch, self.owned) = (epoch, BTreeSet::new());
        ledger(|it| it.on_reset(&self.own.holder));
    }

    async fn heartbeat(&mut self, member_id: &Str) {
        // Java's clients omit what has not changed.
        let is_unchanged = self.reported.take().as_ref() == Some(&self.owned);
        let is_full = !is_unchanged || self.epoch <= 0 || self.random.chance(1, 2);
        let list = |is_active| {
            let owned = self.owned.iter().filter(|task| task.0 == is_active);
            is_full.then(|| {
                owned
                    .map(|(_, id, index)| TaskIds {
                        subtopology_id: id.clone(),
                        partitions: vec![*index],
                        ..Default::default()
                    })
                    .collect()
            })
        };
        let request = StreamsGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: member_id.clone(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: 3000,
            topology: (self.epoch == 0).then(topology),
            process_id: Some(self.own.holder.0.as_str().into()),
            active_tasks: list(true),
            standby_tasks: list(false),
            warmup_tasks: is_full.then(Vec::new),
            ..Default::default()
        };
        // As in Kafka, a deposed coordinator answers a heartbeat that needs no write.
        let is_proof = ground_truth::with(|it| it.are_leaders_known(OFFSETS)) == Some(true);
        let sent = ledger(|it| it.next_sequence());
        let Some(response) = self
            .coordinator
            .call(request, |it| it.error_code)
            .await
            .filter(|_| self.epoch >= 0)
        else {
            return;
        };
        match response.error_code.into() {
            ErrorCode::None => {
                if is_proof {
                    self.own.check(|it| it.on_confirmed(&self.own.holder, sent));
                }
                self.reported = Some(self.owned.clone());
                self.adopt(response);
            }
            ErrorCode::FencedMemberEpoch
            | ErrorCode::UnknownMemberId
            | ErrorCode::GroupIdNotFound => self.abandon(0),
            _ => {}
        }
    }

    /// Commits the source partitions of the active tasks. The member's epoch may be outdated.
    async fn commit(&mut self, member_id: &Str) -> Option<()> {
        let active = self.owned.iter().filter(|task| task.0);
        let topics = active.map(|(_, subtopology, index)| {
            let name = match subtopology.as_str() {
                "0" => QUEUE.to_owned(),
                _ => format!("{GROUP}-repartition"),
            };
            Some(OffsetCommitRequestTopic {
                topic_id: ground_truth::with(|it| it.topic_id(&name))??,
                name: name.into(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: *index,
                    ..Default::default()
                }],
                ..Default::default()
            })
        });
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            member_id: member_id.clone(),
            generation_id_or_member_epoch: self.epoch,
            topics: topics
                .collect::<Option<Vec<_>>>()
                .filter(|it| !it.is_empty())?,
            ..Default::default()
        };
        let first_error = |response: &OffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|it| &it.partitions);
            partitions
                .map(|it| it.error_code)
                .find(|it| *it != 0)
                .unwrap_or(0)
        };
        let sent = ledger(|it| it.next_sequence());
        if first_error(&self.coordinator.call(request, first_error).await?) == 0 {
            self.own.check(|it| it.on_committed(&self.own.holder, sent));
        }
        Some(())
    }

    /// Takes new tasks at once. A revocation sometimes waits for the next response.
    fn adopt(&mut self, response: StreamsGroupHeartbeatResponse) {
        let (Some(active), Some(standby)) = (response.active_tasks, response.standby_tasks) else {
            self.epoch = response.member_epoch;
            return;
        };
        let lists = active
            .iter()
            .map(|it| (true, it))
            .chain(standby.iter().map(|it| (false, it)));
        let tasks = lists.flat_map(|(is_active, it)| {
            it.partitions
                .iter()
                .map(move |index| (is_active, it.subtopology_id.detach(), *index))
        });
        let mut target: BTreeSet<Task> = tasks.collect();
        if self.epoch == response.member_epoch && self.random.chance(1, 2) {
            target.extend(self.owned.iter().cloned());
        }
        let holder = &self.own.holder;
        let names = |(is_active, id, index): &Task| {
            let active = is_active.then(|| format!("task {id}_{index}"));
            active
                .into_iter()
                .chain([format!("task {id}_{index} in {}", holder.0)])
        };
        self.owned
            .difference(&target)
            .flat_map(names)
            .for_each(|name| ledger(|it| it.on_revoked(holder, &name)));
        target
            .difference(&self.owned)
            .flat_map(names)
            .for_each(|name| ledger(|it| it.on_assigned(holder, &name)));
        (self.epoch, self.owned) = (response.member_epoch, target);
    }
}
