//! The error that the ACL APIs return when no authorizer is configured.

use ottla_wire::{ErrorCode, Str};

pub(super) const DISABLED: i16 = ErrorCode::SecurityDisabled as i16;

pub(super) fn no_authorizer_message() -> Str {
    Str::from_static("No Authorizer is configured.")
}
