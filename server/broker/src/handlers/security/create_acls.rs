//! CreateAcls (30).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    CreateAclsRequest, CreateAclsResponse, create_acls_response::AclCreationResult,
};

use super::no_authorizer::require_authorizer;
use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Passes the request to the local controller. If it fails as a whole, each ACL gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let count = request.creations.len();
    let outcome = async {
        require_authorizer(broker)?;
        broker
            .metadata
            .controller
            .submit_local(Request::CreateAcls(request))
            .await
    };
    let (error_code, error_message) = match outcome.await {
        Ok(Response::CreateAcls(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let rejected = AclCreationResult {
        error_code,
        error_message,
        ..Default::default()
    };
    CreateAclsResponse {
        results: vec![rejected; count],
        ..Default::default()
    }
}
