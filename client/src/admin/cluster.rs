//! Describes the brokers, the metadata quorum and log directories.

use std::collections::BTreeMap;

use ottla_io::Io;
use ottla_wire::{
    Str, Uuid,
    messages::{
        AlterReplicaLogDirsRequest, ApiVersionsRequest, DescribeClusterRequest,
        DescribeLogDirsRequest, DescribeQuorumRequest,
        alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic},
        describe_log_dirs_response::DescribeLogDirsResult,
        describe_quorum_request::{PartitionData, TopicData},
        describe_quorum_response::ReplicaState,
    },
};

use super::{Admin, AdminError, ControllerListener, PerPartition};
use crate::{
    error::{BrokerError, RequestError},
    metadata::{Broker, Metadata},
    types::{TopicPartition, numbers_by_topic},
};

/// The result of [`Admin::describe_cluster`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The cluster ID, which all nodes of the cluster share.
    pub cluster_id: Str,
    /// The broker that accepts controller requests, if known.
    pub controller: Option<i32>,
    /// The brokers, sorted by ID.
    pub brokers: Vec<Broker>,
}

/// The state of the KRaft metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumDescription {
    /// The node ID of the active controller, if there is one.
    pub leader: Option<i32>,
    /// The current epoch of the quorum.
    pub leader_epoch: i32,
    /// Metadata records below this offset are committed.
    pub high_watermark: i64,
    /// The controllers in the voter set.
    pub voters: Vec<QuorumReplica>,
    /// Brokers and controllers that replicate the metadata log without voting.
    pub observers: Vec<QuorumReplica>,
}

/// A replica of the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumReplica {
    /// The replica's `node.id`.
    pub id: i32,
    /// The ID of the metadata log directory; zero if unknown. After a disk replacement a node is a
    /// new replica, and its old replica may still be a voter.
    pub directory_id: Uuid,
    /// The log end offset; -1 if unknown.
    pub log_end: i64,
    /// The time of the last fetch, in milliseconds since the Unix epoch; -1 if unknown.
    pub last_fetch: i64,
    /// When the replica was last caught up with the leader, in milliseconds since the Unix epoch;
    /// -1 if unknown.
    pub last_caught_up: i64,
}

/// A log directory of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDir {
    /// The path on the broker's file system.
    pub path: Str,
    /// An error if the directory is unusable.
    pub state: Result<(), BrokerError>,
    /// The size of the volume in bytes; -1 if the broker does not report it.
    pub total_bytes: i64,
    /// The free space on the volume in bytes; -1 if the broker does not report it.
    pub usable_bytes: i64,
    /// The replicas stored in the directory.
    pub replicas: BTreeMap<TopicPartition, LogDirReplica>,
}

/// A replica in a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogDirReplica {
    /// The size of the log in bytes.
    pub size: i64,
    /// The replica's lag in offsets, as reported by DescribeLogDirs.
    pub offset_lag: i64,
    /// Whether this is a future replica, which is being copied from another directory.
    pub is_future: bool,
}

impl<I: Io> Admin<I> {
    /// Returns the cluster ID, the controller and the brokers.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, AdminError> {
        let request = |_| DescribeClusterRequest::default();
        let response = match self.call_any_broker(request).await {
            Ok((_, response)) => response,
            Err(AdminError::Request(RequestError::UnsupportedVersion { .. })) => {
                return self.describe_by_metadata().await;
            }
            Err(error) => return Err(error),
        };
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        let mut brokers: Vec<Broker> = response
            .brokers
            .iter()
            .map(|b| Broker {
                id: b.broker_id,
                host: b.host.detach(),
                port: u16::try_from(b.port).unwrap_or(0),
                rack: b.rack.as_ref().map(Str::detach),
            })
            .collect();
        brokers.sort_by_key(|b| b.id);
        Ok(ClusterDescription {
            cluster_id: response.cluster_id.detach(),
            controller: Some(response.controller_id).filter(|id| *id >= 0),
            brokers,
        })
    }

    /// Fallback for brokers before Apache Kafka 2.8, which lack DescribeCluster.
    async fn describe_by_metadata(&self) -> Result<ClusterDescription, AdminError> {
        let response = self.metadata(Some(&[])).await?;
        let now = self.client.io.now().monotonic;
        let metadata = Metadata::default().refreshed(&response, now);
        Ok(ClusterDescription {
            cluster_id: metadata.cluster_id.unwrap_or_default(),
            controller: metadata.controller,
            brokers: metadata.brokers.into_values().collect(),
        })
    }

    /// Returns the leader of the metadata quorum and the progress of each replica.
    pub async fn describe_quorum(&self) -> Result<QuorumDescription, AdminError> {
        Ok(self.describe_quorum_with_listeners().await?.0)
    }

    /// The cluster's finalized level of a feature, such as `share.version`, or 0 if it has none.
    pub async fn feature_level(&self, name: &str) -> Result<i16, AdminError> {
        let request = |_| ApiVersionsRequest {
            client_software_name: Str::from_static("ottla-client"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        let (_, response) = self.call_any_broker(request).await?;
        BrokerError::check(response.error_code, None)?;
        let feature = response
            .finalized_features
            .iter()
            .find(|it| it.name == name);
        Ok(feature.map_or(0, |it| it.max_version_level))
    }

    /// Like [`Admin::describe_quorum`], with the first listener of each voter by node ID. Brokers
    /// before Apache Kafka 3.9 report no listeners.
    pub async fn describe_quorum_with_listeners(
        &self,
    ) -> Result<(QuorumDescription, BTreeMap<i32, ControllerListener>), AdminError> {
        let request = |_| DescribeQuorumRequest {
            topics: vec![TopicData {
                topic_name: Str::from_static("__cluster_metadata"),
                partitions: vec![PartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let (_, response) = self.call_any_broker(request).await?;
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        let partition = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or_else(|| AdminError::Missing {
            what: "the metadata".to_owned(),
        })?;
        BrokerError::check(partition.error_code, partition.error_message.as_deref())?;
        let replicas =
            |replicas: &[ReplicaState]| replicas.iter().map(QuorumReplica::from).collect();
        let listeners = response.nodes.iter().filter_map(|node| {
            let first = node.listeners.first()?;
            let listener = ControllerListener::new(&first.name, &first.host, first.port);
            Some((node.node_id, listener))
        });
        let quorum = QuorumDescription {
            leader: Some(partition.leader_id).filter(|id| *id >= 0),
            leader_epoch: partition.leader_epoch,
            high_watermark: partition.high_watermark,
            voters: replicas(&partition.current_voters),
            observers: replicas(&partition.observers),
        };
        Ok((quorum, listeners.collect()))
    }

    /// Returns the log directories of each given broker.
    pub async fn describe_log_dirs(
        &self,
        brokers: &[i32],
    ) -> Result<BTreeMap<i32, Result<Vec<LogDir>, AdminError>>, AdminError> {
        let mut results = BTreeMap::new();
        for &broker in brokers {
            // Null requests all partitions; an empty list would request none.
            let all = |_| DescribeLogDirsRequest {
                topics: None,
                ..Default::default()
            };
            let result = self.call_broker(broker, all).await.and_then(|response| {
                BrokerError::check(response.error_code, None)?;
                Ok(response.results.iter().map(LogDir::from).collect())
            });
            results.insert(broker, result);
        }
        Ok(results)
    }

    /// Assigns replicas on `broker` to the log directory `path`, as listed by
    /// [`Admin::describe_log_dirs`]. Replicas in another directory stay online while they move. The
    /// call returns before the move completes.
    pub async fn alter_replica_log_dirs(
        &self,
        broker: i32,
        path: &str,
        partitions: &[TopicPartition],
    ) -> Result<PerPartition<()>, AdminError> {
        let topics = numbers_by_topic(partitions);
        let topic = |(name, partitions)| AlterReplicaLogDirTopic {
            name,
            partitions,
            ..Default::default()
        };
        let directory = AlterReplicaLogDir {
            path: path.into(),
            topics: topics.into_iter().map(topic).collect(),
            ..Default::default()
        };
        let request = |_| AlterReplicaLogDirsRequest {
            dirs: vec![directory.clone()],
            ..Default::default()
        };
        let response = self.call_broker(broker, request).await?;
        let mut results = PerPartition::new();
        for topic in &response.results {
            for one in &topic.partitions {
                let name = TopicPartition::new(topic.topic_name.detach(), one.partition_index);
                results.insert(name, BrokerError::check(one.error_code, None));
            }
        }
        Ok(results)
    }
}

impl From<&ReplicaState> for QuorumReplica {
    fn from(replica: &ReplicaState) -> Self {
        Self {
            id: replica.replica_id,
            directory_id: replica.replica_directory_id,
            log_end: replica.log_end_offset,
            last_fetch: replica.last_fetch_timestamp,
            last_caught_up: replica.last_caught_up_timestamp,
        }
    }
}

impl From<&DescribeLogDirsResult> for LogDir {
    fn from(dir: &DescribeLogDirsResult) -> Self {
        let mut replicas = BTreeMap::new();
        for topic in &dir.topics {
            for p in &topic.partitions {
                replicas.insert(
                    TopicPartition::new(topic.name.detach(), p.partition_index),
                    LogDirReplica {
                        size: p.partition_size,
                        offset_lag: p.offset_lag,
                        is_future: p.is_future_key,
                    },
                );
            }
        }
        Self {
            path: dir.log_dir.detach(),
            state: BrokerError::check(dir.error_code, None),
            total_bytes: dir.total_bytes,
            usable_bytes: dir.usable_bytes,
            replicas,
        }
    }
}
