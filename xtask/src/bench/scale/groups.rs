//! Many consumer groups, each with one member and one committed offset.

use std::collections::BTreeSet;

use super::{
    consumer::{self, Member, check_commit, heartbeat_all},
    monitoring,
    node::Node,
    steps::{Outcome, ensure, median_time, retry, timed},
    table::Figures,
    wire::{self, Pipeline, Request},
};

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    consumer::prepare(node, 1)?;
    let mut members = Vec::from_iter((0..count).map(|it| Member::new(format!("group-{it}"), it)));
    let mut pipeline = Pipeline::open(node.address())?;
    let joined = timed(|| {
        heartbeat_all(&mut pipeline, &mut members)?;
        retry(|| {
            heartbeat_all(&mut pipeline, &mut members)?;
            let is_stable = |it: &Member| it.partitions == [0] && !it.is_reconciling;
            ensure(members.iter().all(is_stable), || {
                "a member has no assignment".into()
            })
        })
    });
    figures.add("creation, ms", joined?);
    // Each group commits its own number.
    let commits = Vec::from_iter(members.iter().zip(0..).map(|(it, at)| it.commit(at)));
    let committed = timed(|| pipeline.exchange(&commits, |_, response| check_commit(response)));
    figures.add("a commit in every group, ms", committed?);

    node.measure_beside(count, figures)?;
    let (step, listeners) = ("console group list, ms", node.listeners.as_ref());
    monitoring::page(step, listeners, figures, |it| it.group_list(count))?;
    let heartbeat = consumer::heartbeat_time(node.address(), &members)?;
    figures.add("one heartbeat, median ms", heartbeat);
    let mut connection = wire::connect(node.address())?;
    let commit = median_time(|at| check_commit(wire::call(&mut connection, &commits[at % count])?));
    figures.add("one commit, median ms", commit?);
    let list = |address: &str| ensure_listed(address, &members);
    figures.add("ListGroups, ms", timed(|| list(node.address()))?);
    node.measure_restarts(figures, list, |address| verify(address, &members))
}

/// Fails unless ListGroups v3 returns exactly the groups of `members`.
fn ensure_listed(address: &str, members: &[Member]) -> Outcome {
    let mut connection = wire::connect(address)?;
    let mut response = wire::call(&mut connection, &Request::new(16, 3).frame())?;
    response.expect_success()?;
    let count = response.count()?;
    ensure(count == members.len(), || {
        format!("{count} of {} groups are listed", members.len())
    })?;
    let mut listed = BTreeSet::new();
    for _ in 0..count {
        listed.insert(response.bytes()?);
        response.bytes()?;
        response.end_struct()?;
    }
    let is_listed = |it: &Member| listed.contains(it.group.as_bytes());
    ensure(members.iter().all(is_listed), || {
        "a group is not listed".into()
    })
}

/// Checks that every group still has its offset and its member.
fn verify(address: &str, members: &[Member]) -> Outcome {
    let mut pipeline = Pipeline::open(address)?;
    let requests = Vec::from_iter(members.iter().map(|it| consumer::offset_fetch(&it.group)));
    pipeline.exchange(&requests, |at, response| {
        let offset = consumer::committed_offset(response)?;
        ensure(offset == at as i64, || {
            format!("group {at} has offset {offset}")
        })
    })?;
    heartbeat_all(&mut pipeline, &mut members.to_vec())
}
