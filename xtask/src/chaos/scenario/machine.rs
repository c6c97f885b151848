//! Finds out which faults this machine can inject, by trying each mechanism on a scratch host.

use std::{fmt, fs, path::PathBuf, time::Duration};

use super::network::{Connects, Latency, LinkState, Links};
use crate::host::Lan;

/// `ss -K` succeeds even if the kernel cannot destroy sockets, so this checks its effect.
const DESTROY_A_SOCKET: &str = "\
import socket, subprocess
server = socket.create_server(('127.0.0.1', 0))
client = socket.create_connection(server.getsockname())
subprocess.run(['ss', '-K', '-t'], check=True)
assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capability {
    /// Each node has its own network namespace, and each server its own file system.
    Hosts,
    SocketDestroy,
    Firewall,
    Shaping,
    Delay,
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hosts => "root, iproute2 and mkfs.ext4",
            Self::SocketDestroy => "a kernel with INET_DIAG_DESTROY",
            Self::Firewall => "nftables",
            Self::Shaping => "a kernel with the htb queueing discipline",
            Self::Delay => "a kernel with the netem queueing discipline",
        })
    }
}

pub(super) struct Machine {
    lan: Option<Lan>,
}

impl Machine {
    /// Creates the scratch host. `dir` holds its disk image only during this call.
    pub(super) fn probe(dir: PathBuf) -> Self {
        let lan = Lan::new(std::slice::from_ref(&dir));
        let _ = fs::remove_dir_all(dir);
        Self { lan }
    }

    pub(super) fn has(&self, capability: Capability) -> bool {
        let Some(Lan { nodes, clients }) = &self.lan else {
            return false;
        };
        let mut state = LinkState::default();
        match capability {
            Capability::Hosts => return true,
            Capability::SocketDestroy => {
                return nodes[0].feed(&["python3", "-"], DESTROY_A_SOCKET).is_ok();
            }
            Capability::Firewall => state.connects = Connects::Refused,
            Capability::Shaping => state.bytes_per_second = Some(1000),
            Capability::Delay => {
                let (mean, jitter) = (Duration::from_millis(1), Duration::ZERO);
                state.latency = Latency { mean, jitter };
            }
        }
        let (healthy, mut degraded) = (Links::default(), Links::default());
        degraded.degrade(0, 1, state);
        degraded.degrade(1, 0, state);
        let change = |from: &Links, to| {
            let scripts = from.scripts(to, 0, &[&nodes[0].address, &clients.address]);
            let mut results = scripts
                .iter()
                .map(|it| nodes[0].feed(&it.command, &it.input));
            results.all(|result| result.is_ok())
        };
        let works = change(&healthy, &degraded);
        change(&degraded, &healthy) && works
    }
}
