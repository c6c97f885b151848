//! Two copies of a store that have the same id, sessions and leader epochs, but other records.

use super::*;

const SHARED_RECORDS: usize = 7;

/// Copies a cluster with its store. Each then appends a number of records, and uploads them.
fn diverged(counts: [usize; 2], renews: bool) -> [(Cluster, Fixture, Bucket); 2] {
    let (mut original, mut bucket) = (Cluster::new(1), Bucket::default());
    original.lead(&log_of(SHARED_RECORDS), &mut bucket, 0);
    [0, 1].map(|index| {
        let (mut cluster, mut bucket) = (original.clone(), bucket.clone());
        let mut own = log_of(SHARED_RECORDS);
        cluster.random = SplitMix(2 + index as u64);
        own.now.0 += 1000 * index as i64;
        append(&mut own, 0, counts[index]);
        if renews {
            cluster.claim_step(&mut bucket.owner, Intent::Renew);
        }
        assert_eq!(cluster.lead(&own, &mut bucket, 0), Action::Wait);
        (cluster, own, bucket)
    })
}

#[test]
fn leader_serves_no_record_of_the_other_copy() {
    let cases = [8, 20, 30]
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)]);
    for ((other_count, renews), local_start) in cases.flat_map(|it| (0..24).map(move |at| (it, at)))
    {
        let [(mut cluster, mut own, _), (_, _, mut other)] = diverged([20, other_count], renews);
        own.log
            .advance_log_start(local_start, local_start, &mut Vec::new())
            .unwrap();
        for _ in 0..2 {
            let action = cluster.lead(&own, &mut other, 0);
            let Action::Stop(_, readable) = action else {
                panic!("{other_count} records, local from {local_start}: {action:?}");
            };
            assert!(readable.is_none_or(|it| it.end() <= SHARED_RECORDS as i64));
            cluster.take_over(Terms::Plain);
        }
    }
}

#[test]
fn other_copy_with_the_same_token_replaces_uploaded_records_only_with_keep_store() {
    let [(mut cluster, mut own, mut bucket), (_, _, mut other)] = diverged([20, 30], false);
    offload(&mut cluster, &mut own, &mut bucket);
    for next in [Terms::Plain, Terms::AcceptLoss, Terms::KeepStore] {
        assert_eq!(
            cluster.lead(&own, &mut other, 0),
            Action::Stop(Stop::OtherStore, None)
        );
        let mut corrected = cluster.clone();
        corrected.take_over(Terms::Plain);
        assert_eq!(corrected.lead(&own, &mut bucket.clone(), 0), Action::Wait);
        cluster.take_over(next);
    }
    let end = other.store.manifest().end();
    assert_eq!(cluster.lead(&own, &mut other, 0), Action::Advance(27, end));
}

#[test]
fn earlier_copy_of_the_store_is_completed_if_a_local_record_or_the_operator_confirms_it() {
    for overlap in [0, 1] {
        let (mut cluster, mut bucket, mut own) = (Cluster::new(1), Bucket::default(), log_of(20));
        cluster.lead(&log_of(SHARED_RECORDS), &mut bucket, 0);
        let mut earlier = bucket.clone();
        cluster.lead(&own, &mut bucket, 0);
        let start = earlier.store.manifest().end() - overlap;
        own.log
            .advance_log_start(start, start, &mut Vec::new())
            .unwrap();
        cluster.take_over(Terms::Plain);
        if overlap == 0 {
            let stop = Stop::Missing(start, bucket.store.manifest().end());
            assert_eq!(
                cluster.lead(&own, &mut earlier, 0),
                Action::Stop(stop, None)
            );
            cluster.take_over(Terms::AcceptLoss);
        }
        assert_eq!(cluster.lead(&own, &mut earlier, 0), Action::Wait);
        assert_eq!(earlier.store.read_all(), bucket.store.read_all());
    }
}

#[test]
fn consent_to_unclean_elections_truncates_no_store_that_differs_within_an_epoch() {
    let [(mut cluster, own, _), (_, _, mut other)] = diverged([20, 8], false);
    cluster.consent.allows_unclean_elections = true;
    let stored = other.store.read_all();
    let action = cluster.lead(&own, &mut other, 10);
    assert!(
        matches!(action, Action::Stop(Stop::Diverged(7), _)),
        "{action:?}"
    );
    assert_eq!(other.store.read_all(), stored);
}
