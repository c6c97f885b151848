//! DeleteAcls (31).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    DeleteAclsRequest, DeleteAclsResponse, delete_acls_response::DeleteAclsFilterResult,
};

use super::no_authorizer::require_authorizer;
use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Passes the request to the local controller. If it fails as a whole, each filter gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let count = request.filters.len();
    let outcome = async {
        require_authorizer(broker)?;
        broker
            .metadata
            .controller
            .submit_local(Request::DeleteAcls(request))
            .await
    };
    let (error_code, error_message) = match outcome.await {
        Ok(Response::DeleteAcls(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let rejected = DeleteAclsFilterResult {
        error_code,
        error_message,
        ..Default::default()
    };
    DeleteAclsResponse {
        filter_results: vec![rejected; count],
        ..Default::default()
    }
}
