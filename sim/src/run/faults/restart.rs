//! Process restarts after a kill, a power loss or a clean shutdown.

use std::time::Duration;

use ottla_core::buggify::LATE_DISK_COMPLETION;

use super::Harness;
use crate::{effects, event::EventKind, probes, scenario::Fault, server::Server};

/// How long a clean shutdown may take before the operator kills the broker.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// How many times a power loss polls for a split batch header before it happens regardless.
const SPLIT_HEADER_POLLS: u32 = 2_000;
/// The interval between those polls.
const SPLIT_HEADER_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StopMode {
    /// Immediately. The page cache survives.
    Kill,
    /// Immediately. Unsynced data may be lost.
    PowerLoss,
    /// With a clean shutdown. Clients are killed instead.
    Stop,
}

impl Harness {
    pub(super) async fn restart(&self, fault: &Fault, mode: StopMode) {
        if self.is_broker(&fault.node) {
            self.restart_broker(fault, mode).await;
        } else {
            self.restart_client(fault, mode == StopMode::PowerLoss)
                .await;
        }
    }

    async fn restart_broker(&self, fault: &Fault, mode: StopMode) {
        // Faults of one process are serialized: the next one waits until the process has restarted.
        let server = self.server(&fault.node);
        let _up = server.lifecycle_lock().lock().await;
        // A fault that waited for the previous one would always hit the first moment of startup. A
        // random delay also covers later stages.
        let mut random = self.world().random(&format!("delay of {:?}", fault.at));
        let is_aimed = fault.when.is_some();
        if !is_aimed && random.chance(1, 2) {
            let longest = random.pick(&[100, 1_000, 10_000, 100_000]);
            self.world().clock().sleep(random.micros(0..=longest)).await;
        }
        if !is_aimed && mode == StopMode::PowerLoss && random.chance(1, 3) {
            self.wait_for_split_header(server).await;
        }
        effects::add("node", 1);
        effects::on_injected(self.world().clock().now());
        match mode {
            StopMode::Kill => server.kill(),
            StopMode::Stop => self.stop_server(server).await,
            StopMode::PowerLoss if self.may_lose_cache(server) => server.lose_power(),
            StopMode::PowerLoss => server.kill(),
        }
        self.world().clock().sleep(fault.lasts.0).await;
        server.start();
    }

    /// Waits for an unsynced write whose header crosses a sector boundary.
    ///
    /// In one write in forty, losing a sector can change a header field that no checksum covers to
    /// another valid value. By chance alone, a power loss would hit such a write only once in
    /// thousands of runs.
    async fn wait_for_split_header(&self, server: &Server) {
        let disk = server.node().disk();
        for _ in 0..SPLIT_HEADER_POLLS {
            if disk.has_unsynced_split_header() {
                return;
            }
            self.world().clock().sleep(SPLIT_HEADER_POLL_INTERVAL).await;
        }
    }

    /// Shuts the broker down cleanly. If that times out, records a violation and kills the broker.
    pub(in crate::run) async fn stop_server(&self, server: &Server) {
        let stopped = std::pin::pin!(server.stop());
        let (clock, has_slow_disk) = (
            self.world().clock(),
            probes::is_forcing(&LATE_DISK_COMPLETION),
        );
        let timeout = std::pin::pin!(async {
            // A shutdown writes all queued appends, so forced delays can add up to any time.
            if has_slow_disk {
                clock.sleep(SHUTDOWN_TIMEOUT).await;
                probes::set_buggify(None);
            }
            clock.sleep(SHUTDOWN_TIMEOUT).await;
        });
        if let futures_util::future::Either::Right(_) =
            futures_util::future::select(stopped, timeout).await
        {
            let text = format!("the broker did not stop within {SHUTDOWN_TIMEOUT:?}");
            let recorder = self.world().recorder();
            recorder.record(server.node().id(), EventKind::Violation(text));
            server.kill();
        }
    }
}
