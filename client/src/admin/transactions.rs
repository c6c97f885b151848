//! Lists, describes and aborts transactions (KIP-664).

use std::{collections::BTreeMap, time::Duration};

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest},
};

use super::{Admin, AdminError};
use crate::{
    client::{ConnectionKind, Retry},
    coordinator::{Coordinator, GroupError},
    error::BrokerError,
    types::TopicPartition,
};

/// A transactional id in [`Admin::list_transactions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionListing {
    /// The producer's `transactional.id`.
    pub transactional_id: Str,
    /// Its current producer id.
    pub producer_id: i64,
    /// Kafka's name of its last transaction's state, such as `Ongoing`.
    pub state: Str,
    /// The broker id of its coordinator.
    pub coordinator: i32,
}

/// The result of [`Admin::describe_transaction`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The current producer id.
    pub producer_id: i64,
    /// The current producer epoch.
    pub producer_epoch: i16,
    /// Kafka's name of the last transaction's state.
    pub state: Str,
    /// `transaction.timeout.ms`.
    pub timeout: Duration,
    /// When the last transaction started, in milliseconds since the Unix epoch.
    pub start_time: Option<i64>,
    /// The partitions of an open transaction that the caller may describe.
    pub partitions: Vec<TopicPartition>,
}

impl<I: Io> Admin<I> {
    /// Lists the transactional ids of all coordinators, sorted. With `states`, only those whose
    /// last transaction is in one of them.
    ///
    /// # Errors
    /// If a broker does not respond, or does not know one of the states.
    pub async fn list_transactions(
        &self,
        states: &[Str],
    ) -> Result<Vec<TransactionListing>, AdminError> {
        let mut listed = BTreeMap::new();
        for broker in self.metadata(Some(&[])).await?.brokers {
            let coordinator = broker.node_id;
            self.client
                .update_broker_address(coordinator, &broker.host, broker.port);
            let mut retry = Retry::new(&self.client);
            let response = loop {
                let request = |_| ListTransactionsRequest {
                    state_filters: states.to_vec(),
                    ..Default::default()
                };
                let (_, response) = self
                    .client
                    .call(coordinator, ConnectionKind::Main, i16::MAX, request)
                    .await?;
                match BrokerError::check(response.error_code, None) {
                    Err(error) if error.code.is_retriable() && retry.backoff().await => {}
                    checked => break checked.map(|()| response)?,
                }
            };
            if let Some(state) = response.unknown_state_filters.first() {
                let message = Some(format!("there is no transaction state {state}"));
                return Err(BrokerError {
                    code: ErrorCode::InvalidRequest,
                    message,
                }
                .into());
            }
            for it in response.transaction_states {
                let listing = TransactionListing {
                    transactional_id: it.transactional_id.clone(),
                    producer_id: it.producer_id,
                    state: it.transaction_state,
                    coordinator,
                };
                listed.insert(it.transactional_id, listing);
            }
        }
        Ok(listed.into_values().collect())
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND if it is unknown or has expired.
    pub async fn describe_transaction(
        &self,
        id: &str,
    ) -> Result<TransactionDescription, AdminError> {
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![id.into()],
            ..Default::default()
        };
        let mut coordinator = Coordinator::of_transaction(id.into());
        let response = coordinator.call(&self.client, i16::MAX, &request, |it| {
            it.transaction_states.first().map_or(0, |it| it.error_code)
        });
        let state = response.await?.transaction_states.pop();
        let state = state.ok_or_else(|| AdminError::Missing {
            what: id.to_owned(),
        })?;
        let partitions = state.topics.iter().flat_map(|it| {
            it.partitions
                .iter()
                .map(|index| TopicPartition::new(it.topic.clone(), *index))
        });
        Ok(TransactionDescription {
            partitions: partitions.collect(),
            producer_id: state.producer_id,
            producer_epoch: state.producer_epoch,
            state: state.transaction_state,
            timeout: Duration::from_millis(state.transaction_timeout_ms.unsigned_abs().into()),
            start_time: Some(state.transaction_start_time_ms).filter(|time| *time >= 0),
        })
    }

    /// Fences the producer of a transactional id, and aborts its ongoing transaction. One that is
    /// already decided keeps its outcome.
    ///
    /// # Errors
    /// As [`Admin::describe_transaction`], or if the caller may not write to the id.
    pub async fn abort_transaction(&self, id: &str) -> Result<(), AdminError> {
        let timeout = self.describe_transaction(id).await?.timeout;
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            ..Default::default()
        };
        let fenced: Result<_, GroupError> = Coordinator::of_transaction(id.into())
            .call(&self.client, i16::MAX, &request, |it| it.error_code)
            .await;
        Ok(fenced.map(drop)?)
    }
}
