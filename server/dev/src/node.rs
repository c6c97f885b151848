//! One node of a development cluster: the production broker in a sandbox.

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use ottla::{Broker, BrokerSettings, Loggers};
use ottla_core::time::Instant;
use ottla_io::{
    host::{HostIo, Process, Sandbox},
    objects::MemoryStore,
    real::RealIo,
};
use tokio::sync::{Notify, watch};

use super::{
    conditions::NodeConditions,
    fault::Kind,
    lock,
    topology::{self, Addresses, Config, Member},
};

/// The pause before a node that has failed by itself starts again, as under a service manager.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);

pub(super) struct Node {
    pub(super) member: Member,
    /// The addresses of the node's gateways.
    pub(super) public: Addresses,
    /// Changes when all connections of the node must be reset.
    pub(super) resets: watch::Sender<()>,
    sandbox: Sandbox,
    loggers: Loggers,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    config: Config,
    incarnation: Option<Incarnation>,
    conditions: NodeConditions,
    /// The sum of all clock jumps.
    jumped_ms: i64,
    /// The number of [`Node::halt`] calls in progress.
    halts: usize,
    restart_at: Instant,
    failure: Option<String>,
}

/// One process of a node.
struct Incarnation {
    process: Process,
    shutdown: Arc<Notify>,
    status: Arc<Mutex<Status>>,
}

#[derive(Default)]
struct Status {
    running: Option<Running>,
    /// Why the process ends without being asked to.
    failure: Option<String>,
}

/// A node whose listeners are bound.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) broker: Arc<Broker<HostIo>>,
    /// The addresses of the listeners behind the gateways.
    pub(super) listeners: Addresses,
}

impl Node {
    pub(super) fn new(
        (member, public): (Member, Addresses),
        config: Config,
        sandbox: Sandbox,
        loggers: Loggers,
    ) -> Self {
        Self {
            member,
            public,
            resets: watch::Sender::new(()),
            sandbox,
            loggers,
            state: Mutex::new(State {
                config,
                ..State::default()
            }),
        }
    }

    pub(super) fn running(&self) -> Option<Running> {
        let state = lock(&self.state);
        let incarnation = state.incarnation.as_ref()?;
        let running = lock(&incarnation.status).running.clone();
        running.filter(|_| !incarnation.process.has_exited())
    }

    pub(super) fn config(&self) -> Config {
        lock(&self.state).config.clone()
    }

    /// Why the node's last process failed, if it did.
    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.state).failure.clone()
    }

    /// `down`, `paused`, `starting` or `up`.
    pub(super) fn state_name(&self) -> &'static str {
        let is_ready = (self.running()).is_some_and(|it| it.broker.readiness().is_ok());
        match &*lock(&self.state) {
            state if state.incarnation.is_none() => "down",
            state if state.conditions.is_paused => "paused",
            _ if is_ready => "up",
            _ => "starting",
        }
    }

    /// Changes the settings for the next start.
    pub(super) fn reconfigure(&self, config: &Config) {
        lock(&self.state).config.extend(config.clone());
    }

    /// Takes effect with the next [`Node::reconcile`].
    pub(super) fn jump_clock(&self, millis: i64) {
        let mut state = lock(&self.state);
        state.jumped_ms = state.jumped_ms.saturating_add(millis);
    }

    /// Applies `conditions`, and starts a process if the node should have one. Returns the reason
    /// if the previous process has failed.
    pub(super) fn reconcile(&self, now: Instant, conditions: NodeConditions) -> Option<String> {
        let (mut state, disk) = (lock(&self.state), self.sandbox.disk());
        if state.conditions.free_bytes != conditions.free_bytes {
            disk.limit_free_space(conditions.free_bytes);
        }
        disk.set_sync_time(conditions.sync_time);
        let offset = state.jumped_ms.saturating_add(conditions.clock_skew_ms);
        self.sandbox.set_clock_offset(offset);
        state.conditions = conditions;
        if state.halts > 0 {
            return None;
        }
        let exited = state.incarnation.take_if(|it| it.process.has_exited());
        let mut failure = exited.map(|it| {
            let failure = lock(&it.status).failure.take();
            failure.unwrap_or_else(|| "the node's main task panicked".to_owned())
        });
        let is_due = failure.is_none() && now >= state.restart_at;
        if is_due && state.incarnation.is_none() && !conditions.is_down {
            match self.spawn(&state.config) {
                Ok(incarnation) => state.incarnation = Some(incarnation),
                Err(reason) => failure = Some(reason),
            }
        }
        if let Some(incarnation) = &state.incarnation {
            incarnation.process.set_paused(conditions.is_paused);
        }
        if failure.is_some() {
            (state.failure, state.restart_at) = (failure.clone(), now.after(RESTART_BACKOFF));
        }
        failure
    }

    /// Ends the node's process in the manner of `kind`, and waits until it has exited.
    pub(super) async fn halt(&self, kind: Kind) {
        let exited = {
            let mut state = lock(&self.state);
            state.halts += 1;
            state.incarnation.as_ref().map(|it| {
                if matches!(kind, Kind::Stop | Kind::Reconfigure) {
                    it.process.set_paused(false);
                    it.shutdown.notify_one();
                } else {
                    it.process.kill();
                    // Responses in the gateway are lost with the process.
                    self.resets.send_replace(());
                }
                it.process.exited()
            })
        };
        if let Some(exited) = exited {
            exited.await;
        }
        match kind {
            Kind::PowerLoss => drop(self.sandbox.disk().lose_power()),
            Kind::Wipe => self.sandbox.disk().wipe(),
            _ => {}
        }
        let mut state = lock(&self.state);
        (state.incarnation, state.halts) = (None, state.halts - 1);
    }

    fn spawn(&self, config: &Config) -> Result<Incarnation, String> {
        let mut settings = BrokerSettings::new(&topology::parse(config)?);
        settings.loggers = self.loggers.clone();
        if let Some(tiered) = &mut settings.tiered {
            // A process runs one cluster.
            static STORE: LazyLock<MemoryStore> = LazyLock::new(MemoryStore::default);
            tiered.store = Some(Arc::new(STORE.clone()));
        }
        self.sandbox.disk().release_locks();
        let program = Program {
            settings,
            sandbox: self.sandbox.clone(),
            shutdown: Arc::default(),
            status: Arc::default(),
        };
        let (shutdown, status) = (Arc::clone(&program.shutdown), Arc::clone(&program.status));
        let process = Process::spawn(&self.member.name, |io| program.run(io));
        Ok(Incarnation {
            process: process.map_err(|error| format!("cannot start a thread: {error}"))?,
            shutdown,
            status,
        })
    }
}

/// What a node's process runs.
struct Program {
    settings: BrokerSettings,
    sandbox: Sandbox,
    shutdown: Arc<Notify>,
    status: Arc<Mutex<Status>>,
}

impl Program {
    async fn run(self, io: RealIo) {
        let listeners = self.settings.net.listeners.clone();
        let io = HostIo::sandboxed(io, self.sandbox);
        let running = match ottla_node::Node::start(io, self.settings).await {
            Ok(running) => running,
            Err(error) => return lock(&self.status).failure = Some(error.to_string()),
        };
        let address = |is_for_controllers| -> Option<SocketAddr> {
            let mut bound = listeners.iter().zip(running.addresses());
            let found = bound.find(|(it, _)| it.is_for_controllers == is_for_controllers);
            found.map(|(_, address)| *address)
        };
        lock(&self.status).running = Some(Running {
            broker: Arc::clone(running.broker()),
            listeners: Addresses {
                broker: address(false),
                controller: address(true),
            },
        });
        tokio::select! {
            biased;
            () = self.shutdown.notified() => {}
            reason = running.failed() => lock(&self.status).failure = Some(reason.to_string()),
        }
        running.shutdown().await;
    }
}
