//! AlterUserScramCredentials (51), KIP-554. Ottla has no SASL, so a new user could not log in.

use std::{collections::BTreeSet, sync::Arc};

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// Handles AlterUserScramCredentials: returns `UNSUPPORTED_VERSION` for each user.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let message = "This version has no SASL, so SCRAM credentials cannot be altered.";
    let deleted = request.deletions.into_iter().map(|deletion| deletion.name);
    let set = request
        .upsertions
        .into_iter()
        .map(|upsertion| upsertion.name);
    let users: BTreeSet<Str> = deleted.chain(set).collect();
    let rejected = |user| AlterUserScramCredentialsResult {
        user,
        error_code: ErrorCode::UnsupportedVersion as i16,
        error_message: Some(Str::from_static(message)),
        ..Default::default()
    };
    AlterUserScramCredentialsResponse {
        results: users.into_iter().map(rejected).collect(),
        ..Default::default()
    }
}
