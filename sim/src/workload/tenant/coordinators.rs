//! Compares a broker's decisions on transactions and the newer groups with the model's. The
//! requests name no existing producer or member, so those that are allowed have no effect.

use ottla_core::security::acl::{Operation, ResourceType};
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        txn_offset_commit_request::TxnOffsetCommitRequestTopic, *,
    },
};

use super::{
    Abandon, Tenant,
    model::{GROUP, TRANSACTIONAL_ID},
};
use crate::{ground_truth, workload::raw::RawClient};

impl Tenant {
    pub(super) fn may_join(&self) -> bool {
        self.model
            .allows(Operation::READ, ResourceType::GROUP, GROUP)
    }

    fn may_transact(&self) -> bool {
        self.model.allows(
            Operation::WRITE,
            ResourceType::TRANSACTIONAL_ID,
            TRANSACTIONAL_ID,
        )
    }

    pub(super) fn may_on_topic(&self, operation: Operation) -> bool {
        self.model
            .allows(operation, ResourceType::TOPIC, &self.plan.topic)
    }

    pub(super) async fn probe_transactions(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let may_transact = self.may_transact();
        let (id, topic) = (
            || TRANSACTIONAL_ID.into(),
            || self.plan.topic.as_str().into(),
        );

        let request = InitProducerIdRequest {
            transactional_id: Some(id()),
            transaction_timeout_ms: i32::MAX,
            ..Default::default()
        };
        let code = self.call(session, &request, 4).await?.error_code;
        self.compare("InitProducerId", Ok((may_transact, Some(code))))?;

        let topics = vec![AddPartitionsToTxnTopic {
            name: topic(),
            partitions: vec![0],
            ..Default::default()
        }];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id(),
            v3_and_below_topics: topics,
            ..Default::default()
        };
        let topics = self
            .call(session, &request, 3)
            .await?
            .results_by_topic_v3_and_below;
        let code = topics
            .iter()
            .flat_map(|it| &it.results_by_partition)
            .map(|it| it.partition_error_code)
            .next();
        self.compare(
            "AddPartitionsToTxn",
            Ok((may_transact && self.may_on_topic(Operation::WRITE), code)),
        )?;

        self.probe_commits(session).await
    }

    async fn probe_commits(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let may_transact = self.may_transact();
        let (id, topic) = (
            || TRANSACTIONAL_ID.into(),
            || self.plan.topic.as_str().into(),
        );
        let request = AddOffsetsToTxnRequest {
            transactional_id: id(),
            group_id: GROUP.into(),
            ..Default::default()
        };
        let code = self.call(session, &request, 3).await?.error_code;
        self.compare(
            "AddOffsetsToTxn",
            Ok((may_transact && self.may_join(), Some(code))),
        )?;

        let topics = vec![TxnOffsetCommitRequestTopic {
            name: topic(),
            partitions: vec![Default::default()],
            ..Default::default()
        }];
        let request = TxnOffsetCommitRequest {
            transactional_id: id(),
            group_id: GROUP.into(),
            topics,
            ..Default::default()
        };
        let topics = self.call(session, &request, 4).await?.topics;
        let code = topics
            .iter()
            .flat_map(|it| &it.partitions)
            .map(|it| it.error_code)
            .next();
        self.compare(
            "TxnOffsetCommit",
            Ok((
                may_transact && self.may_join() && self.may_on_topic(Operation::READ),
                code,
            )),
        )?;

        let request = EndTxnRequest {
            transactional_id: id(),
            ..Default::default()
        };
        let code = self.call(session, &request, 4).await?.error_code;
        self.compare("EndTxn", Ok((may_transact, Some(code))))
    }

    pub(super) async fn probe_groups(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let member = || Uuid::from_parts(1, 1).to_string().into();
        macro_rules! probe {
            ($request:ident, $version:literal, $($field:ident: $value:expr),*) => {
                let request = $request { $($field: $value,)* ..Default::default() };
                let code = self.call(session, &request, $version).await?.error_code;
                // An older release lacks the feature.
                if code != ErrorCode::UnsupportedVersion as i16 {
                    self.compare(stringify!($request), Ok((self.may_join(), Some(code))))?;
                }
            };
        }
        let group = || GROUP.into();
        probe!(ConsumerGroupHeartbeatRequest, 1, group_id: group(), member_id: member(), member_epoch: 1);
        probe!(ShareGroupHeartbeatRequest, 1, group_id: group(), member_id: member(), member_epoch: 1);
        probe!(StreamsGroupHeartbeatRequest, 0, group_id: group(), member_id: member(), member_epoch: 1);
        probe!(ShareFetchRequest, 1, group_id: Some(group()), member_id: Some(member()), share_session_epoch: 1);
        probe!(ShareAcknowledgeRequest, 1, group_id: Some(group()), member_id: Some(member()), share_session_epoch: 1);
        self.probe_share_fetch(session).await
    }

    /// Opens a share session for the workload's topic, and closes it.
    async fn probe_share_fetch(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let topic_id = ground_truth::with(|it| it.topic_id(&self.plan.topic))
            .flatten()
            .ok_or(Abandon)?;
        let mut request = ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(
                Uuid::from_parts(2, self.plan.number.into())
                    .to_string()
                    .into(),
            ),
            max_records: 1,
            batch_size: 1,
            topics: vec![share_fetch_request::FetchTopic {
                topic_id,
                partitions: vec![Default::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = self.call(session, &request, 1).await?;
        if response.error_code != 0 {
            return Ok(());
        }
        let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let is_allowed = self.may_join() && self.may_on_topic(Operation::READ);
        self.compare(
            "ShareFetch",
            Ok((is_allowed, partitions.next().map(|it| it.error_code))),
        )?;
        (request.share_session_epoch, request.topics) = (-1, Vec::new());
        self.call(session, &request, 1).await.map(drop)
    }
}
