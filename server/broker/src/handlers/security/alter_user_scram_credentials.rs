//! AlterUserScramCredentials (51), KIP-554.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Passes the request to the local controller. If it fails as a whole, each user gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.iter().map(|it| it.name.clone());
    let upserted = request.upsertions.iter().map(|it| it.name.clone());
    let users: BTreeSet<_> = deleted.chain(upserted).collect();
    let submitted = Request::AlterScram(request);
    let (error_code, message) = match broker.metadata.controller.submit_local(submitted).await {
        Ok(Response::AlterScram(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let results = users
        .into_iter()
        .map(|user| AlterUserScramCredentialsResult {
            user,
            error_code,
            error_message: message.clone(),
            ..Default::default()
        });
    AlterUserScramCredentialsResponse {
        results: results.collect(),
        ..Default::default()
    }
}
