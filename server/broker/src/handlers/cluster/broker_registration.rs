//! BrokerRegistration (62).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{BrokerRegistrationRequest, BrokerRegistrationResponse},
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error_code};

/// Handles BrokerRegistration: returns the new broker epoch.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: BrokerRegistrationRequest,
) -> BrokerRegistrationResponse {
    let rejected = |code| BrokerRegistrationResponse {
        error_code: code,
        ..Default::default()
    };
    if request.cluster_id != *broker.metadata.cache.cluster_id() {
        return rejected(ErrorCode::InconsistentClusterId as i16);
    }
    let request = Request::TakeIn(Box::new(request));
    match broker.metadata.controller.submit_local(request).await {
        Ok(Response::Registered { broker_epoch }) => BrokerRegistrationResponse {
            broker_epoch,
            ..Default::default()
        },
        outcome => rejected(controller_error_code(&outcome)),
    }
}
