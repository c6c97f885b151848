//! AlterReplicaLogDirs (34): moves replicas between this broker's log directories (KIP-113).

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
        alter_replica_log_dirs_response::{
            AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
        },
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::{errors, partition_lookup},
    storage::{MoveError, TopicPartition},
};

/// Starts the moves and responds without waiting for them. DescribeLogDirs reports their progress.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results: BTreeMap<&Str, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    for directory in &request.dirs {
        let path = PathBuf::from(directory.path.as_str());
        for topic in &directory.topics {
            let partitions = results.entry(&topic.name).or_default();
            for &index in &topic.partitions {
                let code = move_to(broker, &topic.name, index, path.clone()).await;
                partitions.insert(index, code);
            }
        }
    }
    let partition = |(partition_index, code): (i32, ErrorCode)| AlterReplicaLogDirPartitionResult {
        partition_index,
        error_code: code as i16,
        ..Default::default()
    };
    let topic = |(name, partitions): (&Str, BTreeMap<i32, ErrorCode>)| {
        let partitions = partitions.into_iter().map(partition);
        AlterReplicaLogDirTopicResult {
            topic_name: name.clone(),
            partitions: partitions.collect(),
            ..Default::default()
        }
    };
    AlterReplicaLogDirsResponse {
        results: results.into_iter().map(topic).collect(),
        ..Default::default()
    }
}

async fn move_to<I: Io>(
    broker: &Arc<Broker<I>>,
    topic: &Str,
    index: i32,
    path: PathBuf,
) -> ErrorCode {
    let name = TopicPartition::new(topic.as_str(), index);
    match broker.storage.move_to(&name, path).await {
        Ok(()) => ErrorCode::None,
        // The reassignment tool retries until the replica exists on this broker.
        Err(MoveError::NotHere) => match partition_lookup::find(broker, topic, index) {
            Err(ErrorCode::UnknownTopicOrPartition) => ErrorCode::UnknownTopicOrPartition,
            _ => ErrorCode::ReplicaNotAvailable,
        },
        Err(error) => errors::of_move(error),
    }
}
