//! A development cluster: its nodes, and the state that its gateways, faults and API share.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ottla_client::admin::Admin;
use ottla_core::time::Instant;
use ottla_io::{Clock, real::RealIo};
use ottla_tools::tool;
use tokio::sync::watch;

use super::{
    conditions::{Active, Link, NodeConditions, Party},
    fault_state::FaultState,
    lock,
    node::{Node, Running},
    observer::Observer,
    timeline::Lane,
    topology::NodeId,
};

/// The `client.id` of the cluster's own requests.
pub(super) const CLIENT_ID: &str = "ottla-dev";

/// How often failed nodes are restarted, and states and leaders are added to the timeline.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Cluster {
    pub(super) io: RealIo,
    pub(super) seed: u64,
    /// In the order of their ids.
    pub(super) nodes: Vec<Node>,
    pub(super) admin: Admin<RealIo>,
    pub(super) active: watch::Sender<Vec<Active>>,
    pub(super) next_fault: AtomicU64,
    pub(super) injector: Mutex<FaultState>,
    pub(super) observer: Mutex<Observer>,
    pub(super) page: crate::TimelinePage,
    pub(super) started: Instant,
}

impl Cluster {
    /// Keeps every node in the state that the faults prescribe, until the process exits.
    pub(super) async fn supervise(self: Arc<Self>) {
        loop {
            self.reconcile();
            self.sample_leaders();
            self.io.sleep(TICK).await;
        }
    }

    pub(super) fn reconcile(&self) {
        let mut failures = Vec::new();
        {
            // While this is borrowed no fault starts, so no node starts by an outdated list.
            let active = self.active.borrow();
            for node in &self.nodes {
                let conditions = NodeConditions::of(node.member.id, &active);
                let failure = node.reconcile(self.io.now().monotonic, conditions);
                failures.extend(failure.map(|reason| (&node.member.name, reason)));
            }
        }
        for (name, reason) in failures {
            self.announce(
                &[Lane::Node(name.clone())],
                &format!("{name} exited: {reason}"),
            );
        }
        for node in &self.nodes {
            let (now, state) = (self.elapsed(), node.state_name());
            (lock(&self.observer).timeline).set_node_state(now, &node.member.name, state);
        }
    }

    fn sample_leaders(&self) {
        if let Some(running) = self.most_current() {
            let (now, mut observer) = (self.elapsed(), lock(&self.observer));
            observer.on_metadata(now, &running.broker.metadata.cache.image());
        }
    }

    /// Prints an event, and adds it to the timeline.
    pub(super) fn announce(&self, lanes: &[Lane], text: &str) {
        let now = self.elapsed();
        lock(&self.observer).timeline.add_fault(now, lanes, text);
        tool::note(&format!("[{:8.3}s] {text}", now.as_secs_f64()));
    }

    /// The time since the cluster was created.
    pub(super) fn elapsed(&self) -> Duration {
        self.io.now().monotonic.since(self.started)
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.unsigned_abs() as usize - 1]
    }

    /// The value for a client's `bootstrap.servers`.
    pub(super) fn bootstrap(&self) -> String {
        let addresses = self.nodes.iter().filter_map(|it| it.public.broker);
        Vec::from_iter(addresses.map(|it| it.to_string())).join(",")
    }

    /// The running node with the latest metadata.
    pub(super) fn most_current(&self) -> Option<Running> {
        let running = self.nodes.iter().filter_map(Node::running);
        running.max_by_key(|it| it.broker.metadata.cache.applied_offset())
    }

    /// The leader of the metadata quorum in the highest epoch that any node knows.
    pub(super) fn controller(&self) -> Option<NodeId> {
        let leaders = self.nodes.iter().filter_map(Node::running).map(|running| {
            let quorum = running.broker.metadata.raft.quorum();
            let leader = quorum.map(|it| *it.leader().borrow());
            // A standalone node has no quorum, and is its own controller.
            leader.map_or((0, Some(running.broker.settings.node_id)), |it| {
                (it.epoch, it.id)
            })
        });
        leaders.max()?.1
    }

    /// A connection that is opened now.
    pub(super) fn link(&self, client: Party, server: NodeId) -> Link {
        let next_fault = self.next_fault.load(Ordering::Relaxed);
        Link {
            client,
            server,
            next_fault,
        }
    }

    /// Completes when no fault blocks this direction of a connection.
    pub(super) async fn wait_until_open(&self, link: Link, is_response: bool) {
        let mut active = self.active.subscribe();
        drop(
            active
                .wait_for(|it| !link.is_blocked(is_response, it))
                .await,
        );
    }
}
