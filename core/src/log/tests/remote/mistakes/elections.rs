//! Unclean elections alternate between two histories of a tiered partition.

use super::*;

/// Elects the replica with `log`, and lets it lead for some days.
fn lead_uncleanly(cluster: &mut Cluster, log: &Fixture, bucket: &mut Bucket, days: u64) {
    cluster.elect(cluster.epoch + 1);
    cluster.consent.unclean_epoch = Some(cluster.epoch);
    assert_eq!(cluster.lead(log, bucket, days), Action::Wait);
}

/// Uploads the sealed segments, and deletes all but the last `kept` of their records locally.
fn lead_and_offload(cluster: &mut Cluster, log: &mut Fixture, bucket: &mut Bucket, kept: i64) {
    lead_uncleanly(cluster, log, bucket, 0);
    let end = bucket.store.manifest().end() - kept;
    log.log
        .advance_log_start(end, end, &mut Vec::new())
        .unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn returning_leader_restores_its_truncated_objects(
        shared in 1..8_usize,
        unreplicated in 0..3_usize,
        counts in [12..24_usize, 12..24],
        kept in 0..4_i64,
        returns in 1..5_usize,
    ) {
        let (mut cluster, mut bucket) = (Cluster::new(1), Bucket::default());
        cluster.lead(&log_of(shared), &mut bucket, 0);
        let (mut logs, mut histories) = ([log_of(shared), log_of(shared + unreplicated)], Vec::new());
        for (log, count) in logs.iter_mut().zip(counts) {
            append(log, cluster.epoch + 1, count);
            histories.push(sealed_batches(log));
            lead_and_offload(&mut cluster, log, &mut bucket, kept);
        }
        for at in (0..returns).map(|it| it % 2) {
            let outdated = bucket.store.manifest.clone();
            lead_uncleanly(&mut cluster, &logs[at], &mut bucket, 0);
            // The ledger must also suffice to rebuild that manifest.
            for manifest in [bucket.store.manifest.clone(), outdated, None] {
                let mut later = bucket.clone();
                later.store.manifest = manifest;
                prop_assert_eq!(cluster.clone().lead(&logs[at], &mut later, 10), Action::Wait);
                prop_assert!(later.store.read_all() == histories[at]);
                prop_assert_eq!(later.store.objects.len(), later.store.manifest().segments().len());
            }
        }
    }
}

#[test]
fn expired_objects_leave_a_gap_and_no_other_history_fills_it() {
    let (mut cluster, mut bucket) = (Cluster::new(1), Bucket::default());
    let mut logs = [log_of(4), log_of(4), log_of(4)];
    for (log, days) in logs.iter_mut().zip([0, 10, 0]) {
        append(log, cluster.epoch + 1, 20);
        lead_and_offload(&mut cluster, log, &mut bucket, 0);
        cluster.lead(log, &mut bucket, days);
    }
    lead_uncleanly(&mut cluster, &logs[0], &mut bucket, 0);
    let start = logs[0].log.log_start();
    assert_eq!(bucket.store.manifest().gaps(start).next(), Some(4..start));
}

#[test]
fn rebuilt_or_outdated_manifest_has_no_snapshot_where_a_leader_has_continued() {
    let (mut cluster, mut bucket) = (Cluster::new(1), Bucket::default());
    cluster.lead(&log_of(20), &mut bucket, 0);
    let (outdated, end) = (bucket.store.manifest.clone(), bucket.store.manifest().end());
    let mut short = log_of(3);
    cluster.elect(1);
    assert_eq!(
        cluster.lead(&short, &mut bucket, 0),
        Action::Advance(3, end)
    );
    short.log.restart_at(end, short.now, &mut Vec::new());
    let continued = bucket.store.manifest();
    let (last, earlier) = continued.segments().split_last().unwrap();
    assert!(last.snapshot_range().is_empty());
    assert!(earlier.iter().all(|it| !it.snapshot_range().is_empty()));
    for manifest in [None, outdated] {
        bucket.store.manifest = manifest;
        cluster.elect(cluster.epoch + 1);
        assert_eq!(cluster.lead(&short, &mut bucket, 0), Action::Wait);
        assert_eq!(bucket.store.manifest().segments(), continued.segments());
    }
}

/// Elects a leader without records, which continues after the remote ones.
fn elect_empty(cluster: &mut Cluster, bucket: &mut Bucket) -> Fixture {
    let (mut empty, end) = (log_of(0), bucket.store.manifest().end());
    cluster.elect(cluster.epoch + 1);
    assert_eq!(cluster.lead(&empty, bucket, 0), Action::Advance(0, end));
    empty.log.restart_at(end, empty.now, &mut Vec::new());
    cluster.elect(cluster.epoch + 1);
    assert_eq!(cluster.lead(&empty, bucket, 0), Action::Wait);
    empty
}

fn lose_object(bucket: &mut Bucket, from_end: usize) {
    let manifest = bucket.store.manifest();
    let segment = manifest.segments().iter().nth_back(from_end).unwrap();
    bucket.store.objects.remove(&segment.name()).unwrap();
}

/// Whether an empty replica gets its producers at the end of the remote log.
fn can_start(cluster: &Cluster, bucket: &Bucket) -> bool {
    let entry = Ledger::of(&cluster.image).entry(KEY);
    producers::replayed_on(&bucket.store, &entry, bucket.store.manifest().end()).is_ok()
}

#[test]
fn accepted_loss_covers_only_the_objects_that_were_lost_then() {
    let (mut cluster, mut bucket) = (Cluster::new(1), Bucket::default());
    cluster.lead(&log_of(30), &mut bucket, 0);
    let mut leader = elect_empty(&mut cluster, &mut bucket);
    let take_over = |cluster: &mut Cluster, bucket: &mut Bucket, terms| {
        cluster.take_over(terms);
        // The next leader has the same consent.
        for _ in 0..2 {
            assert_eq!(cluster.lead(&leader, bucket, 0), Action::Wait);
            assert_eq!(can_start(cluster, bucket), terms == Terms::AcceptLoss);
            cluster.elect(cluster.epoch + 1);
        }
    };
    take_over(&mut cluster, &mut bucket, Terms::AcceptLoss);
    for from_end in 0..2 {
        lose_object(&mut bucket, from_end);
        assert!(!can_start(&cluster, &bucket));
        for terms in [Terms::AcceptLoss, Terms::Plain, Terms::AcceptLoss] {
            take_over(&mut cluster, &mut bucket, terms);
        }
    }

    append(&mut leader, cluster.epoch, 20);
    assert_eq!(cluster.lead(&leader, &mut bucket, 0), Action::Wait);
    assert!(bucket.store.manifest().end() > leader.log.log_start());
    lose_object(&mut bucket, 0);
    assert!(!can_start(&cluster, &bucket));
}
