//! AlterClientQuotas (49), KIP-546. Ottla does not enforce quotas, so it rejects changes.

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{AlterClientQuotasRequest, AlterClientQuotasResponse, alter_client_quotas_response},
};

use crate::{broker::Broker, context::RequestContext};

/// Handles AlterClientQuotas: returns `UNSUPPORTED_VERSION` for each entity.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let message = "This version does not enforce client quotas, so they cannot be altered.";
    let entries = request.entries.into_iter().map(|entry| {
        let parts = entry.entity.into_iter();
        let entity = parts.map(|part| alter_client_quotas_response::EntityData {
            entity_type: part.entity_type,
            entity_name: part.entity_name,
            ..Default::default()
        });
        alter_client_quotas_response::EntryData {
            error_code: ErrorCode::UnsupportedVersion as i16,
            error_message: Some(Str::from_static(message)),
            entity: entity.collect(),
            ..Default::default()
        }
    });
    AlterClientQuotasResponse {
        entries: entries.collect(),
        ..Default::default()
    }
}
