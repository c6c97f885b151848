//! The fate of a replica that was reassigned to other brokers.

use super::{
    super::retirement::{Retired, Verdict, committed_end, directory_id},
    *,
};
use crate::partition::EpochEnd;

const RETIRED: Retired = Retired {
    topic_id: OLD,
    partition: 0,
    committed: end(3, 100),
};

const fn end(leader_epoch: i32, end_offset: i64) -> EpochEnd {
    EpochEnd {
        leader_epoch,
        end_offset,
    }
}

fn image_with(leader: i32, config: Option<(&str, &str)>) -> MetadataImage {
    let mut records = vec![topic("t", OLD), partition(OLD, 0, &[2, 3], leader)];
    records.extend(config.map(|(name, value)| {
        MetadataRecord::from(ConfigRecord {
            resource_type: ResourceType::Topic as i8,
            resource_name: "t".into(),
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        })
    }));
    image_of(&records)
}

#[test]
fn reassigned_replica_is_deleted_only_if_its_leader_has_the_committed_records() {
    let image = image_with(2, None);
    let verdict = |leader_end| reconciler(&image).verdict(&RETIRED, leader_end);
    let ask = Verdict::Ask {
        leader: 2,
        epoch: 0,
    };
    assert_eq!(verdict(None), ask);
    assert_eq!(verdict(Some(end(3, 100))), Verdict::Delete);
    assert_eq!(verdict(Some(end(3, 170))), Verdict::Delete);
    for lacking in [end(3, 99), end(2, 170), end(-1, -1)] {
        assert_eq!(verdict(Some(lacking)), Verdict::Keep, "{lacking:?}");
    }
}

#[test]
fn reassigned_replica_stays_while_its_partition_is_unknown_or_has_no_leader() {
    for image in [image_with(-1, None), image_of(&[topic("t", NEW)])] {
        assert_eq!(reconciler(&image).verdict(&RETIRED, None), Verdict::Wait);
    }
}

#[test]
fn topic_that_allows_unclean_elections_needs_no_confirmation() {
    let image = image_with(-1, Some(("unclean.leader.election.enable", "true")));
    assert_eq!(reconciler(&image).verdict(&RETIRED, None), Verdict::Delete);
}

#[test]
fn directory_id_holds_the_committed_end_and_other_ids_hold_none() {
    for committed in [end(0, 1), end(i32::MAX, i64::MAX)] {
        let id = directory_id(committed).as_u128();
        assert_eq!(committed_end(id), Some(committed));
    }
    assert_eq!(committed_end(OLD.as_u128()), None);
}
