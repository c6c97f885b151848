//! Sends single requests to a group's coordinator, without retries.

use std::time::Duration;

use ottla_client::Peer;
use ottla_wire::{ApiRequest, ErrorCode, messages::FindCoordinatorRequest};

use super::model_reader::ModelClient;
use crate::io::SimIo;

const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct CoordinatorClient {
    client: ModelClient,
    group: &'static str,
    coordinator: Option<Peer<SimIo>>,
    attempts: usize,
}

impl CoordinatorClient {
    pub(super) fn new(client: &ModelClient, group: &'static str) -> Self {
        Self {
            client: client.clone(),
            group,
            coordinator: None,
            attempts: 0,
        }
    }

    /// `None` without a response. The next request then uses a new connection.
    pub(super) async fn call<R: ApiRequest + Send>(
        &mut self,
        request: R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Option<R::Response> {
        let peer = match self.coordinator.take() {
            Some(peer) => peer,
            None => self.find().await?,
        };
        let (_, response) = peer.call(TIMEOUT, |_| request).await.ok()?;
        let has_moved = matches!(
            code(&response).into(),
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable
        );
        self.coordinator = (!has_moved).then_some(peer);
        Some(response)
    }

    async fn find(&mut self) -> Option<Peer<SimIo>> {
        let connect =
            |host: &str, port| Peer::new(self.client.io.clone(), host, port, self.group, TIMEOUT);
        let brokers: Vec<&str> = self.client.bootstrap.split(',').collect();
        self.attempts += 1;
        let (host, port) = brokers[self.attempts % brokers.len()].rsplit_once(':')?;
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![self.group.into()],
            ..Default::default()
        };
        let (_, response) = connect(host, port.parse().ok()?)
            .call(TIMEOUT, |_| request)
            .await
            .ok()?;
        let found = response
            .coordinators
            .first()
            .filter(|it| it.error_code == 0)?;
        Some(connect(&found.host, found.port.try_into().ok()?))
    }
}
