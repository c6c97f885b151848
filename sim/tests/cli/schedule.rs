//! Scenarios with added brokers, producers that come and go, and client settings.

use super::TestDir;

fn scenario(rest: &str) -> String {
    format!(
        "topics = [{{ name = 't', partitions = 1 }}]\nworkload.producers = 1\nworkload.consumers = 0\n\
         workload.duration = '4s'\n{rest}\n"
    )
}

/// The virtual seconds of the events of `node` that contain `text`.
fn times(timeline: &str, node: &str, text: &str) -> Vec<f64> {
    let time = |line: &str| {
        let mut words = line.split_whitespace();
        words
            .next()?
            .parse()
            .ok()
            .filter(|_| words.next() == Some(node) && line.contains(text))
    };
    timeline.lines().filter_map(time).collect()
}

#[test]
fn scheduled_nodes_run_only_in_their_periods() {
    let dir = TestDir::new("schedule");
    let rest = "cluster = { brokers = 4, voters = 1 }\n\
                schedule = { broker4.from = '3s', producer1 = { from = '1s', until = '2s' } }";
    let (status, text) = dir.sim(&["replay", &dir.file("s.toml", &scenario(rest))]);
    assert_eq!(status, Some(0), "{text}");
    let (added, acknowledged) = (
        times(&text, "broker4", "")[0],
        times(&text, "producer1", "acknowledged"),
    );
    assert!(added >= 3.0 && !acknowledged.is_empty());
    assert!(
        acknowledged
            .iter()
            .all(|it| (added - 2.0..added - 0.5).contains(it)),
        "{acknowledged:?}"
    );
}

#[test]
fn producer_uses_the_configured_linger() {
    let dir = TestDir::new("linger");
    let rest = "workload.producer_config = { 'linger.ms' = '2000', 'batch.size' = '1000000' }";
    let (status, text) = dir.sim(&["replay", &dir.file("s.toml", &scenario(rest))]);
    assert_eq!(status, Some(0), "{text}");
    assert!(times(&text, "producer1", "acknowledged")[0] >= 2.0);
}

#[test]
fn impossible_period_or_setting_is_rejected() {
    let dir = TestDir::new("impossible");
    for (rest, part) in [
        ("schedule.producer2.from = '1s'", "not a node"),
        ("schedule.broker.from = '1s'", "is a voter"),
        ("schedule.producer1.from = '9s'", "workload.duration"),
        (
            "schedule.producer1 = { from = '2s', until = '1s' }",
            "before it starts",
        ),
        ("workload.producer_config.linger = '1'", "unknown key"),
        ("workload.producer_config.'batch.size' = '0'", "at least 1"),
        (
            "workload.member_config.'max.poll.records' = '1'",
            "no such client",
        ),
        ("cluster = { brokers = 2, upgraded = true }", "single node"),
        (
            "cluster.brokers = 2\nfaults = [{ at = '1s', fault = 'wipe', node = 'broker1' }]",
            "damaged = true",
        ),
    ] {
        let (status, text) = dir.sim(&["run", &dir.file("s.toml", &scenario(rest))]);
        assert!(status == Some(2) && text.contains(part), "{rest}: {text}");
    }
}

#[test]
fn final_checks_respect_the_limits_of_the_configuration() {
    let dir = TestDir::new("limits");
    let transactions = "workload.transactors = 1\nworkload.copiers = 1";
    for (clients, limit) in [
        (transactions, "'transaction.max.timeout.ms' = '5000'"),
        ("", "'message.max.bytes' = '70'"),
        ("", "'log.cleanup.policy' = 'compact'"),
    ] {
        let rest = format!("{clients}\ncluster.config.{limit}\nexpect.acknowledged_min = 0");
        let (status, text) = dir.sim(&["run", &dir.file("s.toml", &scenario(&rest))]);
        assert_eq!(status, Some(0), "{rest}: {text}");
    }
}
