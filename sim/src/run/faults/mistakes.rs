//! An operator's mistakes with one node: removed files, a damaged journal, a restored or absent
//! volume, and a clone.
//!
//! A disk is changed only if other nodes hold everything that was committed on it. These faults
//! therefore excuse no loss. With `all_nodes`, the whole cluster goes down for the mistake, and the
//! nodes return in a random order.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use ottla::quorum::{METADATA_PARTITION_DIR, QUORUM_STATE};
use ottla_core::{
    journal::{BLOCK, Contents, Defect, JOURNAL_FILE, Token},
    log::checkpoint::format_partition_metadata,
    quorum::device::DEVICE_FILE,
};
use ottla_wire::Uuid;

use super::Harness;
use crate::{
    disk::DiskDevice,
    effects,
    event::EventKind,
    ground_truth::{self, MetadataHolders},
    random::SimRandom,
    scenario::Fault,
    server::Server,
};

const TOPIC_ID_FILE: &str = "partition.metadata";

/// How long a mistake waits for the other nodes to catch up, and how often it looks.
const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(3);
const REDUNDANCY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A clone that has registered is ended before it can join an ISR. Its checks know one disk a node.
const CLONE_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Harness {
    pub(super) async fn remove_files(&self, fault: &Fault) {
        let server = self.server(&fault.node);
        let remove = |random: &mut SimRandom| {
            let (disk, may_lose_metadata) = (
                server.node().disk(),
                is_redundant(server, MetadataHolders::Majority),
            );
            let mut paths = disk.paths();
            paths.retain(|(path, _)| is_removable(path, may_lose_metadata));
            let has_journal = paths.iter().any(|(path, _)| path.ends_with(JOURNAL_FILE));
            // Most files are indexes.
            match (
                &fault.with.files,
                random.index(if has_journal { 5 } else { 3 }),
            ) {
                (Some(end), _) => paths.retain(|(path, _)| path.ends_with(end)),
                (None, 0) => paths.retain(|(_, is_dir)| *is_dir),
                (None, 1) => paths.retain(|(path, _)| path.ends_with(".log")),
                (None, 2) if random.chance(1, 3) => {
                    paths.retain(|it| it.0.ends_with(TOPIC_ID_FILE))
                }
                (None, 2) => {}
                (None, _) => paths.retain(|(path, _)| path.ends_with(JOURNAL_FILE)),
            }
            let (path, is_dir) = paths.get(random.index(paths.len().max(1)))?;
            if path.ends_with(JOURNAL_FILE) && damage_journal(disk, path, random).is_some() {
                return Some(format!("part of {path}"));
            }
            if path.ends_with(TOPIC_ID_FILE) && random.chance(2, 3) {
                let id = Uuid::from_parts(1, random.index(1 << 30) as u64).to_string();
                disk.overwrite(Path::new(path), format_partition_metadata(&id))
                    .ok()?;
                return Some(format!("the topic id in {path}"));
            }
            disk.remove(Path::new(path), *is_dir).ok()?;
            ground_truth::with(|it| it.on_file_removed(server.node().id(), disk, path));
            Some(path.clone())
        };
        self.mishandle(fault, MetadataHolders::None, remove).await;
    }

    pub(super) async fn restore_volume(&self, fault: &Fault) {
        let disk = self.server(&fault.node).node().disk();
        let mut volume = disk.snapshot();
        let now = self.world().clock().now();
        let mut random = self.world().random(&format!("backup at {now}"));
        let (source, is_recognised) = if random.chance(1, 2) {
            volume.copy_files();
            ("from a backup", true)
        } else if random.chance(1, 2) {
            volume.change_device(now + 1);
            ("from a snapshot, to a new device", volume.has(DEVICE_FILE))
        } else {
            ("from a snapshot", false)
        };
        let is_suspected = is_recognised || self.scenario().distrusts_metadata_logs();
        let holders = match is_suspected && volume.has("ottla-committed") {
            true => MetadataHolders::One,
            false => MetadataHolders::MajorityAfterVote,
        };
        self.world().clock().sleep(fault.lasts.0).await;
        let restore = |_: &mut SimRandom| {
            disk.restore(volume);
            Some(source.to_owned())
        };
        self.mishandle(fault, holders, restore).await;
    }

    pub(super) async fn unmount_volume(&self, fault: &Fault) {
        let (disk, mut own) = (self.server(&fault.node).node().disk(), None);
        let unmount = |_: &mut SimRandom| {
            own = Some(disk.snapshot());
            disk.wipe();
            Some("begins".to_owned())
        };
        self.mishandle(fault, MetadataHolders::Majority, unmount)
            .await;
        let Some(own) = own else { return };
        self.world().clock().sleep(fault.lasts.0).await;
        let mount = |_: &mut SimRandom| {
            disk.restore(own);
            Some("ends".to_owned())
        };
        self.mishandle(fault, MetadataHolders::Majority, mount)
            .await;
    }

    pub(super) async fn clone_node(&self, fault: &Fault) {
        let (server, clock) = (self.server(&fault.node), self.world().clock());
        let clone = server.copy();
        self.record_fault(fault, "starts");
        ground_truth::with(|it| it.on_cloned(server.node().id(), clone.node().disk()));
        effects::add("node", 1);
        clone.start();
        let run = async {
            let registers = async {
                let address = clone.node().address();
                while ground_truth::with(|it| it.is_registered(address)) == Some(false) {
                    clock.sleep(CLONE_POLL_INTERVAL).await;
                }
            };
            self.with_timeout(fault.lasts.0 * 3, registers).await;
            clone.kill();
        };
        let outage = async {
            if fault.with.all_nodes {
                clock.sleep(fault.lasts.0).await;
                self.restart_around(fault, |_| {}).await;
            }
        };
        join(run, outage).await;
    }

    /// Restarts the node, and lets `change` alter its disk meanwhile and describe what it did.
    async fn mishandle(
        &self,
        fault: &Fault,
        holders: MetadataHolders,
        change: impl FnOnce(&mut SimRandom) -> Option<String>,
    ) {
        let server = self.server(&fault.node);
        let catches_up = async {
            while !is_redundant(server, holders) {
                self.world().clock().sleep(REDUNDANCY_POLL_INTERVAL).await;
            }
        };
        self.with_timeout(REDUNDANCY_TIMEOUT, catches_up).await;
        let mistake = |random: &mut SimRandom| {
            let node = server.node().id();
            let changed = is_redundant(server, holders).then(|| change(random));
            let Some(detail) = changed.flatten() else {
                let text = format!("{} finds nothing that other nodes hold too", fault.fault);
                self.world().recorder().record(node, EventKind::Fault(text));
                return;
            };
            effects::add("disk", 1);
            self.record_fault(fault, &detail);
            ground_truth::with(|it| it.on_mishandled(node, holders));
        };
        self.restart_around(fault, mistake).await;
    }

    /// Takes the node or all nodes down, and calls `before_start` just before the node returns.
    async fn restart_around(&self, fault: &Fault, before_start: impl FnOnce(&mut SimRandom)) {
        let (clock, target) = (self.world().clock(), self.server(&fault.node).node().id());
        let mut random = self.world().random(&format!("mistake at {}", clock.now()));
        let (mut down, head_start) = (Vec::new(), random.chance(1, 2));
        for server in self.started_servers() {
            if fault.with.all_nodes || server.node().id() == target {
                let mut downtime = random.micros(0..=fault.lasts.0.as_micros() as u64);
                if server.node().id() != target && head_start {
                    downtime += fault.lasts.0 * u32::from(random.chance(2, 3));
                }
                down.push((downtime, server, server.lifecycle_lock().lock().await));
            }
        }
        let servers = down.iter().map(|(_, server, _)| *server);
        // A clean shutdown leaves no journal to remove.
        let needs_crash = (fault.with.files.as_ref()).is_some_and(|it| it.ends_with(JOURNAL_FILE));
        match random.index(5) {
            0 if !needs_crash => drop(join_all(servers.map(|it| self.stop_server(it))).await),
            1 => servers.for_each(Server::kill),
            _ => servers.for_each(Server::lose_power),
        }
        down.sort_by_key(|(downtime, ..)| *downtime);
        let (since, mut before_start) = (clock.now(), Some(before_start));
        for (downtime, server, _up) in down {
            clock.sleep_until(since + downtime.as_nanos() as u64).await;
            if let Some(before_start) = before_start.take_if(|_| server.node().id() == target) {
                before_start(&mut random);
            }
            server.start();
        }
    }
}

/// Truncates a journal or flips a bit in it. Does nothing if a power loss could have the same
/// result, or if no needed frame would suffer.
fn damage_journal(disk: &DiskDevice, path: &str, random: &mut SimRandom) -> Option<()> {
    let mut bytes = disk.contents(Path::new(path));
    let at = random.index(bytes.len().max(1));
    match random.chance(1, 3) {
        true => bytes.truncate(at),
        // Most of a block is padding.
        false => *bytes.get_mut(at / BLOCK * BLOCK + at % 128)? ^= 1,
    }
    let (bytes, log_dir) = (Bytes::from(bytes), path.strip_suffix(JOURNAL_FILE)?);
    let token = |path: &str| Token::of_file(path.strip_prefix(log_dir)?.rsplit_once('/')?.1);
    let tokens: Vec<Token> = disk.paths().iter().filter_map(|it| token(&it.0)).collect();
    let defect = Contents::parse(&bytes).ok()?.defect(&tokens);
    defect
        .is_some_and(Defect::is_loss)
        .then(|| disk.overwrite(Path::new(path), bytes).ok())?
}

fn is_redundant(server: &Server, holders: MetadataHolders) -> bool {
    ground_truth::with(|it| it.is_redundant(server.node().id(), holders)) == Some(true)
}

/// Whether a node is meant to recover from the loss of this path without an operator.
fn is_removable(path: &str, may_lose_metadata: bool) -> bool {
    if path.contains(METADATA_PARTITION_DIR) {
        let ends = [METADATA_PARTITION_DIR, QUORUM_STATE, ".log"];
        return may_lose_metadata && ends.iter().any(|end| path.ends_with(end));
    }
    !["meta.properties", "bootstrap.checkpoint", "ottla-identity"]
        .iter()
        .any(|it| path.contains(it))
}
