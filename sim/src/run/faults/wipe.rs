//! Disk replacement: the broker is killed and restarts on an empty disk.
//!
//! A single broker loses its records, and the operator recreates the topics. In a cluster, the
//! broker replicates the data from the other brokers.

use std::time::Duration;

use super::Harness;
use crate::{
    effects, event::WorkloadEvent, ground_truth, scenario::Fault, server::Server,
    workload::consumer,
};

/// How long the operator waits for the UnregisterBroker response.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(5);

impl Harness {
    pub(super) async fn wipe(&self, fault: &Fault) {
        {
            let server = self.server(&fault.node);
            let _up = server.lifecycle_lock().lock().await;
            server.kill();
            self.record_fault(fault, "of the disk");
            if self.is_single_node() {
                self.record_total_data_loss(server);
            }
            effects::add("disk", 1);
            server.node().disk().wipe();
            ground_truth::with(|ground_truth| ground_truth.on_wiped(server.node().id()));
            if fault.with.unregisters {
                self.unregister(server).await;
            }
            self.world().clock().sleep(fault.lasts.0).await;
            server.start();
        }
        if self.is_single_node() && self.wait_until_ready().await {
            self.create_topics().await;
        }
    }

    /// Unregisters the broker, as an operator would. Its replacement reuses the broker id.
    async fn unregister(&self, server: &Server) {
        let mut servers = self.servers().iter().zip(1..);
        let entry = servers.find(|(one, _)| one.node().id() == server.node().id());
        let admin = consumer::admin(self.checker_node().start(), &self.bootstrap());
        if let (Some((_, id)), Some(admin)) = (entry, admin) {
            let request = async { drop(admin.unregister_broker(id).await) };
            self.with_timeout(UNREGISTER_TIMEOUT, request).await;
        }
    }

    fn record_total_data_loss(&self, server: &Server) {
        self.record_possible_loss("the disk was replaced".to_owned());
        let event = WorkloadEvent::DamageTold {
            partition: None,
            how: "the broker restarted on an empty disk".to_owned(),
        };
        self.world().recorder().work(server.node().id(), event);
    }
}
