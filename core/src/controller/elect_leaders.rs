//! `ElectLeaders`: elections requested by an operator (KIP-183, KIP-460).

use alloc::{collections::BTreeSet, format, vec::Vec};

use ottla_wire::{
    ErrorCode, Str,
    messages::{
        ElectLeadersRequest, ElectLeadersResponse,
        elect_leaders_response::{PartitionResult, ReplicaElectionResult},
    },
    metadata::MetadataRecord,
};

use super::{
    Decision, Elector, RequestError, Response, check_count,
    leadership::{Election, Target},
    names::validate_topic_name,
    request::{ApiError, fields},
};
use crate::metadata::PartitionImage;

impl Elector<'_> {
    pub(super) fn elect_leaders(
        &self,
        request: &ElectLeadersRequest,
    ) -> Result<Decision, RequestError> {
        let election = match request.election_type {
            0 => Election::Preferred,
            1 => Election::Forced,
            _ => return Err(UNKNOWN_TYPE),
        };
        let mut records = Vec::new();
        let mut response = ElectLeadersResponse::default();
        let mut seen = BTreeSet::new();
        let mut elect = |topic: &Str, index: i32| {
            if !seen.insert((topic.clone(), index)) {
                return Err(ApiError::plain(ErrorCode::InvalidRequest));
            }
            let elected = self.elect_leader(topic, index, election);
            elected.map(|record| records.push(record))
        };
        let mut results: Vec<ReplicaElectionResult> = Vec::new();
        if let Some(requested) = &request.topic_partitions {
            for topic in requested {
                let partitions = topic.partitions.iter();
                let partitions = partitions.map(|&index| result(index, elect(&topic.topic, index)));
                results.push(ReplicaElectionResult {
                    topic: topic.topic.clone(),
                    partition_result: partitions.collect(),
                    ..Default::default()
                });
            }
        } else {
            for topic in self.cluster.image.topics() {
                let partitions = topic.partitions.keys();
                // A request for all partitions omits those that needed no election.
                let partitions = partitions.filter_map(|&index| match elect(&topic.name, index) {
                    Err(error) if error.code == ErrorCode::ElectionNotNeeded => None,
                    elected => Some(result(index, elected)),
                });
                results.push(ReplicaElectionResult {
                    topic: topic.name.clone(),
                    partition_result: partitions.collect(),
                    ..Default::default()
                });
            }
        }
        check_count(&records)?;
        response.replica_election_results = results;
        Ok(Decision {
            records,
            response: Response::ElectLeaders(response),
        })
    }

    fn elect_leader(
        &self,
        name: &str,
        index: i32,
        election: Election,
    ) -> Result<MetadataRecord, ApiError> {
        // The message repeats for every partition, so it omits a name that is too long for a topic.
        let shown = validate_topic_name(name).map_or("", |()| name);
        let unknown = |message| ApiError::new(ErrorCode::UnknownTopicOrPartition, message);
        let topic = self.cluster.image.topic(name);
        let topic = topic.ok_or_else(|| unknown(format!("No such topic as {shown}")))?;
        let partition = topic.partition(index);
        let partition =
            partition.ok_or_else(|| unknown(format!("No such partition as {shown}-{index}")))?;
        let (is_satisfied, failure_code) = match election {
            Election::Preferred => (
                partition.replicas.first() == Some(&partition.leader),
                ErrorCode::PreferredLeaderNotAvailable,
            ),
            _ => (
                partition.leader().is_some() && !self.has_replaceable_lost_leader(partition),
                ErrorCode::EligibleLeadersNotAvailable,
            ),
        };
        if is_satisfied {
            return Err(ApiError::plain(ErrorCode::ElectionNotNeeded));
        }
        let mut target = Target::of(partition);
        target.election = election;
        let record = self.change_partition(topic, index, target, |id| self.is_active(id));
        record.ok_or(ApiError::plain(failure_code))
    }

    /// Whether the leader's replica is lost, after a forced election, while a usable replica is
    /// active.
    fn has_replaceable_lost_leader(&self, partition: &PartitionImage) -> bool {
        let is_usable = |id: &i32| self.is_active(*id) && !partition.is_lost(*id);
        partition.is_lost(partition.leader) && partition.replicas.iter().any(is_usable)
    }
}

fn result(partition_id: i32, elected: Result<(), ApiError>) -> PartitionResult {
    let (error_code, error_message) = fields(elected);
    PartitionResult {
        partition_id,
        error_code,
        error_message,
        ..Default::default()
    }
}

const UNKNOWN_TYPE: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "Unknown election type.",
};
