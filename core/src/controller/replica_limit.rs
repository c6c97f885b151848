//! Rejects new partitions that would give a broker more replicas than it is meant to serve.
//!
//! Internal topics and reassignments are exempt, so that groups start and repairs go on.

use alloc::{collections::BTreeMap, format};

use ottla_wire::{ErrorCode, metadata::MetadataRecord};

use super::{ClusterView, is_internal, request::ApiError};
use crate::{limits::PARTITIONS_PER_BROKER, metadata::MetadataImage};

/// The key of the limit, in the active controller's file.
pub const PARTITIONS_PER_BROKER_KEY: &str = "ottla.max.partitions.per.broker";

/// Counts the replicas that one request adds.
pub(super) struct ReplicaLimit<'a> {
    image: &'a MetadataImage,
    max: usize,
    /// The cluster's partitions. No broker has more replicas, so a small cluster is not scanned.
    partitions: usize,
    hosted: Option<BTreeMap<i32, usize>>,
    added: BTreeMap<i32, usize>,
}

impl<'a> ReplicaLimit<'a> {
    pub(super) fn of(cluster: ClusterView<'a>) -> Self {
        let configured = cluster.settings.file.get(PARTITIONS_PER_BROKER_KEY);
        let configured = configured.and_then(|it| it.trim().parse().ok());
        Self {
            image: cluster.image,
            max: configured.unwrap_or(PARTITIONS_PER_BROKER),
            partitions: cluster.image.topics().map(|it| it.partitions.len()).sum(),
            hosted: None,
            added: BTreeMap::new(),
        }
    }

    /// Counts the new partitions of one topic, unless they exceed the limit.
    pub(super) fn admit(
        &mut self,
        topic: &str,
        records: &[MetadataRecord],
    ) -> Result<(), ApiError> {
        let replicas = records.iter().flat_map(|record| match record {
            MetadataRecord::Partition(it) => &it.replicas[..],
            _ => &[],
        });
        let new = count(replicas);
        for (&broker, count) in new.iter().filter(|_| !is_internal(topic)) {
            let added = count + self.added.get(&broker).unwrap_or(&0);
            if self.partitions + added <= self.max {
                continue;
            }
            let (total, max) = (self.hosted(broker) + added, self.max);
            if total > max {
                return Err(ApiError::new(
                    ErrorCode::PolicyViolation,
                    format!(
                        "Broker {broker} would have {total} partitions, but \
                         {PARTITIONS_PER_BROKER_KEY} is {max}. Raise that, or move replicas to \
                         other brokers with `ottla cluster rebalance`."
                    ),
                ));
            }
        }
        for (broker, count) in new {
            *self.added.entry(broker).or_default() += count;
        }
        Ok(())
    }

    fn hosted(&mut self, broker: i32) -> usize {
        let partitions = self.image.topics().flat_map(|it| it.partitions.values());
        let scan = || count(partitions.flat_map(|it| &it.replicas));
        let hosted = self.hosted.get_or_insert_with(scan);
        hosted.get(&broker).copied().unwrap_or(0)
    }
}

fn count<'a>(replicas: impl Iterator<Item = &'a i32>) -> BTreeMap<i32, usize> {
    let mut counts = BTreeMap::new();
    replicas.for_each(|id| *counts.entry(*id).or_default() += 1);
    counts
}
