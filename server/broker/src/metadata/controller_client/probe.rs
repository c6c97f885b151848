//! Fast failure detection: a controller connects to a broker to learn whether its process has
//! ended.
//!
//! An unreachable broker may still serve clients, so it keeps its session. A broker whose address
//! accepted connections and now refuses them cannot. [`Reachability`] holds that rule.

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::SocketAddr,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use ottla_core::{
    controller::Reachability,
    limits::{PROBE_DELAY, REPLICA_RESPONSE_TIMEOUT},
    metadata::Endpoint,
};
use ottla_io::{Io, Net, lock};
use tokio::io::AsyncReadExt;

use super::{ControllerClient, ControllerEvent};

/// The longest back-off between attempts to reach a broker for the first time. Kafka's brokers open
/// their listeners only after they are unfenced, and some addresses never accept the controller.
const REACH_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// This node's [`Reachability`], shared with its probe tasks.
#[derive(Default)]
pub(super) struct Probes(Arc<Mutex<Reachability>>);

impl<I: Io> ControllerClient<I> {
    /// On a controller node, starts to connect to each of these brokers that is newly unfenced.
    pub(crate) fn reach_brokers(&self, io: &I, ids: &BTreeSet<i32>) {
        let Some(settings) = &self.cache.settings().cluster else {
            return;
        };
        if !settings.roles.controller || ids.is_empty() {
            return;
        }
        let (image, listener) = (self.cache.image(), &settings.inter_broker_listener);
        let reachability = &self.probes.0;
        for &id in ids.iter().filter(|id| **id != self.cache.node_id()) {
            let Some(broker) = image.broker(id).filter(|broker| !broker.fenced) else {
                lock(reachability).forget(id);
                continue;
            };
            // A node without the broker role does not know the inter-broker listener's name.
            let endpoint = broker.endpoint(listener).or(broker.endpoints.first());
            if let Some(endpoint) = endpoint
                && lock(reachability).track(id, broker.epoch)
            {
                let (state, epoch) = (Arc::downgrade(reachability), broker.epoch);
                let task = reach(io.clone(), state, (id, epoch), endpoint.clone());
                io.spawn_detached("reach", Box::pin(task));
            }
        }
    }

    /// Reports to the controller if a broker now refuses connections: `only` the one whose
    /// heartbeat connection has closed, or all of them when this node becomes the active
    /// controller.
    pub(crate) fn probe_for_exits(&self, io: &I, only: Option<i32>) {
        if self.quorum.is_none() {
            return;
        }
        let image = self.cache.image();
        let others = image.alive_brokers();
        let others = others.filter(|broker| broker.id != self.cache.node_id());
        for broker in others.filter(|broker| only.is_none_or(|only| only == broker.id)) {
            let (id, requests) = (broker.id, self.requests.clone());
            let report = move |is_gone| {
                // If the queue is full, the session expires by itself.
                let _ = requests.try_send(ControllerEvent::BrokerLost(id, is_gone));
            };
            if only.is_some() {
                // A later heartbeat cancels this.
                report(false);
            }
            let Some(address) = lock(&self.probes.0).reached_at(id, broker.epoch) else {
                continue;
            };
            let task_io = io.clone();
            let probe = async move {
                let refused =
                    task_io.timeout(REPLICA_RESPONSE_TIMEOUT, until_refused(&task_io, address));
                if refused.await.is_some() {
                    report(true);
                }
            };
            io.spawn_detached("probe", Box::pin(probe));
        }
    }
}

/// Connects to a broker until that succeeds, the broker is fenced, or this node stops.
async fn reach<I: Io>(
    io: I,
    reachability: Weak<Mutex<Reachability>>,
    (id, epoch): (i32, i64),
    endpoint: Endpoint,
) {
    let mut backoff = PROBE_DELAY;
    loop {
        let accepting = first_accepting(&io, &endpoint).await;
        let Some(reachability) = reachability.upgrade() else {
            return;
        };
        if let Some(address) = accepting {
            lock(&reachability).on_connected(id, epoch, address);
        }
        if !lock(&reachability).is_unreached(id, epoch) {
            return;
        }
        drop(reachability);
        io.sleep(backoff).await;
        backoff = (backoff * 2).min(REACH_BACKOFF_MAX);
    }
}

async fn first_accepting<I: Io>(io: &I, endpoint: &Endpoint) -> Option<SocketAddr> {
    let addresses = io.net().resolve(&endpoint.host, endpoint.port).await.ok()?;
    for address in addresses {
        let connected = io.timeout(REPLICA_RESPONSE_TIMEOUT, io.net().connect(address));
        if matches!(connected.await, Some(Ok(_))) {
            return Some(address);
        }
    }
    None
}

/// Completes when `address` refuses a connection. The kernel may still accept connections for a
/// process that is exiting, and closes them when it has exited.
async fn until_refused<I: Io>(io: &I, address: SocketAddr) {
    loop {
        match io.net().connect(address).await {
            Ok(mut stream) => drop(stream.read(&mut [0]).await),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => return,
            Err(_) => {}
        }
        io.sleep(PROBE_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::{Clock, Listener, real};

    use super::*;

    #[test]
    fn a_port_that_accepts_a_last_connection_while_its_process_exits_is_refused() {
        let refused = real::run(|io| async move {
            let listener = io.net().listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let refused = until_refused(&io, listener.local_addr().unwrap());
            let exits = async {
                let last = listener.accept().await.unwrap();
                drop(listener);
                drop(last);
            };
            let both = futures_util::future::join(refused, exits);
            io.timeout(Duration::from_secs(60), both).await
        });
        assert!(refused.unwrap().is_some());
    }
}
