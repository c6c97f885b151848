//! Deprecated names in [`crate::handlers::update_features`].

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::{broker::Broker, context::RequestContext, handlers};

#[deprecated(note = "use `handle`")]
#[doc(hidden)]
pub async fn update_features<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    handlers::update_features::handle(broker, context, request).await
}
