//! The broker lifecycle (KIP-631): registration, heartbeats and controlled shutdown.
//!
//! A broker serves clients once the controller unfences it, which requires that it has caught up on
//! metadata and opened its partitions. A broker that may have lost records registers again, as if
//! it had restarted.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    controller::{Request, RequestError, Response, SelfRegistration, clock_field},
    limits::{BROKER_FENCED_HEARTBEAT, BROKER_REGISTRATION_RETRY, CONTROLLED_SHUTDOWN_TIMEOUT},
    metadata::{Endpoint, SupportedVersions},
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
        broker_registration_request::{Feature, Listener},
    },
};
use tokio::sync::{
    broadcast::{self, error::RecvError},
    watch,
};
use tracing::field::display;

use crate::metadata::{ClusterSettings, Metadata, Published};

/// A handle to the task that registers this broker and sends its heartbeats.
pub(crate) struct BrokerLifecycle {
    /// Set to start controlled shutdown.
    shutting_down: watch::Sender<bool>,
    /// Becomes true when the task has ended.
    stopped: watch::Receiver<bool>,
    /// The broker epoch, while the broker is registered.
    registered: watch::Receiver<Option<i64>>,
}

struct LifecycleTask<I: Io> {
    io: I,
    metadata: Metadata<I>,
    settings: ClusterSettings,
    endpoints: Vec<Endpoint>,
    shutting_down: watch::Receiver<bool>,
    registered: watch::Sender<Option<i64>>,
}

/// Logs controller outages. A failover takes only a moment and is not logged.
struct OutageLogger {
    last_response: Instant,
    is_outage_logged: bool,
}

impl OutageLogger {
    fn on_response(&mut self, now: Instant) {
        self.last_response = now;
        if std::mem::take(&mut self.is_outage_logged) {
            tracing::info!("heartbeats to the controller succeed again");
        }
    }

    /// Warns once if no controller has responded for `timeout`.
    fn on_failure(&mut self, now: Instant, timeout: Duration, error: &RequestError) {
        if now.since(self.last_response) >= timeout
            && !std::mem::replace(&mut self.is_outage_logged, true)
        {
            // NOT_CONTROLLER only means that there is no leader, so it is not worth logging.
            let error = (error.code != ErrorCode::NotController).then(|| display(error));
            tracing::warn!(
                error,
                "no controller responds to heartbeats: check that a majority of the controllers is running and reachable"
            );
        }
    }
}

/// Why a registration ended.
enum RegistrationEnd {
    /// Controlled shutdown is complete.
    ShutDown,
    /// The controller does not recognize this broker epoch.
    Unregistered,
    /// The broker has lost records or cannot use them, and reports that by registering again.
    DataLoss,
}

impl BrokerLifecycle {
    /// Starts the task, which registers the broker with `endpoints`. `previous_epoch` is the last
    /// broker epoch if no records were lost since, or -1.
    pub(crate) fn start<I: Io>(
        io: &I,
        metadata: Metadata<I>,
        settings: ClusterSettings,
        endpoints: Vec<Endpoint>,
        previous_epoch: i64,
    ) -> Self {
        let (shutting_down, shutdown_receiver) = watch::channel(false);
        let (stopped_sender, stopped) = watch::channel(false);
        let (sender, registered) = watch::channel(None);
        let mut task = LifecycleTask {
            io: io.clone(),
            metadata,
            settings,
            endpoints,
            shutting_down: shutdown_receiver,
            registered: sender,
        };
        let running = async move {
            task.run(previous_epoch).await;
            stopped_sender.send_replace(true);
        };
        io.spawn_detached("membership", Box::pin(running));
        Self {
            shutting_down,
            stopped,
            registered,
        }
    }

    /// The current broker epoch; `None` before registration, and after data loss until the broker
    /// has registered again.
    pub(crate) fn epoch(&self) -> Option<i64> {
        *self.registered.borrow()
    }

    /// Performs controlled shutdown. The wait is bounded, because it cannot complete without an
    /// active controller.
    pub(crate) async fn shut_down<I: Io>(&self, io: &I) {
        self.shutting_down.send_replace(true);
        let mut stopped = self.stopped.clone();
        let done = async { stopped.wait_for(|stopped| *stopped).await.is_ok() };
        if io
            .timeout(CONTROLLED_SHUTDOWN_TIMEOUT, done)
            .await
            .is_none()
        {
            tracing::warn!(
                "controlled shutdown timed out; stopping anyway. Leadership will move when the controller fences this broker"
            );
        }
    }
}

impl<I: Io> LifecycleTask<I> {
    async fn run(&mut self, mut previous_epoch: i64) {
        loop {
            let Some(epoch) = self.register(previous_epoch).await else {
                return;
            };
            self.registered.send_replace(Some(epoch));
            let ended = self.heartbeat_loop(epoch).await;
            // Leadership has moved if the registration is gone, and will move soon after fencing.
            self.metadata.end_lease();
            if let RegistrationEnd::ShutDown = ended {
                return;
            }
            self.registered.send_replace(None);
            previous_epoch = -1;
            if let RegistrationEnd::DataLoss = ended {
                self.request_fencing(epoch).await;
            }
        }
    }

    /// Asks the controller to fence this broker, so that leadership moves now. The controller
    /// rejects a new registration while the old session is live; without this the broker would wait
    /// for the session timeout.
    async fn request_fencing(&self, epoch: i64) {
        let request = BrokerHeartbeatRequest {
            want_fence: true,
            ..self.heartbeat(epoch)
        };
        if let Err(error) = self.metadata.submit(Request::Heartbeat(request)).await {
            tracing::debug!(%error, "the request to fence this broker failed");
        }
    }

    /// Retries registration until it succeeds. Returns `None` if shutdown starts first, or if the
    /// controller keeps rejecting the broker, which stops the node.
    async fn register(&mut self, previous_epoch: i64) -> Option<i64> {
        let mut bytes = [0; 16];
        self.io.fill_random(&mut bytes);
        let registration = self.metadata.registration(Uuid::from_random(bytes));
        let (mut logged_code, mut rejected_since) = (None, None);
        while !*self.shutting_down.borrow() {
            let request = self.registration(&registration, previous_epoch);
            match self
                .metadata
                .submit(Request::TakeIn(Box::new(request)))
                .await
            {
                Ok(Response::Registered { broker_epoch }) => {
                    tracing::info!(broker_epoch, "registered");
                    return Some(broker_epoch);
                }
                Ok(_) => return None,
                Err(error) => {
                    let now = self.io.now().monotonic;
                    // Only rejections count towards the timeout: an unavailable controller may
                    // still accept the broker.
                    rejected_since =
                        is_rejection(error.code).then(|| rejected_since.unwrap_or(now));
                    let timeout = self.settings.registration_timeout;
                    if rejected_since.is_some_and(|since| now.since(since) >= timeout) {
                        let why =
                            format!("the controller rejected this broker's registration: {error}");
                        self.metadata.fail(why);
                        return None;
                    }
                    // Log each cause once: the controllers may take a while to start.
                    if logged_code.replace(error.code) != Some(error.code) {
                        tracing::warn!(%error, "broker registration failed; retrying");
                    }
                }
            }
            self.io.sleep(BROKER_REGISTRATION_RETRY).await;
        }
        None
    }

    /// Sends heartbeats until the registration ends.
    async fn heartbeat_loop(&mut self, epoch: i64) -> RegistrationEnd {
        let mut broker_changes = BrokerChanges(self.metadata.subscribe());
        let mut outages = OutageLogger {
            last_response: self.io.now().monotonic,
            is_outage_logged: false,
        };
        loop {
            let shutting_down = *self.shutting_down.borrow_and_update();
            if shutting_down {
                // Leadership moves as soon as the controller gets this heartbeat, and this broker
                // may learn of that much later.
                self.metadata.end_lease();
            }
            let request = BrokerHeartbeatRequest {
                want_shut_down: shutting_down,
                ..self.heartbeat(epoch)
            };
            let sent = self.io.now().monotonic;
            let response = self.metadata.submit(Request::Heartbeat(request)).await;
            let state = match response {
                Ok(Response::Heartbeat(state)) => Some(state),
                Ok(_) => None,
                Err(error) if is_unregistered(error.code) => {
                    tracing::warn!(%error, "the controller does not recognize this broker's registration; registering again");
                    return RegistrationEnd::Unregistered;
                }
                Err(error) => {
                    let now = self.io.now().monotonic;
                    outages.on_failure(now, self.metadata.session_timeout(), &error);
                    // A firewall that refuses connections looks like a dead process, so leadership
                    // may move soon.
                    self.metadata.end_lease();
                    None
                }
            };
            if let Some(state) = &state {
                outages.on_response(self.io.now().monotonic);
                if !state.is_fenced && !shutting_down {
                    self.metadata.renew_lease(sent);
                }
                if shutting_down && state.should_shut_down {
                    return RegistrationEnd::ShutDown;
                }
                self.metadata
                    .set_unfenced(!state.is_fenced && !shutting_down);
            }
            let delay = self
                .io
                .sleep(self.heartbeat_delay(state.as_ref(), shutting_down));
            tokio::select! {
                biased;
                () = self.metadata.reregistration_requested() => return RegistrationEnd::DataLoss,
                _ = self.shutting_down.changed() => {}
                // The controller soon fences a broker whose connection it has lost.
                () = self.metadata.controller_moved() => self.metadata.end_lease(),
                // Controlled shutdown waits until the other brokers know the new leaders.
                () = broker_changes.next() => {}
                () = delay => {}
            }
        }
    }

    /// The delay before the next heartbeat. It is short while the broker is fenced or shutting
    /// down. With a short session timeout it is reduced so that the lease never lapses.
    fn heartbeat_delay(
        &self,
        state: Option<&BrokerHeartbeatResponse>,
        shutting_down: bool,
    ) -> Duration {
        match state {
            Some(state) if !state.is_fenced && !shutting_down => {
                let delay_max = self.metadata.session_timeout() / 3;
                let delay_max = delay_max.max(BROKER_FENCED_HEARTBEAT);
                self.settings.heartbeat_interval.min(delay_max)
            }
            _ => BROKER_FENCED_HEARTBEAT.min(self.settings.heartbeat_interval),
        }
    }

    fn heartbeat(&self, epoch: i64) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: self.metadata.node_id(),
            broker_epoch: epoch,
            current_metadata_offset: self.metadata.applied_offset(),
            want_fence: !self.metadata.is_live(),
            cordoned_log_dirs: self.metadata.cordoned_log_dirs(),
            unknown_tagged_fields: vec![clock_field(self.io.now().wall)],
            ..Default::default()
        }
    }

    fn registration(
        &self,
        registration: &SelfRegistration,
        previous_broker_epoch: i64,
    ) -> BrokerRegistrationRequest {
        let listener = |endpoint: &Endpoint| Listener {
            name: endpoint.listener.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port,
            security_protocol: endpoint.security_protocol,
            ..Default::default()
        };
        let feature = |(name, versions): &(Str, SupportedVersions)| Feature {
            name: name.clone(),
            min_supported_version: versions.min,
            max_supported_version: versions.max,
            ..Default::default()
        };
        BrokerRegistrationRequest {
            broker_id: registration.broker_id,
            cluster_id: self.metadata.cluster_id().clone(),
            incarnation_id: registration.incarnation,
            listeners: self.endpoints.iter().map(listener).collect(),
            features: registration.features.iter().map(feature).collect(),
            rack: registration.rack.clone(),
            log_dirs: registration.log_dirs.clone(),
            previous_broker_epoch,
            unknown_tagged_fields: vec![clock_field(self.io.now().wall)],
            ..Default::default()
        }
    }
}

/// Watches the metadata for changes to broker registrations.
struct BrokerChanges(broadcast::Receiver<Arc<Published>>);

impl BrokerChanges {
    /// Completes when a broker registers, is fenced or unfenced, or starts controlled shutdown.
    async fn next(&mut self) {
        loop {
            match self.0.recv().await {
                Ok(published) if published.delta.brokers.is_empty() => {}
                Ok(_) | Err(RecvError::Lagged(_)) => return,
                Err(RecvError::Closed) => return std::future::pending().await,
            }
        }
    }
}

/// Whether the error rejects this broker itself, rather than reporting an unavailable controller.
fn is_rejection(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::DuplicateBrokerRegistration
            | ErrorCode::InconsistentClusterId
            | ErrorCode::InvalidRegistration
            | ErrorCode::InvalidTimestamp
            | ErrorCode::UnsupportedVersion
    )
}

fn is_unregistered(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered
    )
}
