//! Unclean recovery, with and without ELR.

use ottla_wire::messages::ElectLeadersRequest;

use super::{
    cluster::{Cluster, LAST, TIMEOUT},
    eligible::set_elr_level,
    *,
};
use crate::metadata::PartitionImage;

fn partition(cluster: &Cluster) -> PartitionImage {
    cluster
        .fixture
        .controller
        .image()
        .partition("t", 0)
        .unwrap()
        .clone()
}

/// A cluster and the replicas of one partition, for each order of them and each setting.
fn clusters() -> impl Iterator<Item = (Cluster, [i32; 3])> {
    let orders = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    let settings = [("1", 0), ("1", 1), ("2", 0), ("2", 1)].into_iter();
    settings.flat_map(move |(min_isr, elr)| {
        orders.map(|order| {
            let mut cluster = Cluster::new(min_isr);
            set_elr_level(&mut cluster, elr);
            let replicas = partition(&cluster).replicas;
            (cluster, order.map(|at| replicas[at]))
        })
    })
}

fn lose_power(cluster: &mut Cluster) {
    cluster.brokers.values_mut().for_each(|it| it.up = false);
    cluster.fixture.step(Input::AppendFailed);
    cluster.fixture.become_leader();
}

fn start(cluster: &mut Cluster, id: i32, log_end: i64) {
    cluster.brokers.get_mut(&id).unwrap().log_end = Some(log_end);
    cluster.start(id, false);
    (2..=LAST).for_each(|id| _ = cluster.heartbeat(id));
}

#[test]
fn longest_log_leads_as_soon_as_all_replicas_are_back_in_any_order() {
    for (longest, pause) in (0..3).flat_map(|at| [(at, Duration::ZERO), (at, TIMEOUT * 4)]) {
        for (mut cluster, order) in clusters() {
            lose_power(&mut cluster);
            for (at, id) in order.into_iter().enumerate() {
                cluster.advance(pause, 0);
                assert!(!order[..at].contains(&partition(&cluster).leader));
                start(&mut cluster, id, 5 + i64::from(at == longest));
            }
            let after = partition(&cluster);
            assert_eq!(
                (after.leader, &*after.isr),
                (order[longest], &[order[longest]][..])
            );
            assert_eq!((after.recovering, after.unclean_epoch), (false, None));
        }
    }
}

#[test]
fn operator_elects_the_longest_log_while_a_replica_stays_away() {
    for (mut cluster, [first, second, _]) in clusters() {
        lose_power(&mut cluster);
        start(&mut cluster, first, 5);
        start(&mut cluster, second, 6);
        cluster.advance(Duration::from_secs(400), 0);
        assert_eq!(partition(&cluster).leader, -1);
        let request = ElectLeadersRequest {
            election_type: 1,
            topic_partitions: None,
            ..Default::default()
        };
        cluster
            .fixture
            .call(Request::ElectLeaders(request))
            .unwrap();
        let after = partition(&cluster);
        assert_eq!(
            (after.leader, after.unclean_epoch),
            (second, Some(after.leader_epoch))
        );
        let mut loaded = MetadataImage::new();
        for record in cluster.fixture.published.to_records() {
            loaded
                .replay(&record, &mut MetadataDelta::default())
                .unwrap();
        }
        assert_eq!(loaded.partition("t", 0), Some(&after));
    }
}

#[test]
fn replica_that_left_long_before_a_power_loss_only_delays_the_recovery() {
    for (mut cluster, [first, second, gone]) in clusters() {
        cluster.stop(gone);
        lose_power(&mut cluster);
        start(&mut cluster, first, 6);
        start(&mut cluster, second, 5);
        assert_eq!(partition(&cluster).leader, -1);
        cluster.advance(TIMEOUT * 2, 0);
        assert_eq!(partition(&cluster).leader, first);
    }
}

#[test]
fn topic_with_unclean_elections_still_compares_the_logs_that_are_there() {
    for (mut cluster, order) in clusters() {
        cluster.configure(
            ResourceType::Topic,
            "t",
            "unclean.leader.election.enable",
            "true",
        );
        lose_power(&mut cluster);
        for (id, log_end) in order.into_iter().zip([4, 5, 6]) {
            start(&mut cluster, id, log_end);
        }
        assert_eq!(partition(&cluster).leader, order[2]);
    }
}

#[test]
fn former_standby_knows_when_a_deposed_leader_left_the_isr() {
    for (mut cluster, order) in clusters() {
        let deposed = partition(&cluster).leader;
        cluster.stop(deposed);
        let second = partition(&cluster);
        // The last leader appends nothing, so its epoch does not decide between the logs.
        cluster.stop(second.leader);
        let last = partition(&cluster).leader;
        assert!(order.contains(&last));
        cluster.brokers.values_mut().for_each(|it| it.up = false);

        let fixture = &mut cluster.fixture;
        fixture.controller = Controller::new(settings());
        for (offset, record) in (0..).zip(fixture.log.clone()) {
            fixture.step(Input::Replay { offset, record });
        }
        fixture.become_leader();

        // The logs diverge at offset 5, and the deposed leader's is the longest.
        for id in order {
            let later_epoch = (id != deposed).then_some((second.leader_epoch, 5));
            cluster.brokers.get_mut(&id).unwrap().later_epoch = later_epoch;
            start(&mut cluster, id, if id == deposed { 9 } else { 6 });
        }
        let after = partition(&cluster);
        assert!([second.leader, last].contains(&after.leader), "{after:?}");
        assert_eq!(after.unclean_epoch, None);
    }
}
