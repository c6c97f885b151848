//! The task that keeps a share consumer in its group.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, messages::ShareGroupHeartbeatRequest};

use super::session::Partition;
use crate::{
    client::Client,
    consumer::heartbeats::new_member_id,
    coordinator::{Coordinator, GroupError},
    sync::{Flag, lock},
};

const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Membership {
    pub(super) group: Str,
    pub(super) member_id: Str,
    /// The assigned partitions, or the error that has ended the membership.
    pub(super) assignment: Mutex<Result<BTreeSet<Partition>, GroupError>>,
    pub(super) closed: Flag,
    pub(super) has_left: Flag,
}

impl Membership {
    pub(super) fn start<I: Io>(client: &Client<I>, group: Str, topics: Vec<Str>) -> Arc<Self> {
        let membership = Arc::new(Self {
            group,
            member_id: new_member_id(&client.io),
            assignment: Mutex::new(Ok(BTreeSet::new())),
            closed: Flag::default(),
            has_left: Flag::default(),
        });
        client.io.spawn_detached(
            "share-group",
            Box::pin(Arc::clone(&membership).run(client.clone(), topics)),
        );
        membership
    }

    async fn run<I: Io>(self: Arc<Self>, client: Client<I>, topics: Vec<Str>) {
        let mut coordinator = Coordinator::of_group(self.group.clone());
        let mut request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.member_id.clone(),
            subscribed_topic_names: Some(topics),
            ..Default::default()
        };
        tokio::select! {
            biased;
            () = self.closed.wait() => {}
            error = self.stay(&client, &mut coordinator, &mut request) => *lock(&self.assignment) = Err(error),
        }
        // If this fails, the session timeout removes the member.
        request.member_epoch = -1;
        client
            .io
            .timeout(
                LEAVE_TIMEOUT,
                coordinator.call(&client, i16::MAX, &request, |it| it.error_code),
            )
            .await;
        self.has_left.set();
    }

    /// Sends heartbeats until an error that a retry cannot fix.
    async fn stay<I: Io>(
        &self,
        client: &Client<I>,
        coordinator: &mut Coordinator,
        request: &mut ShareGroupHeartbeatRequest,
    ) -> GroupError {
        use ErrorCode::{FencedMemberEpoch, GroupIdNotFound, UnknownMemberId};
        loop {
            request
                .subscribed_topic_names
                .iter()
                .flatten()
                .for_each(|topic| client.watch_topic(topic));
            let delay = match coordinator
                .call(client, i16::MAX, request, |it| it.error_code)
                .await
            {
                Ok(response) => {
                    request.member_epoch = response.member_epoch;
                    if let Some(assignment) = response.assignment {
                        let topics = assignment.topic_partitions.iter();
                        let partitions = topics.flat_map(|topic| {
                            topic
                                .partitions
                                .iter()
                                .map(|index| (topic.topic_id, *index))
                        });
                        *lock(&self.assignment) = Ok(partitions.collect());
                    }
                    Duration::from_millis(
                        response.heartbeat_interval_ms.max(1).unsigned_abs().into(),
                    )
                }
                Err(GroupError::Broker(error))
                    if request.member_epoch > 0
                        && matches!(
                            error.code,
                            FencedMemberEpoch | GroupIdNotFound | UnknownMemberId
                        ) =>
                {
                    request.member_epoch = 0;
                    Duration::ZERO
                }
                Err(error) if error.is_retriable() => client.retry_delay(0),
                Err(error) => return error,
            };
            client.io.sleep(delay).await;
        }
    }
}
