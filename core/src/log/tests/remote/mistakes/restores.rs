//! A restored cluster finds every record that its original has uploaded since the backup.

use super::*;

#[test]
fn restored_leader_learns_the_remote_end_only_from_a_complete_manifest_in_its_store() {
    let (mut original, mut bucket, mut own) = (Cluster::new(1), Bucket::default(), log_of(7));
    original.lead(&log_of(1), &mut bucket, 0);
    let outdated = bucket.store.manifest.clone();
    offload(&mut original, &mut own, &mut bucket);
    let mut restored = original.clone();
    restored.submit(Change::Disk(1, Uuid::ZERO, 2));
    restored.elect(1);
    original.lead(&log_of(20), &mut bucket, 0);
    let end = bucket.store.manifest().end();
    assert!(end > 7 && restored.is_restored() && !original.is_restored());
    assert_eq!(restored.stored_end(&own, &mut bucket), Some(end));
    assert_eq!(restored.stored_end(&own, &mut Bucket::default()), None);
    for manifest in [None, outdated] {
        let mut damaged = bucket.clone();
        damaged.store.manifest = manifest;
        assert_eq!(restored.stored_end(&own, &mut damaged), None);
    }

    restored.take_over(Terms::Plain);
    assert_eq!(
        restored.clone().stored_end(&own, &mut Bucket::default()),
        None
    );
    assert_eq!(restored.stored_end(&own, &mut bucket), Some(end));
    assert!(restored.is_restored());
    assert_eq!(restored.lead(&own, &mut bucket, 0), Action::Advance(7, end));
    assert!(!restored.is_restored());
}

/// The cluster from a backup at offset `end`, the store after the original has written 20 records
/// and has had `restarts`, and the manifest from the time of the backup.
fn restored_at(end: usize, restarts: usize) -> (Cluster, Bucket, Option<Bytes>) {
    let (mut original, mut bucket) = (Cluster::new(1), Bucket::default());
    original.lead(&log_of(end), &mut bucket, 0);
    let (mut restored, outdated) = (original.clone(), bucket.store.manifest.clone());
    for _ in 0..=restarts {
        original.lead(&log_of(20), &mut bucket, 0);
    }
    restored.submit(Change::Disk(1, Uuid::ZERO, 2));
    restored.elect(1);
    (restored, bucket, outdated)
}

#[test]
fn take_over_adopts_the_later_objects_that_a_manifest_lacks() {
    for (backup, is_deleted) in (0..9).flat_map(|it| [(it, false), (it, true)]) {
        let (mut restored, mut bucket, outdated) = restored_at(backup, 0);
        let (end, mut own) = (bucket.store.manifest().end(), log_of(backup));
        bucket.store.manifest = outdated.filter(|_| !is_deleted);
        assert_eq!(
            restored.stored_end(&own, &mut bucket),
            (!is_deleted).then_some(end)
        );
        restored.take_over(Terms::Plain);
        let mut adopted = bucket.clone();
        assert_eq!(
            restored.clone().lead(&own, &mut adopted, 10),
            Action::Advance(backup as i64, end)
        );
        assert_eq!(adopted.store.read_all(), sealed_batches(&log_of(20)));
        append(&mut own, 1, 30);
        let action = restored.lead(&own, &mut bucket, 10);
        assert!(
            matches!(action, Action::Stop(Stop::Diverged(_), _)),
            "{action:?}"
        );
    }
}

#[test]
fn later_objects_behind_a_gap_are_given_up_only_if_the_loss_is_accepted() {
    let (mut restored, mut bucket, outdated) = restored_at(1, 0);
    let lost = bucket.store.manifest().segments()[1];
    bucket.store.objects.remove(&lost.name());
    bucket.store.manifest = outdated;
    restored.take_over(Terms::Plain);
    let (gap, own) = (lost.offsets(), log_of(1));
    let action = restored.lead(&own, &mut bucket, 10);
    assert!(matches!(action, Action::Stop(Stop::Missing(from, to), _) if (from..to) == gap));
    restored.take_over(Terms::AcceptLoss);
    assert_eq!(
        restored.lead(&own, &mut bucket, 0),
        Action::Advance(1, gap.start)
    );
}

#[test]
fn take_over_of_a_mistyped_store_replaces_no_record() {
    for restarts in 0..3 {
        let (mut restored, mut bucket, _) = restored_at(0, restarts);
        let (end, mut own, mut wrong) =
            (bucket.store.manifest().end(), log_of(0), Bucket::default());
        for terms in [Terms::Plain, Terms::Plain, Terms::KeepStore] {
            restored.take_over(terms);
            assert!(matches!(
                restored.lead(&own, &mut wrong, 0),
                Action::Stop(Stop::EmptyStore, _)
            ));
            assert_eq!(restored.stored_end(&own, &mut wrong), None);
            restored.claim_step(&mut wrong.owner, Intent::Renew);
            restored.access(&mut wrong.owner);
        }
        let mut corrected = restored.clone();
        corrected.take_over(Terms::Plain);
        assert_eq!(
            corrected.lead(&own, &mut bucket.clone(), 0),
            Action::Advance(0, end)
        );

        restored.take_over(Terms::AcceptLoss);
        append(&mut own, 1, 7);
        offload(&mut restored, &mut own, &mut wrong);
        own.log.advance_log_start(7, 7, &mut Vec::new()).unwrap();
        assert_is_rejected(&restored, &own, &bucket);
        bucket.owner = None;
        restored.take_over(Terms::Plain);
        let action = restored.lead(&own, &mut bucket, 0);
        assert!(
            matches!(action, Action::Stop(Stop::Diverged(_), _)),
            "{action:?}"
        );
    }
}

/// Without `--keep-store`, a take-over serves nothing of `bucket` and leaves its owner.
fn assert_is_rejected(cluster: &Cluster, own: &Fixture, bucket: &Bucket) {
    for terms in [Terms::Plain, Terms::AcceptLoss] {
        let (mut cluster, mut after) = (cluster.clone(), bucket.clone());
        cluster.take_over(terms);
        assert_eq!(
            cluster.lead(own, &mut after, 0),
            Action::Stop(Stop::OtherStore, None)
        );
        assert_eq!(after.owner, bucket.owner);
    }
}

#[test]
fn backup_that_has_claimed_a_mistyped_store_leaves_it_only_with_consent() {
    let mut bucket = Bucket::default();
    Cluster::new(1).lead(&log_of(20), &mut bucket, 0);
    let end = bucket.store.manifest().end();
    for count in [9, end, 30] {
        let (mut restored, mut own, mut wrong) =
            (Cluster::new(2), log_of(count as usize), Bucket::default());
        offload(&mut restored, &mut own, &mut wrong);
        assert_is_rejected(&restored, &own, &bucket);

        let (mut other, mut ownerless) = (restored.clone(), bucket.clone());
        // This consent is for the mistyped store only.
        other.take_over(Terms::KeepStore);
        other.access(&mut wrong.owner.clone());
        ownerless.owner = None;
        for terms in [Terms::AcceptLoss, Terms::Plain, Terms::AcceptLoss] {
            other.take_over(terms);
            assert_eq!(
                other.lead(&own, &mut ownerless, 0),
                Action::Stop(Stop::OtherStore, None)
            );
        }
        other.take_over(Terms::KeepStore);
        other.access(&mut ownerless.owner);
        other.take_over(Terms::AcceptLoss);
        assert!(!matches!(
            other.lead(&own, &mut ownerless, 0),
            Action::Stop(..)
        ));

        restored.take_over(Terms::KeepStore);
        let expected = if count < end {
            Action::Advance(count, end)
        } else {
            Action::Wait
        };
        assert_eq!(restored.lead(&own, &mut bucket.clone(), 0), expected);
        assert_is_rejected(&restored, &own, &wrong);
    }
}

#[test]
fn clones_and_their_original_reject_each_others_stores() {
    let (mut original, mut bucket, mut own) = (Cluster::new(1), Bucket::default(), log_of(20));
    offload(&mut original, &mut own, &mut bucket);
    let mut all = [1, 2, 3].map(|_| (original.clone(), bucket.clone()));
    for (seed, (clone, copy)) in (2..).zip(&mut all[1..]) {
        (clone.random, copy.owner) = (SplitMix(seed), copy.owner.map(Owner::released));
        clone.submit(Change::Disk(1, Uuid::ZERO, 2));
        assert_eq!(clone.lead(&own, copy, 0), Action::Wait);
    }
    for (cluster, store) in [(0, 1), (1, 0), (1, 2)] {
        assert_is_rejected(&all[cluster].0, &own, &all[store].1);
    }
    bucket.owner = bucket.owner.map(Owner::released);
    assert_is_rejected(&all[1].0, &own, &bucket);
}

#[test]
fn store_that_any_tool_has_copied_to_another_url_is_another_store() {
    for is_snapshot in [false, true] {
        let (mut original, mut bucket, mut own) = (Cluster::new(1), Bucket::default(), log_of(20));
        offload(&mut original, &mut own, &mut bucket);
        let (mut clone, mut copy) = (original.clone(), bucket.clone());
        (clone.random, clone.url) = (SplitMix(2), "s3://copy");
        if is_snapshot {
            clone.claim_step(&mut copy.owner, Intent::Renew);
        } else {
            clone.submit(Change::Disk(1, Uuid::ZERO, 2));
            clone.take_over(Terms::Plain);
        }
        assert_eq!(clone.lead(&own, &mut copy, 0), Action::Wait);
        core::mem::swap(&mut original.url, &mut clone.url);
        assert_is_rejected(&original, &own, &copy);
        assert_is_rejected(&clone, &own, &bucket);
        // A backup from before the move.
        original.take_over(Terms::KeepStore);
        assert_eq!(original.lead(&own, &mut copy, 0), Action::Wait);
    }
}

#[test]
fn backup_from_before_the_first_claim_learns_that_the_store_has_later_records() {
    let mut bucket = Bucket::default();
    Cluster::new(1).lead(&log_of(20), &mut bucket, 0);
    let end = bucket.store.manifest().end();
    assert_eq!(
        Cluster::new(2).stored_end(&log_of(7), &mut bucket),
        Some(end)
    );
    assert_eq!(Cluster::new(2).stored_end(&log_of(30), &mut bucket), None);
}

#[test]
fn only_a_topic_that_is_created_after_a_take_over_does_not_wait_for_the_store() {
    let mut cluster = Cluster::new(1);
    cluster.take_over(Terms::Plain);
    cluster.access(&mut None);
    assert!(!cluster.is_restored());
    cluster.elect(1);
    assert!(cluster.is_restored());
    cluster.apply(&Ledger::of(&cluster.image).on_switched(KEY.0, true).unwrap());
    assert!(cluster.is_restored());
}

/// A cluster that takes over from a backup without a ledger entry, and a store with `stored`.
fn restored_before_tiering(stored: &Fixture) -> (Cluster, Bucket) {
    let (mut original, mut bucket) = (Cluster::new(1), Bucket::default());
    original.access(&mut bucket.owner);
    original.elect(1);
    let mut restored = original.clone();
    original.lead(stored, &mut bucket, 0);
    restored.submit(Change::Disk(1, Uuid::ZERO, 2));
    restored.take_over(Terms::Plain);
    (restored, bucket)
}

proptest! {
    /// The logs have the same epochs, and differ in at most one batch.
    #[test]
    fn take_over_without_a_ledger_entry_shares_exactly_the_equal_records(
        (count, different) in (0..30_i64, 0..30_i64),
        epoch in 0..2_i32,
        segment_bytes in prop::sample::select(&[500, 1000, 2500]),
    ) {
        let mut stored = log_of(0);
        append(&mut stored, epoch, 20);
        let (mut restored, mut bucket) = restored_before_tiering(&stored);
        let mut own = Fixture::new(LogConfig { segment_bytes, ..small_config() });
        for offset in 0..count {
            own.now.0 = stored.now.0 + i64::from(offset == different);
            append(&mut own, epoch, 1);
        }
        let end = bucket.store.manifest().end();
        let action = restored.lead(&own, &mut bucket, 0);
        if different < count.min(end) {
            let stop = Stop::Diverged(different);
            prop_assert!(matches!(action, Action::Stop(it, _) if it == stop), "{:?}", action);
        } else if count < end {
            prop_assert_eq!(action, Action::Advance(count, end));
        } else {
            prop_assert_eq!(action, Action::Wait);
        }
    }
}

#[test]
fn take_over_keeps_the_local_records_of_a_missing_or_damaged_object() {
    let (recorded, bucket, _) = restored_at(7, 0);
    for start in [(recorded, bucket), restored_before_tiering(&log_of(20))] {
        let manifest = start.1.store.manifest();
        let (object, own) = (manifest.segments()[0], log_of(7));
        // A batch, and the index.
        for position in [None, Some(100), Some(object.size() as usize + 2)] {
            let (mut restored, mut bucket) = start.clone();
            let mut bytes = bucket
                .store
                .objects
                .remove(&object.name())
                .unwrap()
                .to_vec();
            if let Some(position) = position {
                bytes[position] ^= 1;
                bucket.store.objects.insert(object.name(), bytes.into());
            }
            restored.take_over(Terms::Plain);
            let (action, stop) = (
                restored.lead(&own, &mut bucket, 0),
                Stop::Unreadable(0, object.offsets().end),
            );
            assert!(
                matches!(action, Action::Stop(it, _) if it == stop),
                "{position:?}: {action:?}"
            );
            restored.take_over(Terms::KeepStore);
            assert_eq!(
                restored.lead(&own, &mut bucket, 0),
                Action::Advance(7, manifest.end())
            );
        }
    }
}

#[test]
fn take_over_without_a_ledger_entry_keeps_local_records_that_it_cannot_compare() {
    let (mut restored, mut bucket) = restored_before_tiering(&log_of(20));
    let mut manifest = bucket.store.manifest();
    manifest.advance_log_start(9);
    bucket.store.manifest = Some(manifest.encode());
    let action = restored.lead(&log_of(7), &mut bucket, 0);
    assert!(
        matches!(action, Action::Stop(Stop::Diverged(0), _)),
        "{action:?}"
    );
}

#[test]
fn take_over_continues_after_a_remote_log_whose_records_are_all_deleted() {
    for (backup, own_records) in (0..9).flat_map(|it| [(it, 0), (it, 2)]) {
        let (mut restored, mut bucket, _) = restored_at(backup, 0);
        let (mut emptied, mut own) = (bucket.store.manifest(), log_of(backup));
        emptied.advance_log_start(20);
        bucket.store.manifest = Some(emptied.encode());
        bucket.store.objects.clear();
        restored.take_over(Terms::Plain);
        if own_records > 0 {
            append(&mut own, 1, own_records);
            let action = restored.lead(&own, &mut bucket, 0);
            assert!(
                matches!(action, Action::Stop(Stop::Diverged(_), _)),
                "{action:?}"
            );
            restored.take_over(Terms::KeepStore);
        }
        // The second leader is a successor with the same log.
        for _ in 0..2 {
            assert_eq!(
                restored.lead(&own, &mut bucket, 0),
                Action::Advance(own.log.log_end(), 20)
            );
            restored.elect(restored.epoch + 1);
        }
    }
}
