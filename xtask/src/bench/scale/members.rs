//! One group with many members that use the consumer protocol.

use std::time::Instant;

use super::{
    consumer::{self, Member, heartbeat_all},
    node::Node,
    steps::{Outcome, ensure, timed},
    table::Figures,
    wire::Pipeline,
};
use crate::bench::many_partitions::STEP_TIMEOUT;

pub(super) const PARTITIONS_PER_MEMBER: usize = 2;

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    let partitions = count * PARTITIONS_PER_MEMBER;
    consumer::prepare(node, partitions)?;
    let mut members = Vec::from_iter((0..count).map(|it| Member::new("large".into(), it)));
    let mut pipeline = Pipeline::open(node.address())?;
    let joined = timed(|| heartbeat_all(&mut pipeline, &mut members))?;
    figures.add("all join, ms", joined);
    let assigned = timed(|| reconcile(&mut pipeline, &mut members, partitions))?;
    figures.add("from then until all are assigned, ms", assigned);

    node.measure_beside(count, figures)?;
    let heartbeat = consumer::heartbeat_time(node.address(), &members)?;
    figures.add("one heartbeat, median ms", heartbeat);
    // The members have used a newer connection since, so Ottla treats the older ones as abandoned.
    pipeline = Pipeline::open(node.address())?;
    let mut leaving = members.split_off(count - 1);
    leaving[0].epoch = -1;
    let rebalanced = timed(|| {
        heartbeat_all(&mut pipeline, &mut leaving)?;
        reconcile(&mut pipeline, &mut members, partitions)
    });
    figures.add("rebalance after one leaves, ms", rebalanced?);

    let heartbeat = |address: &str, members: &[Member]| -> Outcome<Vec<Member>> {
        let mut members = members.to_vec();
        heartbeat_all(&mut Pipeline::open(address)?, &mut members)?;
        Ok(members)
    };
    let probe = |address: &str| heartbeat(address, &members[..1]).map(drop);
    node.measure_restarts(figures, probe, |address| {
        let after = heartbeat(address, &members)?;
        let is_kept = |(old, new): (&Member, &Member)| old.partitions == new.partitions;
        ensure(members.iter().zip(&after).all(is_kept), || {
            "the restart changed an assignment".into()
        })
    })
}

/// Sends heartbeats without a pause until the group is stable.
fn reconcile(pipeline: &mut Pipeline, members: &mut [Member], partitions: usize) -> Outcome {
    let start_time = Instant::now();
    while start_time.elapsed() < STEP_TIMEOUT {
        heartbeat_all(pipeline, members)?;
        if is_stable(members, partitions)? {
            return Ok(());
        }
    }
    Err("timed out waiting for the assignment".into())
}

/// Whether all members have the same epoch and an acknowledged assignment, and every partition has
/// an owner. Fails if one has two owners, which is wrong during a rebalance too.
fn is_stable(members: &[Member], partitions: usize) -> Outcome<bool> {
    let mut is_owned = vec![false; partitions];
    for &partition in members.iter().flat_map(|it| &it.partitions) {
        let slot = is_owned.get_mut(partition as usize).filter(|it| !**it);
        *slot.ok_or_else(|| format!("partition {partition} is unknown or has two owners"))? = true;
    }
    let is_assigned = |it: &Member| {
        it.epoch == members[0].epoch && !it.is_reconciling && !it.partitions.is_empty()
    };
    Ok(!is_owned.contains(&false) && members.iter().all(is_assigned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_group_covers_each_partition_once_and_uses_every_member() {
        let check = |assignments: [&[i32]; 2]| {
            let members = assignments.map(|partitions| {
                let mut member = Member::default();
                member.partitions.extend(partitions);
                member
            });
            is_stable(&members, 3).ok()
        };
        assert_eq!(check([&[0, 2], &[1]]), Some(true));
        assert_eq!(check([&[0], &[1]]), Some(false));
        assert_eq!(check([&[0, 1, 2], &[]]), Some(false));
        assert_eq!(check([&[0, 1], &[1, 2]]), None);
        assert_eq!(check([&[0, 1, 2], &[3]]), None);
    }
}
