//! Sends requests to the active controller: through the local driver's queue if this node is the
//! quorum leader, and otherwise over the network.

mod forward;
mod probe;
pub(super) mod registration;

use std::{
    sync::{Arc, OnceLock, PoisonError},
    time::Duration,
};

use ottla_core::{
    controller::{ProducerIdBlock, Request, RequestError, Response},
    expiry::ReportedTimes,
    limits::CONTROLLER_REQUESTS_WAITING_MAX,
    log::remote::{changes::Change, ledger::Ledger},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, RawTaggedField};
use tokio::sync::{Mutex, mpsc, oneshot};

pub(crate) use self::forward::FORWARD_TIMEOUT;
use self::{forward::Sender, probe::Probes};
use super::MetadataCache;
use crate::{context::RequestContext, quorum::Quorum};

/// The pause before a deferred request is repeated. It usually waits for one heartbeat.
const DEFERRAL_BACKOFF: Duration = Duration::from_millis(50);

/// An event in the controller driver's queue.
pub(super) enum ControllerEvent {
    /// A controller request and the channel for its response.
    Request(Request, oneshot::Sender<Result<Response, RequestError>>),
    /// A broker's connection closed. The flag is true if its process is known to have exited.
    BrokerLost(i32, bool),
}

impl ControllerEvent {
    /// Responds with NOT_CONTROLLER.
    pub(super) fn reject(self) {
        let error = RequestError::not_controller();
        // The requester may be gone.
        match self {
            Self::Request(_, sender) => drop(sender.send(Err(error))),
            Self::BrokerLost(..) => {}
        }
    }
}

/// A node's channel to the active controller.
pub struct ControllerClient<I: Io> {
    cache: Arc<MetadataCache>,
    /// `None` on a standalone node.
    quorum: Option<Quorum<I>>,
    requests: mpsc::Sender<ControllerEvent>,
    producer_ids: Mutex<ProducerIdBlock>,
    probes: Probes,
    /// The identity of this controller's files, if it has tiered storage.
    disk: OnceLock<Change>,
    times: std::sync::Mutex<ReportedTimes>,
}

impl<I: Io> ControllerClient<I> {
    /// Also returns the queue that the local controller's driver must read.
    pub(super) fn new(
        cache: Arc<MetadataCache>,
        quorum: Option<Quorum<I>>,
    ) -> (Self, mpsc::Receiver<ControllerEvent>) {
        let (requests, receiver) = mpsc::channel(CONTROLLER_REQUESTS_WAITING_MAX);
        let client = Self {
            cache,
            quorum,
            requests,
            producer_ids: Mutex::new(ProducerIdBlock {
                first: 0,
                length: 0,
            }),
            probes: Probes::default(),
            disk: OnceLock::new(),
            times: std::sync::Mutex::default(),
        };
        (client, receiver)
    }

    /// Sends a request to the active controller, locally or on another node. Returns after the
    /// change is durable. If the controller is local, this node has also applied the change.
    pub async fn submit(&self, request: Request) -> Result<Response, RequestError> {
        match &self.quorum {
            Some(quorum) if !quorum.is_leader() => {
                let sender = Sender {
                    quorum,
                    on_behalf_of: None,
                };
                sender.forward(self.cache.broker_epoch(), request).await
            }
            _ => self.submit_local(request).await,
        }
    }

    /// Like [`ControllerClient::submit`], for a client's request. Another node's controller gets it
    /// in an Envelope, and authorizes the client.
    pub async fn submit_for(
        &self,
        context: &RequestContext,
        request: Request,
    ) -> Result<Response, RequestError> {
        let Some(quorum) = self.quorum_for(context) else {
            return self.submit_local(request).await;
        };
        if quorum.is_leader() {
            match self.submit_local(request.clone()).await {
                Err(error) if error.code == ErrorCode::NotController => {}
                outcome => return outcome,
            }
        }
        let sender = Sender {
            quorum,
            on_behalf_of: Some(context),
        };
        sender.forward(self.cache.broker_epoch(), request).await
    }

    /// The quorum, if a client's request may be forwarded. One on a controller listener never is.
    pub(crate) fn quorum_for(&self, context: &RequestContext) -> Option<&Quorum<I>> {
        let quorum = self.quorum.as_ref();
        quorum.filter(|_| !context.connection.is_for_controllers)
    }

    /// The quorum, if a client's request must go to another node.
    pub(crate) fn remote_quorum(&self, context: &RequestContext) -> Option<&Quorum<I>> {
        self.quorum_for(context).filter(|it| !it.is_leader())
    }

    pub(crate) fn set_disk(&self, disk: Change) {
        self.disk.get_or_init(|| disk);
    }

    /// The identity of this node's files, if it is a controller of a cluster with tiered storage.
    pub(crate) fn disk(&self) -> Option<&Change> {
        self.disk.get()
    }

    /// Sends a request to the local controller, without forwarding.
    pub(crate) async fn submit_local(&self, request: Request) -> Result<Response, RequestError> {
        let (Some(quorum), Request::AlterReassignments(_) | Request::UnregisterBroker { .. }) =
            (&self.quorum, &request)
        else {
            return self.call(request).await;
        };
        // This ends with the lease, within a session timeout.
        loop {
            match self.call(request.clone()).await? {
                Response::Deferred => quorum.io().sleep(DEFERRAL_BACKOFF).await,
                response => return Ok(response),
            }
        }
    }

    async fn call(&self, mut request: Request) -> Result<Response, RequestError> {
        let first = request.guard(Ledger::of(&self.cache.image()), self.disk());
        if let Some(first) = first {
            let event = ControllerEvent::Request(first, oneshot::channel().0);
            let sent = self.requests.send(event).await;
            sent.map_err(|_| RequestError::not_controller())?;
        }
        let median = self.median_time(&mut request);
        let (sender, response) = oneshot::channel();
        let event = ControllerEvent::Request(request, sender);
        let sent = self.requests.send(event).await;
        sent.map_err(|_| RequestError::not_controller())?;
        let mut response = response
            .await
            .map_err(|_| RequestError::not_controller())??;
        if let Response::Heartbeat(response) = &mut response {
            response.unknown_tagged_fields.extend(median);
        }
        Ok(response)
    }

    /// The field for the response, if `request` is a heartbeat with its broker's time.
    fn median_time(&self, request: &mut Request) -> Option<RawTaggedField> {
        let (Request::Heartbeat(request), Some(quorum)) = (request, &self.quorum) else {
            return None;
        };
        let own = (self.cache.node_id(), quorum.io().expiry_clock()?);
        let broker = (request.broker_id, &mut request.unknown_tagged_fields);
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        times.on_heartbeat(quorum.io().now(), own, broker)
    }

    /// Completes when this node's image has every change that was committed before the call.
    ///
    /// A deposed controller can still serve reads, so this commits a record and waits to see it.
    /// A block of producer ids is a harmless record that Kafka's controller also grants a broker.
    pub(crate) async fn read_barrier(&self) -> Result<(), RequestError> {
        let request = Request::AllocateProducerIds {
            broker_id: self.cache.node_id(),
            broker_epoch: None,
        };
        let Response::ProducerIds(block) = self.submit(request).await? else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let mut changes = self.cache.subscribe();
        while self.cache.image().next_producer_id() <= block.first {
            let _ = changes.recv().await;
        }
        Ok(())
    }

    /// Allocates a unique producer id from this broker's block.
    pub async fn next_producer_id(&self) -> Result<i64, RequestError> {
        let mut block = self.producer_ids.lock().await;
        if block.length == 0 {
            let broker_id = self.cache.node_id();
            match self
                .submit(Request::AllocateProducerIds {
                    broker_id,
                    broker_epoch: None,
                })
                .await?
            {
                Response::ProducerIds(new) => *block = new,
                _ => return Err(UNEXPECTED_RESPONSE),
            }
        }
        let id = block.first;
        block.first += 1;
        block.length -= 1;
        Ok(id)
    }

    /// Completes when the active controller changes or the connection to it closes.
    pub(crate) async fn moved(&self) {
        match &self.quorum {
            Some(quorum) => quorum.leader_moved().await,
            None => std::future::pending().await,
        }
    }
}

/// The response type does not match the request, which is a bug.
const UNEXPECTED_RESPONSE: RequestError = RequestError {
    code: ErrorCode::UnknownServerError,
    message: "The controller's response does not match the request type.",
};
