//! DescribeTransactions (65), KIP-664.
//!
//! Ottla has no transaction coordinator, but a log from Apache Kafka may have an open transaction.
//! `kafka-transactions.sh find-hanging` finds it with DescribeProducers, and then uses this API.

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        DescribeTransactionsRequest, DescribeTransactionsResponse,
        describe_transactions_response::TransactionState,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// Reports every transactional id as not found.
pub async fn handle<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = request.transactional_ids.into_iter();
    let described = ids.map(|transactional_id| TransactionState {
        error_code: match transactional_id.is_empty() {
            true => ErrorCode::InvalidRequest,
            false => ErrorCode::TransactionalIdNotFound,
        } as i16,
        transactional_id,
        ..Default::default()
    });
    DescribeTransactionsResponse {
        transaction_states: described.collect(),
        ..Default::default()
    }
}
