//! Compares a broker's decisions with the model's.
//!
//! A request that the model allows is made harmless. One that the model denies would do damage that
//! other invariants notice: it writes a corrupt record, or deletes the workload's topic.

use ottla_core::security::acl::{CLUSTER_NAME, Operation, Permission, ResourceType};
use ottla_wire::{
    ErrorCode,
    messages::{
        create_topics_request::CreatableTopic,
        fetch_request::{FetchPartition, FetchTopic},
        metadata_request::MetadataRequestTopic,
        *,
    },
    records::BatchBuilder,
};

use super::{
    Abandon, Tenant, WRONG_AUTHORIZATION,
    model::{GROUP, NEW_TOPIC},
    requests::{self, NO_PARTITION},
};
use crate::{comparisons, workload::raw::RawClient};

const TOPIC: ResourceType = ResourceType::TOPIC;

/// Whether the model allows a request, and the error code of its response.
type Outcome = Result<(bool, Option<i16>), Abandon>;

impl Tenant {
    /// Sends one request of each kind.
    pub(super) async fn probe(&self, session: &mut RawClient) -> Result<(), Abandon> {
        self.compare("Produce", self.produce(session).await)?;
        self.compare("Fetch", self.fetch(session).await)?;
        self.compare("Metadata", self.describe(session).await)?;
        self.compare("Heartbeat", self.heartbeat(session).await)?;
        self.probe_transactions(session).await?;
        self.probe_groups(session).await?;
        self.probe_offsets(session).await?;
        self.probe_topic(session).await?;
        self.compare("CreateTopics", self.create_topic(session).await)?;
        self.compare("DeleteTopics", self.delete_topic(session).await)?;
        self.compare("CreateAcls", self.grant_everything(session).await)
    }

    pub(super) fn compare(&self, api: &str, outcome: Outcome) -> Result<(), Abandon> {
        use ErrorCode::*;
        let (is_allowed, code) = outcome?;
        let code = ErrorCode::from(code.unwrap_or_default());
        let is_denied = match code {
            TopicAuthorizationFailed
            | GroupAuthorizationFailed
            | ClusterAuthorizationFailed
            | TransactionalIdAuthorizationFailed => true,
            RequestTimedOut | NotController => return Err(Abandon),
            _ => false,
        };
        comparisons::count(WRONG_AUTHORIZATION);
        if is_denied == is_allowed {
            let acls: Vec<_> = self.model.acls.iter().map(ToString::to_string).collect();
            let (code, host, acls) = (code.name(), &self.model.host, acls.join("; "));
            let detail = format!("{api} from {host} got {code} with these ACLs: {acls}");
            return Err(self.report(WRONG_AUTHORIZATION, detail));
        }
        Ok(())
    }

    fn may_on_cluster(&self, operation: Operation) -> bool {
        self.model
            .allows(operation, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    async fn produce(&self, session: &mut RawClient) -> Outcome {
        let is_allowed = self.model.allows(Operation::WRITE, TOPIC, &self.plan.topic);
        let mut batch = BatchBuilder::new();
        batch.push(0, None, Some(b"denied")).map_err(|_| Abandon)?;
        let partition = if is_allowed { NO_PARTITION } else { 0 };
        let request = requests::produce(&self.plan.topic, partition, batch.build());
        let topics = self.call(session, &request, 9).await?.responses;
        let mut results = topics.iter().flat_map(|topic| &topic.partition_responses);
        Ok((is_allowed, results.next().map(|it| it.error_code)))
    }

    async fn fetch(&self, session: &mut RawClient) -> Outcome {
        let topic = FetchTopic {
            topic: self.plan.topic.as_str().into(),
            partitions: vec![FetchPartition {
                partition: NO_PARTITION,
                ..Default::default()
            }],
            ..Default::default()
        };
        let request = FetchRequest {
            topics: vec![topic],
            ..Default::default()
        };
        let topics = self.call(session, &request, 12).await?.responses;
        let mut results = topics.iter().flat_map(|topic| &topic.partitions);
        let is_allowed = self.model.allows(Operation::READ, TOPIC, &self.plan.topic);
        Ok((is_allowed, results.next().map(|it| it.error_code)))
    }

    /// Also checks that no denied CreateTopics request has created the topic.
    async fn describe(&self, session: &mut RawClient) -> Outcome {
        let topic = MetadataRequestTopic {
            name: Some(NEW_TOPIC.into()),
            ..Default::default()
        };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let topics = self.call(session, &request, 12).await?.topics;
        let code = topics.first().map(|it| it.error_code);
        if code == Some(0) {
            let detail = format!("a denied request created {NEW_TOPIC}");
            return Err(self.report(WRONG_AUTHORIZATION, detail));
        }
        Ok((
            self.model.allows(Operation::DESCRIBE, TOPIC, NEW_TOPIC),
            code,
        ))
    }

    async fn heartbeat(&self, session: &mut RawClient) -> Outcome {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            ..Default::default()
        };
        let code = self.call(session, &request, 4).await?.error_code;
        Ok((
            self.model
                .allows(Operation::READ, ResourceType::GROUP, GROUP),
            Some(code),
        ))
    }

    async fn create_topic(&self, session: &mut RawClient) -> Outcome {
        let is_allowed = self.may_on_cluster(Operation::CREATE)
            || self.model.allows(Operation::CREATE, TOPIC, NEW_TOPIC);
        let topic = CreatableTopic {
            name: NEW_TOPIC.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            validate_only: is_allowed,
            ..Default::default()
        };
        let topics = self.call(session, &request, 7).await?.topics;
        Ok((is_allowed, topics.first().map(|it| it.error_code)))
    }

    async fn delete_topic(&self, session: &mut RawClient) -> Outcome {
        if self.may_on_cluster(Operation::DELETE)
            || self
                .model
                .allows(Operation::DELETE, TOPIC, &self.plan.topic)
        {
            return Ok((true, None));
        }
        let request = DeleteTopicsRequest {
            topic_names: vec![self.plan.topic.as_str().into()],
            timeout_ms: 5000,
            ..Default::default()
        };
        let results = self.call(session, &request, 5).await?.responses;
        Ok((false, results.first().map(|it| it.error_code)))
    }

    async fn grant_everything(&self, session: &mut RawClient) -> Outcome {
        let is_allowed = self.may_on_cluster(Operation::ALTER);
        let mut acl = self.marker();
        if !is_allowed {
            (acl.resource_type, acl.resource_name) = (TOPIC, "*".into());
            (acl.operation, acl.permission) = (Operation::ALL, Permission::ALLOW);
        }
        let results = self
            .call(session, &requests::create_acls(&[acl]), 3)
            .await?
            .results;
        Ok((is_allowed, results.first().map(|it| it.error_code)))
    }
}
