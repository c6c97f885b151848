//! DescribeAcls (29).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{DescribeAclsRequest, DescribeAclsResponse},
};

use super::no_authorizer::DISABLED;
use crate::{broker::Broker, context::RequestContext};

/// Handles DescribeAcls: returns `SECURITY_DISABLED`, as Kafka does without an authorizer.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    _request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let message = "No Authorizer is configured on the broker";
    DescribeAclsResponse {
        error_code: DISABLED,
        error_message: Some(Str::from_static(message)),
        ..Default::default()
    }
}
