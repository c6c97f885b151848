//! Replica placement for new partitions.
//!
//! Replicas are spread over as many racks as possible (KIP-36). The first replica, which is the
//! leader, rotates over the racks and over the brokers within each rack. The request's seed picks
//! the start. Active brokers are used before fenced ones.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use ottla_wire::{Str, Uuid};

use super::random::Seed;
use crate::metadata::{MetadataImage, PartitionImage};

/// Broker ids by rack. Brokers without a rack form one rack together.
struct Racks(Vec<Vec<i32>>);

impl Racks {
    fn of(image: &MetadataImage, active: bool) -> Self {
        let mut racks: BTreeMap<Option<&Str>, Vec<i32>> = BTreeMap::new();
        for broker in image
            .brokers()
            .filter(|broker| broker.is_active() == active && broker.accepts_new_replicas())
        {
            racks
                .entry(broker.rack.as_ref())
                .or_default()
                .push(broker.id);
        }
        Self(racks.into_values().collect())
    }

    fn brokers(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }

    /// The candidate brokers for the partition at `rotation`: one from each rack, then a second
    /// from each, and so on.
    fn candidates(&self, rotation: usize) -> impl Iterator<Item = i32> {
        let racks = self.0.len().max(1);
        let rounds = self.0.iter().map(Vec::len).max().unwrap_or(0);
        (0..rounds).flat_map(move |round| {
            (0..racks).filter_map(move |at| {
                let rack = self.0.get((rotation + at) % racks)?;
                (round < rack.len()).then(|| rack[(rotation / racks + round) % rack.len()])
            })
        })
    }
}

/// The replica lists for `count` new partitions, or the reason why the replication factor cannot be
/// met.
pub(super) fn place(
    image: &MetadataImage,
    count: usize,
    replication_factor: i16,
    seed: &mut Seed,
) -> Result<Vec<Vec<i32>>, String> {
    let factor = usize::try_from(replication_factor).unwrap_or(0);
    let (active, fenced) = (Racks::of(image, true), Racks::of(image, false));
    let total = active.brokers() + fenced.brokers();
    if active.brokers() == 0 {
        let why = "All brokers are currently fenced, or have all their log directories cordoned.";
        return Err(why.into());
    }
    if factor > total {
        return Err(alloc::format!(
            "The target replication factor of {factor} cannot be reached because only {total} \
             broker(s) are registered or some brokers have all their log directories cordoned."
        ));
    }
    let start = seed.below(active.brokers());
    let assignments = (0..count).map(|at| {
        let brokers = active.candidates(start + at).chain(fenced.candidates(at));
        brokers.take(factor).collect()
    });
    Ok(assignments.collect())
}

/// A new partition on `replicas`, or `None` if none of them is active.
pub(super) fn new_partition(image: &MetadataImage, replicas: &[i32]) -> Option<PartitionImage> {
    let is_active = |id: &i32| image.broker(*id).is_some_and(|b| b.is_active());
    let isr: Vec<i32> = replicas.iter().copied().filter(is_active).collect();
    let leader = *isr.first()?;
    Some(PartitionImage {
        replicas: replicas.into(),
        directories: replicas
            .iter()
            .map(|&id| default_directory(image, id))
            .collect(),
        isr: isr.into(),
        removing_replicas: [].into(),
        adding_replicas: [].into(),
        eligible_leader_replicas: [].into(),
        last_known_elr: [].into(),
        leader,
        recovering: false,
        leader_epoch: 0,
        partition_epoch: 0,
        unclean_epoch: None,
        isr_history: crate::metadata::IsrHistory::default(),
        lost_from: [].into(),
        unseen_elections: [].into(),
    })
}

/// The directory for a new replica. It is unassigned unless the broker has exactly one uncordoned
/// directory.
pub(super) fn default_directory(image: &MetadataImage, broker: i32) -> Uuid {
    let known = image.broker(broker);
    let Some(broker) = known.filter(|broker| !broker.log_dirs.is_empty()) else {
        return Uuid::MIGRATING_DIR;
    };
    let mut open = broker.open_log_dirs();
    match (open.next(), open.next()) {
        (Some(only), None) => only,
        _ => Uuid::UNASSIGNED_DIR,
    }
}

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, format};

    use ottla_wire::metadata::RegisterBrokerRecord;
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::MetadataDelta;

    proptest! {
        #[test]
        fn replicas_spread_over_racks_and_leaders_over_brokers(
            racks in proptest::collection::vec(1..5_usize, 1..5),
            factor in 1..5_usize,
            seed in any::<[u64; 2]>(),
        ) {
            let mut image = MetadataImage::new();
            let mut rack_of = BTreeMap::new();
            for (rack, size) in racks.iter().enumerate() {
                for _ in 0..*size {
                    let broker_id = rack_of.len() as i32;
                    rack_of.insert(broker_id, rack);
                    let record = RegisterBrokerRecord {
                        broker_id,
                        rack: Some(format!("r{rack}").into()),
                        fenced: false,
                        ..Default::default()
                    };
                    image.replay(&record.into(), &mut MetadataDelta::default()).unwrap();
                }
            }
            let factor = factor.min(rack_of.len());
            let each = racks.iter().max().unwrap() * racks.len();
            let placed = place(&image, each, factor as i16, &mut Seed(seed)).unwrap();
            let mut leads: BTreeMap<i32, usize> = BTreeMap::new();
            for replicas in &placed {
                *leads.entry(replicas[0]).or_default() += 1;
                let brokers: BTreeSet<_> = replicas.iter().collect();
                prop_assert_eq!(brokers.len(), factor);
                let in_racks: BTreeSet<_> = replicas.iter().map(|id| rack_of[id]).collect();
                prop_assert_eq!(in_racks.len(), factor.min(racks.len()));
            }
            prop_assert_eq!(leads.len(), rack_of.len(), "every broker must lead a partition: {:?}", placed);
        }
    }

    #[test]
    fn fenced_brokers_get_replicas_last_and_never_lead() {
        let mut image = MetadataImage::new();
        for broker_id in 0..4 {
            let record = RegisterBrokerRecord {
                broker_id,
                fenced: broker_id == 3,
                ..Default::default()
            };
            let record = record.into();
            image
                .replay(&record, &mut MetadataDelta::default())
                .unwrap();
        }
        let placed = |factor| place(&image, 12, factor, &mut Seed([7, 7])).unwrap();
        assert!(placed(3).iter().all(|replicas| !replicas.contains(&3)));
        assert!(placed(4).iter().all(|replicas| replicas.last() == Some(&3)));
    }
}
