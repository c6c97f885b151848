//! The APIs that have no [`ApiKey`], because that enum is released and cannot grow.
//!
//! Each has a similar API in the table, with the same headers and listeners. The connection and the
//! metrics know its requests by that key. All have only version 0.

use std::sync::Arc;

use ottla_core::{
    controller::Request as ControllerRequest,
    limits::{REQUEST_ENTRIES_MAX, SHORT_REQUEST_ENTRIES_MAX},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, DecodeError, Decoder, EncodeError, Encoder, ErrorCode, Message, Str,
    codec::Struct,
    messages::{
        AddedApi, ApiKey, StreamsGroupTopologyDescriptionUpdateRequest, UnregisterBrokerResponse,
        UnregisterControllerRequest, api_versions_response::ApiVersion,
    },
};

use super::{
    Request, RequestError, RequestOutcome, Started,
    authorization::{Cluster, Rule},
    encode, errors, forwarding, is_served_on,
    limited::{self, Limited, Rejection},
    pipeline::Checks,
    screen::{Verdict, deny},
    throttling::{Meter, Time},
};
use crate::{
    broker::Broker, context::RequestContext, metadata::FORWARD_TIMEOUT, quorum::is_not_controller,
    security::Access,
};

const SIMILAR: [(AddedApi, ApiKey); 2] = [
    (
        AddedApi::StreamsGroupTopologyDescriptionUpdate,
        ApiKey::StreamsGroupHeartbeat,
    ),
    (AddedApi::UnregisterController, ApiKey::UnregisterBroker),
];

/// The responses of both APIs have these fields: a throttle time, an error code and a message.
type Response = UnregisterBrokerResponse;

pub(super) fn find(key: i16) -> Option<AddedApi> {
    let mut apis = SIMILAR.into_iter().map(|(api, _)| api);
    apis.find(|api| *api as i16 == key)
}

/// The similar API, if the listener serves this key and version.
pub(super) fn similar(key: i16, version: i16, is_for_controllers: bool) -> Option<ApiKey> {
    let (_, similar) = SIMILAR.into_iter().find(|(api, _)| *api as i16 == key)?;
    (version == 0 && is_served_on(similar, is_for_controllers)).then_some(similar)
}

pub(super) fn advertised(is_for_controllers: bool) -> impl Iterator<Item = ApiVersion> {
    let apis = SIMILAR.into_iter();
    let served = apis.filter(move |(_, similar)| is_served_on(*similar, is_for_controllers));
    served.map(|(api, _)| ApiVersion {
        api_key: api as i16,
        ..Default::default()
    })
}

pub(super) fn route<I: Io>(broker: Arc<Broker<I>>, api: AddedApi, request: Request) -> Started {
    match api {
        AddedApi::UnregisterController => limited::start(broker, request, |broker, context, it| {
            Box::pin(unregister_controller(broker, context, it))
        }),
        _ => limited::start(broker, request, |broker, context, it| {
            Box::pin(update_topology(broker, context, it))
        }),
    }
}

/// Wraps a request, so that it can be limited, authorized and forwarded like those of the table.
macro_rules! request {
    ($api:ident($request:ident) like $similar:ident, $entries_max:expr) => {
        #[derive(Clone, Debug, Default)]
        struct $api($request);

        impl Struct for $api {
            const STRUCT_NAME: &'static str = $request::STRUCT_NAME;
            const MIN_SIZES: (i16, &'static [u16]) = $request::MIN_SIZES;

            fn read(d: &mut Decoder, version: i16) -> Result<Self, DecodeError> {
                $request::read(d, version).map(Self)
            }

            fn write(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {
                self.0.write(e, version)
            }
        }

        impl Message for $api {
            const MIN_VERSION: i16 = 0;
            const MAX_VERSION: i16 = 0;
            const FLEXIBLE_FROM: i16 = 0;
        }

        impl ApiRequest for $api {
            const KEY: ApiKey = ApiKey::$similar;
            const CODE: i16 = AddedApi::$api as i16;
            type Response = Response;
        }

        impl Limited for $api {
            const ENTRIES_MAX: usize = $entries_max;

            fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Response> {
                Some(response(rejection.code, rejection.message(0)))
            }
        }
    };
}

request!(
    StreamsGroupTopologyDescriptionUpdate(StreamsGroupTopologyDescriptionUpdateRequest)
    like StreamsGroupHeartbeat, REQUEST_ENTRIES_MAX
);
request!(
    UnregisterController(UnregisterControllerRequest) like UnregisterBroker,
    SHORT_REQUEST_ENTRIES_MAX
);

fn response(error_code: i16, error_message: Option<Str>) -> Response {
    Response {
        error_code,
        error_message,
        ..Default::default()
    }
}

struct ReadsGroup;

impl Rule<StreamsGroupTopologyDescriptionUpdate> for ReadsGroup {
    fn apply(
        &self,
        access: &Access<'_>,
        request: &mut StreamsGroupTopologyDescriptionUpdate,
    ) -> Verdict<StreamsGroupTopologyDescriptionUpdate> {
        match access.allows(Operation::READ, (ResourceType::GROUP, &request.0.group_id)) {
            true => Verdict::Allowed,
            false => deny(access.context, request, ResourceType::GROUP.denial()),
        }
    }
}

/// StreamsGroupTopologyDescriptionUpdate (93). Kafka passes the description to a Java plug-in, and
/// responds like this without one. A heartbeat then never asks for the description (KIP-1331).
async fn update_topology<I: Io>(
    broker: Arc<Broker<I>>,
    context: RequestContext,
    mut request: StreamsGroupTopologyDescriptionUpdate,
) -> Result<RequestOutcome, RequestError> {
    const NO_PLUGIN: &str =
        "The broker has no streams group topology description plugin configured.";
    let meter = Meter::of(&broker, &context);
    let checks = Checks::apply::<_, _, Time>((&broker, &context), &ReadsGroup, None, &mut request)?;
    let rejected = || response(ErrorCode::UnsupportedVersion as i16, Some(NO_PLUGIN.into()));
    let response = checks.proceeds().then(rejected);
    finish(&broker, &context, meter, checks.complete(response))
}

/// UnregisterController (94): removes the registration of a controller that is gone (KIP-1312).
async fn unregister_controller<I: Io>(
    broker: Arc<Broker<I>>,
    context: RequestContext,
    mut request: UnregisterController,
) -> Result<RequestOutcome, RequestError> {
    let meter = Meter::of(&broker, &context);
    let timeout = Some(FORWARD_TIMEOUT);
    if let Some(response) = forwarding::forward(&broker, &context, &request, timeout).await {
        return finish(&broker, &context, meter, Some(response));
    }
    let rule = &Cluster(Operation::ALTER);
    let checks = Checks::apply::<_, _, Time>((&broker, &context), rule, None, &mut request)?;
    if !checks.proceeds() {
        return finish(&broker, &context, meter, checks.complete(None));
    }
    let kept = forwarding::keep(&broker, &context, &request).zip(timeout);
    let controller_id = request.0.controller_id;
    let request = ControllerRequest::UnregisterController { controller_id };
    let local = match broker.metadata.controller.submit_local(request).await {
        Ok(_) => response(0, None),
        Err(error) if error.code == ErrorCode::BrokerIdNotRegistered => response(
            ErrorCode::CONTROLLER_ID_NOT_REGISTERED,
            Some(format!("Controller ID {controller_id} is not currently registered.").into()),
        ),
        Err(error) => response(error.code as i16, Some(error.message.into())),
    };
    let response = forwarding::repeat(&broker, &context, kept, local).await;
    finish(&broker, &context, meter, Some(response))
}

fn finish<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    meter: Option<Box<Meter>>,
    response: Option<Response>,
) -> Result<RequestOutcome, RequestError> {
    let Some(mut response) = response else {
        return Ok(RequestOutcome::Close);
    };
    errors::count(broker, context, &response);
    if context.is_forwarded && is_not_controller(&response) {
        // The Envelope carries this error instead.
        return Ok(RequestOutcome::Silence);
    }
    if let Some(meter) = meter {
        meter.finish(broker, context, &mut response.throttle_time_ms);
    }
    Ok(RequestOutcome::Respond(encode(context, &response)?))
}

#[cfg(test)]
mod tests {
    use ottla_wire::messages::{
        StreamsGroupTopologyDescriptionUpdateResponse, UnregisterControllerResponse,
    };

    use super::*;

    #[test]
    fn every_added_api_is_served_with_its_own_response_layout() {
        assert_eq!(SIMILAR.map(|(api, _)| api), AddedApi::ALL);
        let bytes = response(136, Some("why".into())).to_bytes(0).unwrap();
        let one = UnregisterControllerResponse::decode_exact(bytes.clone(), 0).unwrap();
        let other = StreamsGroupTopologyDescriptionUpdateResponse::decode_exact(bytes, 0).unwrap();
        assert_eq!(
            (one.error_code, one.error_message),
            (136, Some("why".into()))
        );
        assert_eq!(
            (other.error_code, other.error_message),
            (136, Some("why".into()))
        );
    }
}
