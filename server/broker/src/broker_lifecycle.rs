//! The driver of [`ottla_core::broker_lifecycle`]. It sends the broker's registrations and
//! heartbeats, and publishes the lease and the fencing state to the request handlers.

mod address;
mod confirmation;
mod load;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use futures_util::future::OptionFuture;
use ottla_core::{
    broker_lifecycle::{Input, Lifecycle, NodeStatus, Output, Settings},
    controller::{
        LogReports, Request, RequestError, Response, Succession, clock_field, log_reports_field,
    },
    limits::CONTROLLED_SHUTDOWN_TIMEOUT,
    metadata::{Endpoint, SupportedVersions},
    replica::leaderless::Leaderless,
    time::Instant,
};
use ottla_io::{Io, Task};
use ottla_wire::{
    RawTaggedField, Str, Uuid,
    messages::{
        BrokerHeartbeatRequest, BrokerRegistrationRequest,
        broker_registration_request::{Feature, Listener},
    },
};
use tokio::sync::{
    Notify,
    broadcast::{self, error::RecvError},
    watch,
};

use self::{confirmation::ConfirmationTask, load::LoadReporter};
use crate::{
    buggify,
    metadata::{ClusterSettings, Metadata, Published},
    recorder::Tap,
    storage::Storage,
};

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
    machine: Lifecycle,
    tap: Tap,
    storage: Storage<I>,
    endpoints: Vec<Endpoint>,
    /// The advertised and the bound address of the inter-broker listener.
    address: Option<(Endpoint, SocketAddr)>,
    /// Signals a change only if it needs a heartbeat.
    leaderless: watch::Receiver<Leaderless>,
    incarnation: Uuid,
    broker_changes: BrokerChanges,
    shutting_down: watch::Receiver<bool>,
    registered: watch::Sender<Option<i64>>,
    /// Notified when a confirmation of the lease begins, or the cordoned directories change.
    heartbeat_wanted: Arc<Notify>,
    lease_start: watch::Sender<Option<Instant>>,
    load: LoadReporter,
}

impl BrokerLifecycle {
    /// Starts the task, which registers the broker with `endpoints`. `bound` is the address of the
    /// inter-broker listener.
    pub(crate) fn start<I: Io>(
        io: &I,
        metadata: Metadata<I>,
        settings: ClusterSettings,
        endpoints: Vec<Endpoint>,
        bound: Option<SocketAddr>,
        storage: Storage<I>,
    ) -> Self {
        let (me, (changes, leaderless)) = (
            metadata.cache.node_id(),
            watch::channel(Leaderless::default()),
        );
        let heartbeat_wanted = Arc::<Notify>::default();
        let (wanted, directories) = (Arc::clone(&heartbeat_wanted), storage.clone());
        metadata.cache.add_listener(move |image, delta| {
            changes.send_if_modified(|it| it.on_metadata(me, image, delta));
            let cordoned = directories.cordoned_directories();
            if image.cordon_change(me, &cordoned).is_some() {
                wanted.notify_one();
            }
        });
        let advertised = endpoints
            .iter()
            .find(|it| *it.listener == *settings.inter_broker_listener);
        let (shutting_down, shutdown_receiver) = watch::channel(false);
        let (stopped_sender, stopped) = watch::channel(false);
        let (sender, registered) = watch::channel(None);
        let mut timeouts = Settings::default();
        timeouts.heartbeat_interval = settings.heartbeat_interval;
        timeouts.registration_timeout = settings.registration_timeout;
        timeouts.quorum_fetch_timeout = settings.timing.fetch;
        let mut task = LifecycleTask {
            io: io.clone(),
            broker_changes: BrokerChanges(metadata.cache.subscribe()),
            metadata,
            machine: Lifecycle::new(io.now().monotonic, timeouts, storage.clean_epoch()),
            tap: storage.recorder().tap(None),
            storage,
            address: advertised.cloned().zip(bound),
            leaderless,
            endpoints,
            incarnation: Uuid::ZERO,
            shutting_down: shutdown_receiver,
            registered: sender,
            heartbeat_wanted,
            lease_start: watch::Sender::default(),
            load: LoadReporter::default(),
        };
        let running = async move {
            let confirming = task.start_confirming();
            task.run().await;
            confirming.iter().for_each(Task::abort);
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
    fn start_confirming(&self) -> Option<Task<()>> {
        let task = ConfirmationTask {
            quorum: self.metadata.raft.quorum()?.clone(),
            heartbeat_wanted: Arc::clone(&self.heartbeat_wanted),
            lease_start: self.lease_start.subscribe(),
            peers: BTreeMap::new(),
        };
        let shared = self.storage.require_lease_confirmation();
        Some(self.io.spawn("confirm-lease", task.run(shared)))
    }

    async fn run(&mut self) {
        let mut input = Input::Tick;
        loop {
            let request = match self.step(input) {
                None => {
                    input = self.next_event().await;
                    continue;
                }
                Some(Output::Register {
                    previous_epoch,
                    is_new_incarnation,
                }) => {
                    if is_new_incarnation {
                        let mut bytes = [0; 16];
                        self.io.fill_random(&mut bytes);
                        self.incarnation = ottla_core::metadata::incarnation::from_random(bytes);
                    }
                    let succession = self.succession().await;
                    let mut request = self.registration(previous_epoch);
                    request.unknown_tagged_fields.extend(succession);
                    Request::TakeIn(Box::new(request))
                }
                Some(Output::Heartbeat {
                    broker_epoch,
                    want_shut_down,
                    ..
                }) => Request::Heartbeat(BrokerHeartbeatRequest {
                    broker_epoch,
                    want_shut_down,
                    ..self.heartbeat()
                }),
                Some(Output::Stop) => return,
                Some(Output::Rejected(error)) => {
                    let why =
                        format!("the controller rejected this broker's registration: {error}");
                    return self.metadata.status.fail(why);
                }
            };
            buggify::pause!(self.io, LATE_HEARTBEAT);
            input = Input::Response(self.submit(request).await);
        }
    }

    /// A heartbeat also exchanges this node's time for the median of all nodes.
    async fn submit(&mut self, mut request: Request) -> Result<Response, RequestError> {
        let clock = self.io.expiry_clock();
        if let (Request::Heartbeat(request), Some(clock)) = (&mut request, clock) {
            let fields = &mut request.unknown_tagged_fields;
            fields.push(clock.report(self.io.now()));
            // The encoding needs ascending tags.
            fields.sort_by_key(|it| it.tag);
        }
        let mut response = self.metadata.controller.submit(request).await?;
        if let (Response::Heartbeat(response), Some(clock)) = (&mut response, clock) {
            clock.on_response(self.io.now(), &mut response.unknown_tagged_fields);
        }
        Ok(response)
    }

    /// Steps the machine and publishes its state, which must precede the returned request.
    fn step(&mut self, input: Input) -> Option<Output> {
        let node = NodeStatus {
            is_ready: self.metadata.cache.is_live(),
            is_shutting_down: *self.shutting_down.borrow(),
            session_timeout: self.metadata.cache.session_timeout(),
        };
        let (machine, now) = (&mut self.machine, self.io.now());
        let output = self.tap.step(machine, now, (node, input), &mut Vec::new());
        self.metadata.status.publish_lifecycle(&self.machine);
        self.lease_start.send_replace(self.machine.lease_start());
        self.registered.send_replace(self.machine.broker_epoch());
        output
    }

    async fn next_event(&mut self) -> Input {
        let due = self.machine.next_timer();
        let timer = OptionFuture::from(due.map(|due| self.io.sleep_until(due)));
        tokio::select! {
            biased;
            () = self.metadata.status.reregistration_requested() => Input::DataLoss,
            Ok(()) = self.shutting_down.changed() => Input::Tick,
            () = self.metadata.controller.moved() => Input::ControllerMoved,
            () = self.broker_changes.next() => Input::BrokersChanged,
            Ok(()) = self.leaderless.changed() => Input::BrokersChanged,
            () = self.heartbeat_wanted.notified() => Input::BrokersChanged,
            Some(()) = timer => Input::Tick,
        }
    }

    fn heartbeat(&mut self) -> BrokerHeartbeatRequest {
        let leaderless = self.leaderless.borrow_and_update().clone();
        let reports = log_reports_field(&self.storage.log_reports(&leaderless));
        let cache = &self.metadata.cache;
        let supports_cordons = cache.image().supports_cordoned_directories();
        let (want_fence, offset) = self.machine.heartbeat_fields(cache.reconciled_offset());
        let mut fields = vec![clock_field(self.io.now().wall), reports];
        fields.extend(self.load.field(&self.io, cache, &self.storage));
        BrokerHeartbeatRequest {
            want_fence,
            broker_id: cache.node_id(),
            current_metadata_offset: offset,
            cordoned_log_dirs: supports_cordons.then(|| self.storage.cordoned_directories()),
            unknown_tagged_fields: fields,
            ..Default::default()
        }
    }

    /// The evidence that no earlier process of this broker is running, if there is any.
    async fn succession(&mut self) -> Option<RawTaggedField> {
        let quorum = self.metadata.raft.quorum()?;
        if quorum.is_leader() && quorum.voters().iter().count() == 1 {
            return Some(Succession::OnlyController.field());
        }
        let (advertised, bound) = self.address.as_ref()?;
        let is_own = address::is_own(&self.io, advertised, *bound).await;
        is_own.then(|| Succession::ListensAt(&advertised.listener).field())
    }

    fn registration(&self, previous_broker_epoch: i64) -> BrokerRegistrationRequest {
        let registration = self.metadata.status.registration(self.incarnation);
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
            cluster_id: self.metadata.cache.cluster_id().clone(),
            incarnation_id: registration.incarnation,
            listeners: self.endpoints.iter().map(listener).collect(),
            features: registration.features.iter().map(feature).collect(),
            rack: registration.rack,
            log_dirs: registration.log_dirs,
            previous_broker_epoch,
            unknown_tagged_fields: vec![
                clock_field(self.io.now().wall),
                log_reports_field(&LogReports::new()),
            ],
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
