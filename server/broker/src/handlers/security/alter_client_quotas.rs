//! AlterClientQuotas (49), KIP-546.

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, alter_client_quotas_response,
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Passes the request to the local controller. If it fails as a whole, each entity gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let submitted = Request::AlterQuotas(request.clone());
    let (error_code, message) = match broker.metadata.controller.submit_local(submitted).await {
        Ok(Response::AlterQuotas(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let entries = request.entries.into_iter().map(|entry| {
        let parts = entry.entity.into_iter();
        let entity = parts.map(|part| alter_client_quotas_response::EntityData {
            entity_type: part.entity_type,
            entity_name: part.entity_name,
            ..Default::default()
        });
        alter_client_quotas_response::EntryData {
            error_code,
            error_message: message.clone(),
            entity: entity.collect(),
            ..Default::default()
        }
    });
    AlterClientQuotasResponse {
        entries: entries.collect(),
        ..Default::default()
    }
}
