//! Injects and heals the faults of a scenario. Each submodule implements one fault or a few similar
//! ones.
//!
//! Process faults and one-shot faults take effect when they are injected. All others are
//! [`conditions`], which last for a period and can overlap.

mod bandwidth;
mod bit_rot;
mod clock;
mod conditions;
mod delayed_reads;
mod disk_full;
mod firewall;
mod half_open;
mod io_errors;
mod lost_voter;
mod messages;
mod meters;
mod misdirect;
mod mistakes;
mod network_partition;
mod pause;
mod reconfigure;
mod reset;
mod restart;
mod slow_disk;
mod slow_network;
mod stall;
mod store;
mod trigger;
mod wipe;

use conditions::Condition;

pub(super) use self::conditions::Conditions;
use super::harness::Harness;
use crate::{
    effects,
    event::{EventKind, NodeId, WorkloadEvent},
    ground_truth,
    probes::{self, Treatment},
    scenario::{Fault, FaultKind},
    server::Server,
};

impl Harness {
    /// Injects a fault, waits for its duration, and heals it.
    pub async fn inject_fault(&self, fault: Fault) {
        use FaultKind as K;
        match fault.fault {
            K::Kill => self.restart(&fault, restart::StopMode::Kill).await,
            K::PowerLoss => self.restart(&fault, restart::StopMode::PowerLoss).await,
            K::Stop => self.restart(&fault, restart::StopMode::Stop).await,
            K::Wipe => self.wipe(&fault).await,
            K::RemoveFiles => self.remove_files(&fault).await,
            K::RestoreVolume => self.restore_volume(&fault).await,
            K::AbsentVolume => self.unmount_volume(&fault).await,
            K::CloneNode => self.clone_node(&fault).await,
            K::WrongStore | K::RestoreManifest | K::CloneCluster => self.misuse_store(&fault).await,
            K::Reconfigure => self.reconfigure(&fault).await,
            K::Reset => self.reset(&fault),
            K::HalfOpen => self.half_open(&fault),
            K::BitRot | K::MisdirectedWrite => self.corrupt(&fault).await,
            K::ClockJump => self.jump(&fault),
            K::HoldMessage => self.intercept_messages(&fault, Treatment::Hold).await,
            K::DropMessage => self.intercept_messages(&fault, Treatment::Drop).await,
            K::SlowStore | K::StoreErrors | K::StoreTimeouts | K::StaleListings => {
                self.degrade_store(&fault).await
            }
            K::Pause => {
                self.hold_condition(&fault, pause::condition(self, &fault))
                    .await;
            }
            K::CutTo | K::CutFrom | K::Cut => {
                self.hold_condition(&fault, network_partition::condition(self, &fault))
                    .await;
            }
            K::RefuseConnects | K::DropConnects => {
                self.hold_condition(&fault, firewall::condition(self, &fault))
                    .await;
            }
            K::SlowNetwork => {
                let condition = slow_network::condition(self, &fault);
                self.hold_condition(&fault, condition).await;
            }
            K::Bandwidth => {
                self.hold_condition(&fault, bandwidth::condition(self, &fault))
                    .await;
            }
            K::DiskFull => {
                self.hold_condition(&fault, disk_full::condition(self, &fault))
                    .await;
            }
            K::SlowDisk => {
                self.hold_condition(&fault, slow_disk::condition(self, &fault))
                    .await;
            }
            K::StallDisk => {
                self.hold_condition(&fault, stall::condition(self, &fault))
                    .await;
            }
            K::LateReads => {
                self.hold_condition(&fault, delayed_reads::condition(self, &fault))
                    .await;
            }
            K::ReadErrors | K::WriteErrors | K::SyncErrors => self.fail_io(&fault).await,
            K::ClockSkew | K::ClockDrift => {
                self.hold_condition(&fault, clock::condition(self, &fault))
                    .await;
            }
        }
    }

    async fn fail_io(&self, fault: &Fault) {
        if fault.fault == FaultKind::SyncErrors && !self.may_lose_cache(self.server(&fault.node)) {
            return effects::skip(effects::Skipped::LastCache);
        }
        self.hold_condition(fault, io_errors::condition(self, fault))
            .await;
    }

    /// Call this right before a fault that can lose a server's unsynced data.
    fn may_lose_cache(&self, server: &Server) -> bool {
        !self.scenario().expect.staggered_cache_losses
            || ground_truth::with(|it| it.claim_cache_loss(server.node().id())) == Some(true)
    }

    async fn corrupt(&self, fault: &Fault) {
        match fault.fault {
            _ if !self.expects_damage() => self.rot_one_replica(fault).await,
            FaultKind::BitRot => self.rot(fault),
            _ => self.misdirect(fault),
        }
    }

    async fn hold_condition(&self, fault: &Fault, condition: Condition) {
        let node = self.node(&fault.node).id();
        self.record_fault(fault, "begins");
        let meters = self.meters(fault.fault, &condition);
        let number = self.conditions().begin(self.world(), condition);
        self.world().clock().sleep(fault.lasts.0).await;
        for (unit, read) in meters {
            effects::add(unit, read());
        }
        self.conditions().end(self.world(), number);
        let what = EventKind::Fault(format!("{} ends", fault.fault));
        self.world().recorder().record(node, what);
    }

    /// Records a fault event. `detail` follows the fault's name in the timeline.
    fn record_fault(&self, fault: &Fault, detail: &str) {
        let what = EventKind::Fault(format!("{} {detail}", fault.fault));
        let node = self.node(&fault.node).id();
        effects::on_injected(self.world().clock().now());
        if fault.fault.is_clock_fault() {
            self.world()
                .recorder()
                .work(node, WorkloadEvent::ClocksWrong);
        }
        self.world()
            .recorder()
            .fault(node, fault.fault.name(), what);
    }

    /// Notifies the checkers that acknowledged data may be lost.
    pub(super) fn record_possible_loss(&self, what: String) {
        ground_truth::with(|ground_truth| ground_truth.losses().is_damaged = true);
        let node = self.servers()[0].node().id();
        self.world()
            .recorder()
            .work(node, WorkloadEvent::Damaged { what });
    }

    /// Heals all remaining faults. Clock jumps are permanent.
    pub(super) fn heal(&self) {
        self.world().recorder().end_injection();
        self.conditions().end_all(self.world());
        probes::set_buggify(None);
        self.world()
            .recorder()
            .record(NodeId::WORLD, EventKind::Fault("all healed".to_owned()));
    }
}
