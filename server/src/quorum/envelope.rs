//! Sends a client's request to the quorum leader in an Envelope (KIP-590).

use std::{net::IpAddr, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ottla_client::Peer;
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, Decoder, Encoder, ErrorCode, Message as _,
    messages::{EnvelopeRequest, RequestHeader, ResponseHeader},
};

use super::Quorum;
use crate::context::RequestContext;

type Error = Box<dyn std::error::Error + Send + Sync>;

impl<I: Io> Quorum<I> {
    /// Forwards `request` for the caller of `context`, in the highest version up to `version_max`
    /// that the leader supports. `None` if there is no response; the request may have taken effect.
    pub(crate) async fn forward<Q: ApiRequest + Sync>(
        &self,
        context: &RequestContext,
        version_max: i16,
        timeout: Duration,
        request: &Q,
    ) -> Option<Q::Response> {
        let exchange = async {
            let peer = self.leader_connection(Q::KEY, timeout).await?;
            let version = peer.version::<Q>(version_max).await?;
            let header = RequestHeader {
                request_api_key: Q::KEY.code(),
                request_api_version: version,
                correlation_id: context.correlation_id,
                client_id: context.client_id.clone(),
                ..Default::default()
            };
            let mut encoder = Encoder::new();
            header.encode(&mut encoder, Q::KEY.request_header_version(version))?;
            request.encode(&mut encoder, version)?;
            let response = send(&peer, context, timeout, encoder.finish().into_bytes()).await?;
            let mut decoder = Decoder::new(response);
            ResponseHeader::decode(&mut decoder, Q::KEY.response_header_version(version))?;
            Ok::<_, Error>(Q::Response::decode(&mut decoder, version)?)
        };
        let failed = |error: &Error| tracing::debug!(api = %Q::KEY, %error, "forwarding failed");
        exchange.await.inspect_err(failed).ok()
    }
}

/// Boxed, so that it is compiled once and not for every API.
#[inline(never)]
fn send<'a, I: Io>(
    peer: &'a Peer<I>,
    context: &'a RequestContext,
    timeout: Duration,
    request_data: Bytes,
) -> BoxFuture<'a, Result<Bytes, Error>> {
    Box::pin(async move {
        let envelope = EnvelopeRequest {
            request_data,
            request_principal: Some(context.caller.principal().encode()?),
            client_host_address: match context.caller.address() {
                IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
                IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
            },
            ..Default::default()
        };
        let (_, response) = peer.call(timeout, |_| envelope).await?;
        let error = ErrorCode::from(response.error_code);
        if error == ErrorCode::ClusterAuthorizationFailed {
            tracing::warn!("this node cannot forward requests: its principal needs ClusterAction");
        }
        let data = response.response_data.filter(|_| error == ErrorCode::None);
        data.ok_or_else(|| error.name().into())
    })
}
