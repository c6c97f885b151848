//! The error that the ACL APIs return when no authorizer is configured.

use ottla_core::controller::RequestError;
use ottla_io::Io;
use ottla_wire::ErrorCode;

use crate::broker::Broker;

pub(super) fn require_authorizer<I: Io>(broker: &Broker<I>) -> Result<(), RequestError> {
    match broker.settings.security.authorizer {
        Some(_) => Ok(()),
        None => Err(RequestError {
            code: ErrorCode::SecurityDisabled,
            message: "No Authorizer is configured.",
        }),
    }
}
