//! The simulated world: nodes with disks on one network, which can be started, killed and
//! restarted.
//!
//! A [`Node`] is a machine. It runs one [`Process`] at a time, which performs I/O through a
//! [`SimIo`]. Ending a process is atomic across the executor, the disk and the network, so nothing
//! happens between its last write and the closing of its connections.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use madsim::{runtime::Handle, task::NodeId as MadsimNode};
use ottla_io::lock;

use crate::{
    clock::SimClock,
    disk::DiskDevice,
    event::{EventKind, NodeId, Recorder},
    io::SimIo,
    net::Network,
    process::Process,
    random::SimRandom,
    store::Bucket,
    wall::WallClock,
};

/// The clock, network and event recorder of one run. Clones share the same state.
#[derive(Clone, Debug)]
pub struct World {
    seed: u64,
    clock: SimClock,
    recorder: Recorder,
    network: Network,
    bucket: Bucket,
}

impl World {
    /// Creates an empty world in the current madsim runtime. With `keep_all`, every event is kept
    /// for a timeline.
    #[must_use]
    pub fn new(seed: u64, keep_all: bool) -> Self {
        let clock = SimClock::current();
        let recorder = Recorder::new(clock.clone(), keep_all);
        let network = Network::new(SimRandom::new(seed, "network"), recorder.clone());
        Self {
            bucket: Bucket::new(
                clock.clone(),
                recorder.clone(),
                SimRandom::new(seed, "store"),
            ),
            seed,
            clock,
            recorder,
            network,
        }
    }

    /// Adds a node without starting a process on it.
    #[must_use]
    pub fn add_node(&self, name: &str, disk_bytes: u64) -> Node {
        let id = self.recorder.add_node(name);
        let random = self.random(&format!("disk of {name}"));
        Node {
            inner: Arc::new(Inner {
                id,
                name: name.into(),
                address: self.network.add_host(id, name),
                world: self.clone(),
                madsim: Handle::current().create_node().name(name).build().id(),
                disk: DiskDevice::new(id, disk_bytes, random, self.recorder.clone()),
                wall: WallClock::default(),
                state: Mutex::new(NodeState {
                    processes: 0,
                    process: None,
                    powered: true,
                    paused_at: None,
                    paused_for: 0,
                }),
            }),
        }
    }

    /// Returns this run's random stream named `label`, from its beginning.
    #[must_use]
    pub fn random(&self, label: &str) -> SimRandom {
        SimRandom::new(self.seed, label)
    }

    /// The virtual clock shared by all nodes.
    #[must_use]
    pub fn clock(&self) -> &SimClock {
        &self.clock
    }

    /// The recorder that receives all events of the run.
    #[must_use]
    pub fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// The object store of tiered storage.
    pub(crate) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// The network that connects all nodes.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }
}

/// A simulated machine. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Node {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    id: NodeId,
    name: Arc<str>,
    address: IpAddr,
    world: World,
    madsim: MadsimNode,
    disk: DiskDevice,
    wall: WallClock,
    state: Mutex<NodeState>,
}

#[derive(Debug)]
struct NodeState {
    processes: u32,
    process: Option<Process>,
    powered: bool,
    paused_at: Option<u64>,
    /// The total length of the completed pauses, in nanoseconds.
    paused_for: u64,
}

impl Node {
    /// The id that identifies the node in events. It is not Kafka's `node.id`.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    /// The node's name, which is also its host name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.inner.name
    }

    /// The node's IP address on the simulated network.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.inner.address
    }

    /// The node's disk, which outlives its processes.
    #[must_use]
    pub fn disk(&self) -> &DiskDevice {
        &self.inner.disk
    }

    /// The node's wall clock, which faults can offset.
    #[must_use]
    pub fn wall(&self) -> &WallClock {
        &self.inner.wall
    }

    /// The recorder that receives the node's events.
    #[must_use]
    pub fn recorder(&self) -> &Recorder {
        &self.inner.world.recorder
    }

    /// Suspends the process's tasks while time advances. The kernel still accepts connections and
    /// data. A process started later is not paused.
    pub fn pause(&self) {
        let now = self.inner.world.clock.now();
        self.state().paused_at.get_or_insert(now);
        Handle::current().pause(self.inner.madsim);
    }

    /// Resumes a paused process.
    pub fn resume(&self) {
        self.end_pause();
        Handle::current().resume(self.inner.madsim);
    }

    fn end_pause(&self) {
        let (now, mut state) = (self.inner.world.clock.now(), self.state());
        state.paused_for += state.paused_at.take().map_or(0, |at| now - at);
    }

    /// The virtual time in nanoseconds, without the time for which the node was paused.
    pub(crate) fn unpaused_time(&self) -> u64 {
        let (now, state) = (self.inner.world.clock.now(), self.state());
        state.paused_at.unwrap_or(now) - state.paused_for
    }

    /// The running process, if any.
    #[must_use]
    pub fn process(&self) -> Option<Process> {
        self.state().process.clone()
    }

    /// Starts a new process. First ends the running one, and restores power if necessary.
    #[must_use]
    pub fn start(&self) -> SimIo {
        let world = &self.inner.world;
        self.end(false);
        self.end_pause();
        let (process, powered_on) = {
            let mut state = self.state();
            let process = Process::new(self.inner.id, state.processes);
            state.processes += 1;
            state.process = Some(process.clone());
            (process, !std::mem::replace(&mut state.powered, true))
        };
        if powered_on {
            world.network.power_restored(self.inner.id);
        }
        world
            .recorder
            .record(self.inner.id, EventKind::ProcessStarted(process.number()));
        let handle = Handle::current();
        handle.restart(self.inner.madsim);
        let Some(tasks) = handle.get_node(self.inner.madsim) else {
            unreachable!("madsim never removes a node");
        };
        let label = format!("process {} of {}", process.number(), self.inner.name);
        SimIo::new(
            tasks,
            process.clone(),
            world.recorder.clone(),
            self.inner.wall.clone(),
            world.random(&label),
            self.inner.disk.mount(process.clone()),
            world.network.attach(process),
        )
    }

    /// Kills the process immediately. The page cache survives, and the kernel closes the
    /// connections. Returns false if no process was running.
    pub fn kill(&self) -> bool {
        let ended = self.end(false);
        if ended {
            self.inner
                .world
                .recorder
                .fault(self.inner.id, "kill", EventKind::ProcessKilled);
        }
        ended
    }

    /// Cuts the power. The process ends, peers are not notified, and unsynced data is kept, lost or
    /// torn.
    pub fn lose_power(&self) {
        self.end(true);
        self.state().powered = false;
        let world = &self.inner.world;
        world.network.power_lost(self.inner.id);
        let losses = self.inner.disk.power_lost();
        let (kept, lost, torn) = (losses.kept, losses.lost, losses.torn);
        let what = EventKind::PowerLost { kept, lost, torn };
        world.recorder.fault(self.inner.id, "power loss", what);
    }

    /// Cleans up after a process that exited by itself.
    pub fn finish(&self) {
        self.end(false);
    }

    fn end(&self, silently: bool) -> bool {
        let Some(process) = self.state().process.take() else {
            return false;
        };
        process.end();
        // Resume first. madsim holds the tasks of a paused process, and would drop them while its
        // nodes are locked.
        self.resume();
        Handle::current().kill(self.inner.madsim);
        self.inner.disk.process_ended();
        if !silently {
            self.inner.world.network.process_ended(&process);
        }
        true
    }

    fn state(&self) -> MutexGuard<'_, NodeState> {
        lock(&self.inner.state)
    }
}
