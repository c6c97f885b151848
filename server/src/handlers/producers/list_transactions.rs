//! ListTransactions (66), KIP-664, KIP-994 and KIP-1152.

use std::sync::Arc;

use ottla_core::{
    security::acl::{Operation, ResourceType},
    transaction::{ListFilter, Status},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        ListTransactionsRequest, ListTransactionsResponse,
        list_transactions_response::TransactionState,
    },
};
use regex_lite::{Regex, RegexBuilder};

use crate::{broker::Broker, context::RequestContext};

/// The most memory of a compiled pattern. It also bounds the time of one match.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// Returns the ids of this coordinator that match the filters and that the caller may describe.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let failed = |code: ErrorCode| ListTransactionsResponse {
        error_code: code as i16,
        ..Default::default()
    };
    let pattern = request.transactional_id_pattern.filter(|it| !it.is_empty());
    let Ok(pattern) = pattern.as_deref().map(whole_match).transpose() else {
        return failed(ErrorCode::InvalidRegularExpression);
    };
    let mut filter = ListFilter {
        states: request.state_filters,
        producer_ids: request.producer_id_filters,
        older_than_ms: Some(request.duration_filter).filter(|millis| *millis >= 0),
    };
    filter.producer_ids.sort_unstable();
    let listed = match broker.transactions.list(&filter).await {
        Ok(listed) => listed,
        Err(code) => return failed(code),
    };
    let access = broker.access(context);
    let visible = listed.into_iter().filter(|(id, ..)| {
        pattern.as_ref().is_none_or(|it| it.is_match(id))
            && access.has(Operation::DESCRIBE, (ResourceType::TRANSACTIONAL_ID, id))
    });
    let states = visible.map(|(transactional_id, producer_id, status)| TransactionState {
        transactional_id,
        producer_id,
        transaction_state: status.name().into(),
        ..Default::default()
    });
    filter
        .states
        .retain(|state| !Status::NAMES.contains(&state.as_str()));
    ListTransactionsResponse {
        unknown_state_filters: filter.states,
        transaction_states: states.collect(),
        ..Default::default()
    }
}

fn whole_match(pattern: &str) -> Result<Regex, regex_lite::Error> {
    let compile = |pattern: &str| {
        RegexBuilder::new(pattern)
            .size_limit(PATTERN_BYTES_MAX)
            .build()
    };
    // Unbalanced parentheses must not combine with the added ones.
    compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")))
}
