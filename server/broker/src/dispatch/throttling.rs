//! The rules in the API table's `quota` column.
//!
//! Every API that is not exempt counts against `request_percentage`, and some also against another
//! quota. The longest throttle time goes into the response, and mutes the connection (KIP-219).

use std::{sync::Arc, time::Duration};

use ottla_core::{
    config::Value,
    metadata::MetadataImage,
    quota::{ClientLimits, QuotaKind},
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid, messages::*};

use super::{
    limited::Limited,
    screen::{Entries, Verdict, screen},
};
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
    security::Quotas,
};

/// The quotas of one request. It exists only while the cluster has quotas.
pub(super) struct Meter {
    connection: Arc<ConnectionInfo>,
    limits: ClientLimits,
    throttle: Duration,
    /// The mutations that were charged in advance, by topic name or id.
    charged: Vec<((Str, Uuid), f64)>,
}

impl Meter {
    /// Lowers a fetch's sizes to what its quota allows now.
    fn limit_fetch<I: Io>(&self, broker: &Broker<I>, sizes: [&mut i32; 2]) {
        if let Some(limit) = self.limits.get(QuotaKind::Fetch) {
            let available = broker
                .quotas
                .usage()
                .available_bytes(broker.io.now().monotonic, limit);
            let available = i32::try_from(available.max(1)).unwrap_or(i32::MAX);
            sizes
                .into_iter()
                .for_each(|size| *size = available.min(*size));
        }
    }

    #[inline]
    pub(super) fn of<I: Io>(broker: &Broker<I>, context: &RequestContext) -> Option<Box<Self>> {
        let limits = Quotas::limits(&broker.metadata.cache, context)?;
        Some(Box::new(Self {
            connection: Arc::clone(&context.connection),
            limits,
            throttle: Duration::ZERO,
            charged: Vec::new(),
        }))
    }

    fn record_bytes<I: Io>(
        &mut self,
        broker: &Broker<I>,
        kind: QuotaKind,
        bytes: usize,
    ) -> Instant {
        let now = broker.io.now().monotonic;
        if let Some(limit) = self.limits.get(kind) {
            self.throttle = broker.quotas.usage().record_bytes(now, limit, bytes);
        }
        now
    }

    /// Charges the connection's processing time, and mutes it. `throttle_time_ms` may already hold
    /// the controller's throttle time. The connection of a forwarded request is a broker's, so that
    /// broker mutes the client.
    pub(super) fn finish<I: Io>(
        &self,
        broker: &Broker<I>,
        context: &RequestContext,
        throttle_time_ms: &mut i32,
    ) {
        let (client, now) = (&context.connection.client, broker.io.now().monotonic);
        let forwarded = Duration::from_millis((*throttle_time_ms).max(0).unsigned_abs().into());
        let mut throttle = self.throttle.max(forwarded);
        if !context.is_forwarded {
            let time = client.take_processing_time();
            let limit = self.limits.get(QuotaKind::Request);
            let delay = limit.map(|limit| broker.quotas.usage().record_time(now, limit, time));
            throttle = throttle.max(delay.unwrap_or_default());
            if !throttle.is_zero() {
                client.mute_until(now.after(throttle));
                broker.metrics.security.throttled_requests.inc();
            }
        }
        *throttle_time_ms = i32::try_from(throttle.as_millis()).unwrap_or(i32::MAX);
    }
}

/// What the requests of an API count against, besides `request_percentage`.
pub(super) trait Quota<Q: Limited> {
    /// Runs before the handler.
    fn begin<I: Io>(_: &Broker<I>, _: &RequestContext, _: &mut Meter, _: &mut Q) -> Verdict<Q> {
        Verdict::Allowed
    }

    /// Runs after the handler.
    fn end<I: Io>(_: &Broker<I>, _: &mut Meter, _: &Q::Response) {}
}

/// No quota: the requests of nodes, and those whose response has no throttle time.
pub(super) struct Exempt;

impl<Q: Limited> Quota<Q> for Exempt {}

/// Only `request_percentage`.
pub(super) struct Time;

impl<Q: Limited> Quota<Q> for Time {}

/// `producer_byte_rate` or `consumer_byte_rate`.
pub(super) struct Bytes;

/// The connection is muted at once, because it would otherwise start its pipelined requests.
impl Quota<ProduceRequest> for Bytes {
    fn begin<I: Io>(
        broker: &Broker<I>,
        context: &RequestContext,
        meter: &mut Meter,
        request: &mut ProduceRequest,
    ) -> Verdict<ProduceRequest> {
        let partitions = request
            .topic_data
            .iter()
            .flat_map(|topic| &topic.partition_data);
        let bytes = partitions
            .flat_map(|it| &it.records)
            .map(|it| it.len())
            .sum();
        let now = meter.record_bytes(broker, QuotaKind::Produce, bytes);
        if !meter.throttle.is_zero() {
            context
                .connection
                .client
                .mute_until(now.after(meter.throttle));
        }
        Verdict::Allowed
    }
}

/// A fetch is limited to the remaining quota. It still returns one batch, so it is never starved.
impl Quota<ShareFetchRequest> for Bytes {
    fn begin<I: Io>(
        broker: &Broker<I>,
        _: &RequestContext,
        meter: &mut Meter,
        request: &mut ShareFetchRequest,
    ) -> Verdict<ShareFetchRequest> {
        meter.limit_fetch(broker, [&mut request.max_bytes, &mut request.min_bytes]);
        Verdict::Allowed
    }

    fn end<I: Io>(broker: &Broker<I>, meter: &mut Meter, response: &ShareFetchResponse) {
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let bytes = partitions
            .flat_map(|it| &it.records)
            .map(|it| it.len())
            .sum();
        meter.record_bytes(broker, QuotaKind::Fetch, bytes);
    }
}

impl Quota<FetchRequest> for Bytes {
    fn begin<I: Io>(
        broker: &Broker<I>,
        context: &RequestContext,
        meter: &mut Meter,
        request: &mut FetchRequest,
    ) -> Verdict<FetchRequest> {
        let is_replica = request.replica_id.max(request.replica_state.replica_id) >= 0;
        if is_replica || context.connection.is_for_controllers {
            meter.limits = ClientLimits::default();
        }
        meter.limit_fetch(broker, [&mut request.max_bytes, &mut request.min_bytes]);
        Verdict::Allowed
    }

    fn end<I: Io>(broker: &Broker<I>, meter: &mut Meter, response: &FetchResponse) {
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let bytes = partitions
            .flat_map(|it| &it.records)
            .map(|it| it.len())
            .sum::<usize>();
        let in_files = meter.connection.client.files.bytes();
        meter.record_bytes(broker, QuotaKind::Fetch, bytes + in_files);
    }
}

/// `controller_mutation_rate` (KIP-599). Each topic is charged in advance, and refunded if it
/// fails.
pub(super) struct Mutations;

/// A request that creates or deletes partitions.
pub(super) trait Mutating: Entries {
    /// The first version that is rejected while its client is in debt. Older ones are only delayed.
    const STRICT_VERSION: i16;

    /// The partitions that an entry creates or deletes, and its topic id if it has no name.
    fn cost(entry: &Self::Entry, image: &MetadataImage, default: i32) -> (i32, Uuid);

    /// The name, the id and the error code of each result.
    fn results(response: &Self::Response) -> impl Iterator<Item = (&str, Uuid, i16)>;
}

impl<Q: Mutating> Quota<Q> for Mutations {
    fn begin<I: Io>(
        broker: &Broker<I>,
        context: &RequestContext,
        meter: &mut Meter,
        request: &mut Q,
    ) -> Verdict<Q> {
        let Some(limit) = meter.limits.get(QuotaKind::Mutation) else {
            return Verdict::Allowed;
        };
        let (cache, now) = (&broker.metadata.cache, broker.io.now().monotonic);
        let default = match cache.broker_value("num.partitions") {
            Some(Value::Integer(count)) => count as i32,
            _ => 1,
        };
        let (image, mut usage) = (cache.image(), broker.quotas.usage());
        meter.throttle = usage.record_mutations(now, limit, 0.0);
        screen(context, request, |entry| {
            let (cost, id) = Q::cost(entry, &image, default);
            if cost > 0 && !meter.throttle.is_zero() && context.api_version >= Q::STRICT_VERSION {
                return Some(ErrorCode::ThrottlingQuotaExceeded);
            }
            let cost = f64::from(cost.max(0));
            meter.throttle = usage.record_mutations(now, limit, cost);
            meter.charged.push(((Q::name(entry).into(), id), cost));
            None
        })
    }

    fn end<I: Io>(broker: &Broker<I>, meter: &mut Meter, response: &Q::Response) {
        let Some(limit) = meter.limits.get(QuotaKind::Mutation) else {
            return;
        };
        let done = Q::results(response).filter(|(.., error_code)| *error_code == 0);
        let done = done.flat_map(|(name, id, _)| [(name, Uuid::ZERO), ("", id)]);
        let done: std::collections::BTreeSet<_> = done.collect();
        let failed = meter
            .charged
            .iter()
            .filter(|((name, id), _)| !done.contains(&(name, *id)));
        let refund: f64 = failed.map(|(_, cost)| cost).sum();
        let now = broker.io.now().monotonic;
        meter.throttle = broker.quotas.usage().record_mutations(now, limit, -refund);
    }
}

impl Mutating for CreateTopicsRequest {
    const STRICT_VERSION: i16 = 6;

    fn cost(topic: &Self::Entry, image: &MetadataImage, default: i32) -> (i32, Uuid) {
        let count = match (topic.assignments.len(), topic.num_partitions) {
            _ if image.topic(&topic.name).is_some() => 0,
            (0, -1) => default,
            (0, count) => count,
            (assigned, _) => assigned as i32,
        };
        (count, Uuid::ZERO)
    }

    fn results(response: &Self::Response) -> impl Iterator<Item = (&str, Uuid, i16)> {
        response
            .topics
            .iter()
            .map(|it| (&*it.name, Uuid::ZERO, it.error_code))
    }
}

impl Mutating for CreatePartitionsRequest {
    const STRICT_VERSION: i16 = 3;

    fn cost(entry: &Self::Entry, image: &MetadataImage, _: i32) -> (i32, Uuid) {
        let topic = image.topic(&entry.name);
        let added = topic.map_or(0, |topic| {
            entry.count.saturating_sub(topic.partition_count())
        });
        (added, Uuid::ZERO)
    }

    fn results(response: &Self::Response) -> impl Iterator<Item = (&str, Uuid, i16)> {
        response
            .results
            .iter()
            .map(|it| (&*it.name, Uuid::ZERO, it.error_code))
    }
}

impl Mutating for DeleteTopicsRequest {
    const STRICT_VERSION: i16 = 5;

    fn cost(entry: &Self::Entry, image: &MetadataImage, _: i32) -> (i32, Uuid) {
        let topic = image
            .topic(Self::name(entry))
            .or(image.topic_by_id(entry.topic_id));
        (
            topic.map_or(0, |topic| topic.partition_count()),
            entry.topic_id,
        )
    }

    fn results(response: &Self::Response) -> impl Iterator<Item = (&str, Uuid, i16)> {
        let results = response.responses.iter();
        results.map(|it| {
            (
                it.name.as_deref().unwrap_or_default(),
                it.topic_id,
                it.error_code,
            )
        })
    }
}
