//! Invariant: self-balancing never lowers a partition's redundancy, and reaches its goals.

use std::collections::{BTreeMap, BTreeSet};

use ottla_balancer::{Notes, Obstacle};
use ottla_core::metadata::{ConfigResource, MetadataImage, PartitionImage};
use ottla_wire::Str;

use crate::comparisons;

pub(crate) const NAME: &str = "wrong_move";
pub(super) const PROMISE: &str = "Self-balancing replaces one replica of an idle partition at a time, under a throttle. It removes only an ISR member or a fenced broker's replica, and leaves a rack only for the latter. In the end cordoned brokers are empty or reported, the others have their share, and no throttle remains.";

/// What the check needs of the brokers in the newest metadata.
#[derive(Default)]
pub(crate) struct Balancing {
    /// The active brokers of the previous image, which may be the one that a move was decided on.
    active: BTreeSet<i32>,
    /// Also of brokers that have since been unregistered.
    racks: BTreeMap<i32, Option<Str>>,
    /// What the balancer has yet to do.
    unfinished: Option<String>,
    /// When it last had anything to do.
    busy_at: u64,
}

impl Balancing {
    /// The first rule that is broken by a change to `target`, which no client has asked for.
    pub(super) fn broken_rule(
        &self,
        image: &MetadataImage,
        before: &PartitionImage,
        target: &[i32],
    ) -> Option<&'static str> {
        comparisons::count(NAME);
        if !before.adding_replicas.is_empty() || !before.removing_replicas.is_empty() {
            return Some("it has changed a reassignment in progress");
        }
        let removed = Vec::from_iter(before.replicas.iter().filter(|id| !target.contains(id)));
        let from = match removed[..] {
            _ if target.len() != before.replicas.len() => {
                return Some("it has changed the replication factor");
            }
            [] => return None,
            [from] => *from,
            _ => return Some("it replaces several replicas at once"),
        };
        let is_active =
            self.active.contains(&from) && image.broker(from).is_some_and(|it| it.is_active());
        let racks = |ids: &[i32]| BTreeSet::from_iter(ids.iter().map(|id| self.racks.get(id)));
        let rules = [
            (before.leader().is_none(), "the partition had no leader"),
            (
                is_active && !before.is_in_sync(from),
                "it removes a live replica outside the ISR",
            ),
            (
                before.is_in_sync(from) && racks(target).len() < racks(&before.replicas).len(),
                "the partition ends up in fewer racks",
            ),
            (
                !has_throttle(image) && !Notes::of(image).moves.is_empty(),
                "no throttle is set",
            ),
        ];
        rules.into_iter().find(|it| it.0).map(|it| it.1)
    }

    /// Call this before the image's changes are checked.
    pub(super) fn note_racks(&mut self, image: &MetadataImage) {
        let racks = image.brokers().map(|it| (it.id, it.rack.clone()));
        self.racks.extend(racks);
    }

    pub(super) fn on_image(&mut self, image: &MetadataImage, now: u64) {
        let active = image.brokers().filter(|it| it.is_active());
        self.active = active.map(|it| it.id).collect();
        let unfinished = unfinished(image);
        if unfinished.is_some() || self.unfinished.is_some() {
            self.busy_at = now;
        }
        self.unfinished = unfinished;
    }

    /// What the balancer has yet to do, unless it has had nothing to do since `time`.
    pub(crate) fn unfinished_since(&self, time: u64) -> Option<String> {
        let is_recent = self.busy_at > time;
        let restless = is_recent.then(|| "self-balancing keeps moving replicas".to_owned());
        self.unfinished.clone().or(restless)
    }
}

fn has_throttle(image: &MetadataImage) -> bool {
    let key = "follower.replication.throttled.rate";
    image
        .config(&ConfigResource::broker_default(), key)
        .is_some()
}

fn unfinished(image: &MetadataImage) -> Option<String> {
    let notes = Notes::of(image);
    let is_listed = |name: &str| {
        let mut lists = image.topic_configs(name).iter();
        lists
            .any(|(key, list)| key.ends_with(".throttled.replicas") && list.contains("2147483647:"))
    };
    let lacks_reports = notes.obstacles.values().any(|it| *it == Obstacle::NoReport);
    if notes.interval.is_none() || notes.is_paused || !notes.moves.is_empty() || lacks_reports {
        return Some(format!("self-balancing is not at rest: {notes:?}"));
    }
    if has_throttle(image) || image.topics().any(|it| is_listed(&it.name)) {
        return Some("self-balancing has left its throttle".to_owned());
    }
    let mut counts = BTreeMap::from_iter(image.brokers().map(|it| (it.id, 0_usize)));
    let partitions = image.topics().flat_map(|it| it.partitions.values());
    for id in partitions.flat_map(|it| &it.replicas) {
        *counts.entry(*id).or_default() += 1;
    }
    // Racks bound the shares, so only brokers of one rack must be even.
    let mut by_rack: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for broker in image.brokers() {
        let (id, count) = (broker.id, counts[&broker.id]);
        match broker.accepts_new_replicas() {
            _ if notes.obstacles.contains_key(&id) => {}
            true => by_rack.entry(&broker.rack).or_default().push(count),
            false if count > 0 => {
                return Some(format!("cordoned broker {id} has {count} replicas"));
            }
            false => {}
        }
    }
    // The tolerance is a fifth of the share, and small differences in load count too.
    let allowed = 1 + counts.values().max()? / 4;
    let spread = |counts: &Vec<usize>| Some(counts.iter().max()? - counts.iter().min()?);
    let is_uneven = by_rack.values().any(|it| spread(it) > Some(allowed));
    is_uneven.then(|| format!("the brokers have uneven numbers of replicas: {counts:?}"))
}
