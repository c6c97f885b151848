//! Discovery of group and transaction coordinators.

use ottla_io::Io;
use ottla_wire::{
    ApiRequest, ErrorCode, Str,
    messages::{FindCoordinatorRequest, FindCoordinatorResponse},
};

use crate::{
    client::{Client, ConnectionKind, Retry},
    error::{BrokerError, RequestError},
};

/// FindCoordinator's key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// Why a request to a group coordinator failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The broker returned an error.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The request got no usable response.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl GroupError {
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            Self::Broker(error) => error.code.is_retriable(),
            Self::Request(error) => error.is_retriable(),
        }
    }
}

impl<I: Io> Client<I> {
    /// Sends one FindCoordinator request and returns the coordinator's broker ID.
    pub(crate) async fn find_coordinator(&self, group: &Str) -> Result<i32, GroupError> {
        self.find_coordinator_of(GROUP, group).await
    }

    async fn find_coordinator_of(&self, key_type: i8, key: &Str) -> Result<i32, GroupError> {
        let build = |version: i16| {
            if version >= 4 {
                let coordinator_keys = vec![key.clone()];
                FindCoordinatorRequest {
                    key_type,
                    coordinator_keys,
                    ..Default::default()
                }
            } else {
                FindCoordinatorRequest {
                    key: key.clone(),
                    key_type,
                    ..Default::default()
                }
            }
        };
        let (version, response) = self.call_any(i16::MAX, build).await?;
        let (node, host, port) = parse_coordinator(&response, version)?;
        self.update_broker_address(node, &host, port);
        Ok(node)
    }

    /// Finds the coordinator of `group`, retrying while none is available.
    pub(crate) async fn wait_for_coordinator(&self, group: &Str) -> Result<i32, GroupError> {
        let mut retry = Retry::new(self);
        loop {
            match self.find_coordinator(group).await {
                Err(error) if error.is_retriable() && retry.backoff().await => {}
                done => return done,
            }
        }
    }
}

/// The coordinator of one group or transactional id, once it is known.
#[derive(Debug)]
pub(crate) struct Coordinator {
    key_type: i8,
    key: Str,
    node: Option<i32>,
}

impl Coordinator {
    pub(crate) fn of_group(key: Str) -> Self {
        Self {
            key_type: GROUP,
            key,
            node: None,
        }
    }

    pub(crate) fn of_transaction(key: Str) -> Self {
        Self {
            key_type: TRANSACTION,
            key,
            node: None,
        }
    }

    pub(crate) fn key(&self) -> &Str {
        &self.key
    }

    /// Sends a request that is safe to repeat, and retries until the API timeout. `code` finds the
    /// error code in a response.
    pub(crate) async fn call<I: Io, R: ApiRequest + Clone + Sync>(
        &mut self,
        client: &Client<I>,
        cap: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, GroupError> {
        let mut retry = Retry::new(client);
        loop {
            let attempt = async {
                let node = match self.node.take() {
                    Some(node) => node,
                    None => client.find_coordinator_of(self.key_type, &self.key).await?,
                };
                let (_, response) = client
                    .call(node, ConnectionKind::Coordinator, cap, |_| request.clone())
                    .await?;
                let code = code(&response);
                let has_moved = matches!(
                    code.into(),
                    ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable
                );
                self.node = (!has_moved).then_some(node);
                BrokerError::check(code, None)?;
                Ok::<_, GroupError>(response)
            };
            match attempt.await {
                Err(error) if error.is_retriable() && retry.backoff().await => {}
                done => return done,
            }
        }
    }
}

fn parse_coordinator(
    response: &FindCoordinatorResponse,
    version: i16,
) -> Result<(i32, Str, i32), GroupError> {
    if version < 4 {
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        return Ok((response.node_id, response.host.clone(), response.port));
    }
    let found = response.coordinators.first();
    let found = found.ok_or(BrokerError::new(
        ottla_wire::ErrorCode::CoordinatorNotAvailable,
    ))?;
    BrokerError::check(found.error_code, found.error_message.as_deref())?;
    Ok((found.node_id, found.host.clone(), found.port))
}
