//! A follower whose leader lacks committed records.

use super::*;

#[test]
fn follower_truncates_committed_records_only_after_an_unclean_election() {
    let consent = |allows_unclean_elections, unclean_epoch| LossConsent {
        allows_unclean_elections,
        unclean_epoch,
        ..LossConsent::default()
    };
    let diverged = Found::Parted(EpochEnd {
        leader_epoch: 0,
        end_offset: 0,
    });
    for found in [diverged, Found::OutOfRange { log_end: 0 }] {
        for (consent, truncates) in [
            (consent(false, None), false),
            // That election came before the record.
            (consent(false, Some(0)), false),
            (consent(false, Some(1)), true),
            (consent(true, None), true),
        ] {
            let mut replicas = Replicas::new(2);
            replicas.act(Action::Append(0, Acks::All));
            replicas.run_until_converged();
            let node = &mut replicas.nodes[1];
            node.config.consent = consent;
            node.step(Input::Configure(Box::new(node.config.clone())));
            let to = node.partition.pending_fetch().unwrap();
            let leader = LeaderLog {
                log_start: 0,
                high_watermark: 0,
                found: found.clone(),
            };
            node.step(Input::LeaderAnswered { to, leader });
            let expected = match truncates {
                true => (Some(0), None),
                false => (None, Some(LossAlert::LeaderLacksRecords)),
            };
            assert_eq!(
                (node.reopen, node.partition.loss_alert()),
                expected,
                "{consent:?}"
            );
        }
    }
}

#[test]
fn copy_of_a_compacted_log_continues_above_a_stale_high_watermark() {
    let mut replicas = Replicas::new(2);
    let node = &mut replicas.nodes[1];
    for (base, high_watermark, reopen) in [(5, 0, None), (10, 0, None), (20, 30, Some(0))] {
        node.run_until_idle();
        let mut batch = ottla_wire::records::BatchBuilder::new()
            .base_offset(base)
            .leader_epoch(0);
        batch.push(0, Some(b"key"), None).unwrap();
        let leader = LeaderLog {
            log_start: 0,
            high_watermark,
            found: Found::Records(batch.build()),
        };
        let to = node.partition.pending_fetch().unwrap();
        node.step(Input::LeaderAnswered { to, leader });
        assert_eq!(node.reopen, reopen, "{base}");
    }
}

#[test]
fn follower_with_a_missing_segment_refers_its_consumers_to_the_leader() {
    let mut replicas = Replicas::new(2);
    (0..3).for_each(|_| replicas.act(Action::Append(0, Acks::All)));
    replicas.run_until_converged();
    let follower = &mut replicas.nodes[1].partition;
    follower.log.mark_missing(1, 2);
    for offset in 0..3 {
        let fetched = follower.fetch(&FetchQuery {
            offset,
            max_bytes: 1,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: None,
            last_fetched_epoch: None,
            anywhere: true,
        });
        assert_eq!(fetched.err(), (offset == 1).then(|| follower.not_leader()));
    }
}
