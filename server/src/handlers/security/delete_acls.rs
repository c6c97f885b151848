//! DeleteAcls (31).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::messages::{
    DeleteAclsRequest, DeleteAclsResponse, delete_acls_response::DeleteAclsFilterResult,
};

use super::no_authorizer::{DISABLED, no_authorizer_message};
use crate::{broker::Broker, context::RequestContext};

/// Handles DeleteAcls: returns `SECURITY_DISABLED` for each filter.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let rejected = |_| DeleteAclsFilterResult {
        error_code: DISABLED,
        error_message: Some(no_authorizer_message()),
        ..Default::default()
    };
    DeleteAclsResponse {
        filter_results: request.filters.iter().map(rejected).collect(),
        ..Default::default()
    }
}
