//! CreateAcls (30).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::messages::{
    CreateAclsRequest, CreateAclsResponse, create_acls_response::AclCreationResult,
};

use super::no_authorizer::{DISABLED, no_authorizer_message};
use crate::{broker::Broker, context::RequestContext};

/// Handles CreateAcls: returns `SECURITY_DISABLED` for each ACL.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let rejected = |_| AclCreationResult {
        error_code: DISABLED,
        error_message: Some(no_authorizer_message()),
        ..Default::default()
    };
    CreateAclsResponse {
        results: request.creations.iter().map(rejected).collect(),
        ..Default::default()
    }
}
