//! The simulated backend of `ottla-io`.
//!
//! Tasks run on madsim's executor, on the process's node, so they end with the process. All nodes
//! share the virtual clock, and each node's wall clock has its own offset. Each process has its own
//! random stream, derived from the seed.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use madsim::runtime::NodeHandle;
use ottla_core::{
    expiry::ExpiryClock,
    time::{Instant, Now, Timestamp},
};
use ottla_io::{Clock, Io, Random, Spawn, lock};

use crate::{
    clock::SimClock, disk::SimDisk, event::Recorder, net::SimNet, process::Process,
    random::SimRandom, wall::WallClock,
};

/// A simulated process's clock, randomness, executor, disk and network.
#[derive(Clone)]
pub struct SimIo {
    node: NodeHandle,
    process: Process,
    recorder: Recorder,
    clock: SimClock,
    wall: WallClock,
    expiry: Arc<ExpiryClock>,
    random: Arc<Mutex<SimRandom>>,
    disk: SimDisk,
    net: SimNet,
}

impl SimIo {
    /// Creates the backend for `process`, whose tasks run on `node`.
    #[must_use]
    pub fn new(
        node: NodeHandle,
        process: Process,
        recorder: Recorder,
        wall: WallClock,
        random: SimRandom,
        disk: SimDisk,
        net: SimNet,
    ) -> Self {
        Self {
            node,
            process,
            recorder,
            clock: SimClock::current(),
            expiry: Arc::new(ExpiryClock::new(read_clocks(&SimClock::current(), &wall))),
            wall,
            random: Arc::new(Mutex::new(random)),
            disk,
            net,
        }
    }

    /// The process that owns this backend.
    #[must_use]
    pub fn process(&self) -> &Process {
        &self.process
    }
}

impl std::fmt::Debug for SimIo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SimIo").field(&self.process).finish()
    }
}

fn read_clocks(clock: &SimClock, wall: &WallClock) -> Now {
    let nanos = clock.now();
    Now {
        monotonic: Instant(nanos),
        wall: Timestamp(wall.at(nanos)),
    }
}

impl Clock for SimIo {
    fn now(&self) -> Now {
        read_clocks(&self.clock, &self.wall)
    }

    fn expiry_clock(&self) -> Option<&ExpiryClock> {
        Some(&self.expiry)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        self.clock.sleep_until(deadline.0)
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        self.clock.sleep(duration)
    }
}

impl Random for SimIo {
    fn fill_random(&self, bytes: &mut [u8]) {
        lock(&self.random).fill(bytes);
    }
}

impl Spawn for SimIo {
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        // A destructor of a dead process may spawn a task, which must not run.
        if self.process.is_alive() {
            let future = crate::probes::observed(self.process.node(), future);
            drop(
                self.node
                    .spawn(self.recorder.caused(name.to_owned(), future)),
            );
        }
    }
}

impl Io for SimIo {
    type Disk = SimDisk;
    type Net = SimNet;

    fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn net(&self) -> &SimNet {
        &self.net
    }
}
