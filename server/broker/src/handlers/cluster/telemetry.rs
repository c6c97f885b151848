//! GetTelemetrySubscriptions (71) and PushTelemetry (72): client metrics (KIP-714).
//! [`ottla_core::telemetry`] makes the decisions.

use std::sync::Arc;

use ottla_core::telemetry::{ACCEPTED_COMPRESSION, ClientIdentity};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
        PushTelemetryResponse,
    },
    records::compression::{CompressionError, decompress},
};

use crate::{broker::Broker, context::RequestContext};

/// Handles GetTelemetrySubscriptions. A client without an instance id gets one.
pub(crate) async fn subscriptions<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let mut client_instance_id = request.client_instance_id;
    if client_instance_id.is_zero() {
        let mut bytes = [0; 16];
        broker.io.fill_random(&mut bytes);
        client_instance_id = Uuid::from_random(bytes);
    }
    let mut machine = broker.client_metrics.lock();
    match machine.get(
        broker.io.now().monotonic,
        &identity(context, client_instance_id),
    ) {
        Ok(subscription) => GetTelemetrySubscriptionsResponse {
            client_instance_id,
            subscription_id: subscription.id,
            accepted_compression_types: ACCEPTED_COMPRESSION.map(|it| it as i8).into(),
            push_interval_ms: subscription.interval_ms,
            telemetry_max_bytes: i32::try_from(machine.max_bytes()).unwrap_or(i32::MAX),
            // Prometheus expects cumulative counters, and a lost push then loses nothing.
            delta_temporality: false,
            requested_metrics: subscription.metrics.to_vec(),
            ..Default::default()
        },
        Err(code) => GetTelemetrySubscriptionsResponse {
            error_code: code.code(),
            ..Default::default()
        },
    }
}

/// Handles PushTelemetry.
pub(crate) async fn push<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> PushTelemetryResponse {
    let stored = store(broker, context, request).await;
    PushTelemetryResponse {
        error_code: stored.err().unwrap_or_default().code(),
        ..Default::default()
    }
}

async fn store<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> Result<(), ErrorCode> {
    let (client, now) = (
        identity(context, request.client_instance_id),
        broker.io.now(),
    );
    let permit = broker
        .client_metrics
        .lock()
        .push(now.monotonic, &client, &request)?;
    if request.metrics.is_empty() {
        return Ok(());
    }
    // A few bytes can decompress to the limit, so the number of threads bounds the memory.
    let thread = Arc::clone(&broker.client_metrics.threads)
        .acquire_owned()
        .await;
    let parsed = broker.io.spawn_compute("client-metrics", move || {
        let _thread = thread;
        match decompress(permit.compression, &request.metrics, permit.max_bytes) {
            Ok(payload) => permit.parse(&payload).map_err(|_| ErrorCode::InvalidRecord),
            Err(CompressionError::TooLarge { .. }) => Err(ErrorCode::TelemetryTooLarge),
            Err(_) => Err(ErrorCode::InvalidRecord),
        }
    });
    let pushed = parsed.await.map_err(|_| ErrorCode::UnknownServerError)??;
    broker.client_metrics.lock().store(&client, pushed);
    Ok(())
}

fn identity(context: &RequestContext, instance_id: Uuid) -> ClientIdentity<'_> {
    let software = context.connection.client_software.get();
    ClientIdentity {
        instance_id,
        client_id: context.client_id(),
        software_name: software.map_or("unknown", |it| &it.name),
        software_version: software.map_or("unknown", |it| &it.version),
        source: context.connection.peer,
        connection: context.connection.id,
    }
}
