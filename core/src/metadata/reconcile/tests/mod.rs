//! Examples of each row of the decision table. `world` checks random metadata histories.

mod retirement;
mod world;

use alloc::{format, string::String, vec};
use core::cell::Cell;

use ottla_wire::metadata::{
    ConfigRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord,
    TopicRecord,
};

use super::*;
use crate::time::{Duration, Instant};

const NODE: i32 = 1;
const OLD: Uuid = Uuid::from_parts(1, 1);
const NEW: Uuid = Uuid::from_parts(2, 2);
static NO_FILE: Entries = Entries::new();

type Stored = BTreeMap<TopicPartition, StoredReplica>;

fn topic(name: &str, topic_id: Uuid) -> MetadataRecord {
    let name = name.into();
    TopicRecord {
        name,
        topic_id,
        ..Default::default()
    }
    .into()
}

fn remove_topic(topic_id: Uuid) -> MetadataRecord {
    RemoveTopicRecord {
        topic_id,
        ..Default::default()
    }
    .into()
}

fn partition(topic_id: Uuid, partition_id: i32, replicas: &[i32], leader: i32) -> MetadataRecord {
    PartitionRecord {
        topic_id,
        partition_id,
        replicas: replicas.into(),
        isr: replicas.iter().copied().take(2).collect(),
        leader,
        leader_epoch: 0,
        partition_epoch: 5,
        ..Default::default()
    }
    .into()
}

fn reassign(topic_id: Uuid, partition_id: i32, replicas: &[i32], leader: i32) -> MetadataRecord {
    PartitionChangeRecord {
        topic_id,
        partition_id,
        replicas: Some(replicas.into()),
        isr: Some(replicas.into()),
        leader,
        ..Default::default()
    }
    .into()
}

fn min_isr(resource: ConfigResource, value: Option<usize>) -> MetadataRecord {
    ConfigRecord {
        resource_type: resource.kind as i8,
        resource_name: resource.name,
        name: "min.insync.replicas".into(),
        value: value.map(|value| format!("{value}").into()),
        ..Default::default()
    }
    .into()
}

fn replay(image: &mut MetadataImage, records: &[MetadataRecord]) -> MetadataDelta {
    let mut delta = MetadataDelta::default();
    for record in records {
        image.replay(record, &mut delta).unwrap();
    }
    delta
}

fn image_of(records: &[MetadataRecord]) -> MetadataImage {
    let mut image = MetadataImage::new();
    replay(&mut image, records);
    image
}

fn open(topic: &str, index: i32, topic_id: Uuid) -> (TopicPartition, StoredReplica) {
    (
        TopicPartition::new(topic, index),
        StoredReplica::Open { topic_id },
    )
}

fn offline(topic: &str, index: i32) -> (TopicPartition, StoredReplica) {
    (TopicPartition::new(topic, index), StoredReplica::Offline)
}

fn reconciler(image: &MetadataImage) -> Reconciler<'_> {
    Reconciler::new(image, NODE, false, &NO_FILE)
}

fn plan_for(image: &mut MetadataImage, stored: &Stored, records: &[MetadataRecord]) -> Plan {
    let delta = replay(image, records);
    reconciler(image).plan_delta(&delta, |name| stored.get(name).copied())
}

/// The removals, updates and creations.
fn summary(plan: &Plan) -> [String; 3] {
    let describe = |action: &Action| match action {
        Action::Open { name, .. } => format!("open {name}"),
        Action::Delete { name } => format!("delete {name}"),
        Action::Retire { name } => format!("retire {name}"),
        Action::RenameAsStray { name } => format!("stray {name}"),
        Action::Configure { name, .. } => format!("configure {name}"),
    };
    [&plan.removals, &plan.updates, &plan.creations]
        .map(|actions| actions.iter().map(describe).collect::<Vec<_>>().join(", "))
}

fn roles(plan: Plan) -> Vec<Role> {
    let role = |action| match action {
        Action::Open { role, .. } => Some(role),
        _ => None,
    };
    plan.creations.into_iter().filter_map(role).collect()
}

fn one_partition_in_each_role() -> MetadataImage {
    image_of(&[
        topic("t", OLD),
        partition(OLD, 0, &[1], 1),
        partition(OLD, 1, &[1, 2, 3], 1),
        partition(OLD, 2, &[2, 1], 2),
        partition(OLD, 3, &[1, 2], -1),
        partition(OLD, 4, &[2, 3], 2),
    ])
}

#[test]
fn assigned_replicas_are_opened_in_their_roles() {
    let plan = reconciler(&one_partition_in_each_role()).plan_startup(&Stored::new());
    assert_eq!(plan.expected.len(), 4);
    let expected = [
        Role::SoleLeader { epoch: 0 },
        Role::Leader {
            epoch: 0,
            partition_epoch: 5,
            replicas: vec![(1, true), (2, true), (3, false)],
        },
        Role::Follower {
            epoch: 0,
            leader: 2,
        },
        Role::Leaderless { epoch: 0 },
    ];
    assert_eq!(roles(plan), expected);
}

#[test]
fn only_replica_on_a_lost_disk_stays_offline_unless_the_topic_accepts_losses() {
    let mut image = one_partition_in_each_role();
    let lose = |partition_id, count| {
        PartitionChangeRecord {
            topic_id: OLD,
            partition_id,
            directories: Some(vec![Uuid::LOST_DIR; count]),
            ..Default::default()
        }
        .into()
    };
    let lost = |image: &MetadataImage, is_standalone, directory, is_stored| {
        let reconciler = Reconciler::new(image, NODE, is_standalone, &NO_FILE);
        let names = reconciler.replicas_on_lost_disks(&[directory], &|_| is_stored);
        Vec::from_iter(names.iter().map(|it| it.partition))
    };
    let registration = ottla_wire::metadata::RegisterBrokerRecord {
        broker_id: NODE,
        log_dirs: vec![OLD],
        ..Default::default()
    };
    replay(&mut image, &[registration.into()]);
    assert!(lost(&image, true, OLD, false).is_empty());
    assert_eq!(lost(&image, true, NEW, false), [0, 1, 2, 3]);
    assert!(lost(&image, false, NEW, false).is_empty());
    let standalone = Reconciler::new(&image, NODE, true, &NO_FILE);
    let names = standalone.replicas_on_lost_disks(&[NEW], &|_| false);
    assert_eq!(
        standalone.directories_to_register(&[NEW], &names),
        [NEW, OLD]
    );
    assert_eq!(standalone.directories_to_register(&[NEW], &[]), [NEW]);
    replay(&mut image, &[lose(0, 1), lose(3, 2)]);
    assert_eq!(lost(&image, false, OLD, false), [0]);
    assert!(lost(&image, false, OLD, true).is_empty());
    let consent = ConfigRecord {
        resource_type: ResourceType::Topic as i8,
        resource_name: "t".into(),
        name: "unclean.leader.election.enable".into(),
        value: Some("true".into()),
        ..Default::default()
    };
    replay(&mut image, &[consent.into()]);
    assert!(lost(&image, false, OLD, false).is_empty());
}

#[test]
fn standalone_node_opens_only_what_it_leads_and_keeps_its_other_replicas() {
    let image = one_partition_in_each_role();
    let stored = Stored::from([open("t", 2, OLD), open("t", 3, OLD)]);
    let plan = Reconciler::new(&image, NODE, true, &NO_FILE).plan_startup(&stored);
    assert_eq!(summary(&plan), ["", "", "open t-0, open t-1"]);
    assert!(
        plan.expected
            .iter()
            .all(|(_, directory)| directory.is_none())
    );
    assert_eq!(roles(plan), vec![Role::SoleLeader { epoch: 0 }; 2]);
}

#[test]
fn startup_deletes_reassigned_replicas_and_renames_unknown_ones_as_stray() {
    let mut records = vec![topic("t", NEW)];
    records.extend((0..4).map(|index| partition(NEW, index, &[2], 2)));
    let stored = Stored::from([
        open(METADATA_TOPIC, 0, Uuid::METADATA_TOPIC),
        offline("gone", 0),
        open("t", 0, OLD),
        open("t", 1, NEW),
        open("t", 2, Uuid::ZERO),
        offline("t", 3),
        open("t", 4, NEW),
    ]);
    let plan = reconciler(&image_of(&records)).plan_startup(&stored);
    let removals = "stray gone-0, stray t-0, stray t-2, stray t-4, retire t-1, retire t-3";
    assert_eq!(summary(&plan), [removals, "", ""]);
}

#[test]
fn recreated_topic_is_created_after_its_old_replica_is_removed() {
    let mut image = image_of(&[topic("t", OLD), partition(OLD, 0, &[1], 1)]);
    let stored = Stored::from([open("t", 0, OLD)]);
    let records = [
        remove_topic(OLD),
        topic("t", NEW),
        partition(NEW, 0, &[1], 1),
    ];
    let plan = plan_for(&mut image, &stored, &records);
    assert_eq!(summary(&plan), ["delete t-0", "", "open t-0"]);
    let plan = reconciler(&image).plan_startup(&stored);
    assert_eq!(summary(&plan), ["stray t-0", "", "open t-0"]);
}

#[test]
fn leader_change_of_an_open_replica_precedes_creations() {
    let mut image = one_partition_in_each_role();
    let stored = Stored::from([open("t", 1, OLD), open("t", 2, OLD), offline("t", 3)]);
    let records = [
        reassign(OLD, 1, &[2, 3], 2),
        reassign(OLD, 2, &[2, 1], 1),
        reassign(OLD, 3, &[1, 2], 2),
        reassign(OLD, 4, &[2, 1], 2),
    ];
    let plan = plan_for(&mut image, &stored, &records);
    assert_eq!(
        summary(&plan),
        ["retire t-1", "open t-2", "open t-3, open t-4"]
    );
}

#[test]
fn configuration_change_reaches_the_replicas_that_it_affects() {
    let mut image = image_of(&[
        topic("a", OLD),
        partition(OLD, 0, &[1], 1),
        partition(OLD, 1, &[2], 2),
        topic("b", NEW),
        partition(NEW, 0, &[1], 1),
    ]);
    for (resource, updates) in [
        (ConfigResource::topic("a"), "configure a-0"),
        (ConfigResource::broker(NODE), "configure a-0, configure b-0"),
        (
            ConfigResource::broker_default(),
            "configure a-0, configure b-0",
        ),
        (ConfigResource::broker(2), ""),
        (ConfigResource::group("a"), ""),
    ] {
        let plan = plan_for(&mut image, &Stored::new(), &[min_isr(resource, Some(2))]);
        assert_eq!(summary(&plan), ["", updates, ""]);
    }
}

#[test]
fn delta_looks_up_only_its_own_partitions() {
    let mut records = vec![topic("t", OLD)];
    records.extend((0..1000).map(|index| partition(OLD, index, &[1, 2], 1)));
    let mut image = image_of(&records);
    let delta = replay(&mut image, &[reassign(OLD, 7, &[1, 2], 2)]);
    let lookups = Cell::new(0);
    let plan = reconciler(&image).plan_delta(&delta, |_| {
        lookups.set(lookups.get() + 1);
        Some(StoredReplica::Open { topic_id: OLD })
    });
    assert_eq!(summary(&plan), ["", "open t-7", ""]);
    assert_eq!(lookups.get(), 1);
}

#[test]
fn retries_back_off_exponentially_and_skip_deleted_topics() {
    let image = one_partition_in_each_role();
    let (mut retries, now, mut waited) = (OpenRetries::default(), Instant(0), None);
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        retries.schedule(now, vec![(OLD, 1)], waited);
        // A new failure joins the scheduled retry.
        retries.schedule(now, vec![(NEW, 0)], None);
        assert_eq!(
            retries.next_timer(),
            Some(now.after(Duration::from_secs(seconds)))
        );
        let (delta, backoff) = retries.take(&image).unwrap();
        let plan = reconciler(&image).plan_delta(&delta, |_| None);
        assert_eq!(summary(&plan), ["", "", "open t-1"]);
        waited = Some(backoff);
    }
    retries.schedule(now, Vec::new(), waited);
    assert_eq!(retries.next_timer(), None);
}
