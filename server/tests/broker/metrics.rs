//! The partition metrics that a broker exports to Prometheus.

use ottla_client::admin::{Admin, NewTopic};

use super::{connections::with_broker, log_dirs::produce};

#[test]
fn metrics_report_partition_counts_and_log_offsets() {
    with_broker(&[], |env| async move {
        let address = env.address.to_string();
        let admin = Admin::new(env.io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new("orders", 1, 1))
            .await
            .unwrap();
        produce(&env.io, &address, 10).await;
        admin.close().await;
        let text = env.broker().metrics.to_text().unwrap();
        for line in [
            "ottla_partitions 1",
            "ottla_partitions_led 1",
            "ottla_partitions_under_replicated 0",
            "ottla_partitions_under_min_isr 0",
            "ottla_partitions_offline 0",
            "ottla_brokers 1",
            "ottla_active_controller 1",
            "ottla_log_end_offset{topic=\"orders\",partition=\"0\"} 10",
            "ottla_replica_lag{topic=\"orders\",partition=\"0\"} 0",
        ] {
            assert!(
                text.lines().any(|it| it == line),
                "{line} is not in\n{text}"
            );
        }
        for released in include_str!("../fixtures/released/metrics.txt").lines() {
            assert!(text.contains(&format!("# TYPE {released}\n")), "{released}");
        }
        env
    });
}
