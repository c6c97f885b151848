//! Reconfiguration: the broker shuts down cleanly and restarts with a changed configuration.

use super::{Harness, restart::StopMode};
use crate::scenario::Fault;

impl Harness {
    pub(super) async fn reconfigure(&self, fault: &Fault) {
        let config = fault.with.config.iter();
        let text: Vec<String> = config
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        self.record_fault(fault, &format!("with {}", text.join(", ")));
        self.server(&fault.node).reconfigure(&fault.with.config);
        self.restart(fault, StopMode::Stop).await;
    }
}
