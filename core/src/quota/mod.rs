//! Client quotas (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612).
//!
//! [`ClientLimits`] finds the quotas of a client in the metadata image. [`Usage`] measures clients
//! against them and returns throttle times. The driver reports a throttle time in the response, and
//! starts no request of that connection until it has passed (KIP-219).

mod meters;
#[cfg(test)]
mod tests;

use alloc::{string::ToString as _, vec::Vec};
use core::{net::IpAddr, time::Duration};

use ottla_wire::Str;

use self::meters::Meters;
pub use self::meters::Window;
use crate::{
    limits::{QUOTA_CLIENT_ID_BYTES_MAX, QUOTA_DEBT_MAX},
    metadata::MetadataImage,
    time::Instant,
};

/// The entity type of a principal's name.
pub const USER: &str = "user";
/// The entity type of a `client.id`.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of an address. It cannot be combined with the others.
pub const IP: &str = "ip";

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum QuotaKind {
    /// Bytes of Produce requests per second.
    Produce,
    /// Bytes of Fetch responses per second.
    Fetch,
    /// Processing time, in percent of one thread.
    Request,
    /// Partitions created or deleted per second.
    Mutation,
    /// New connections per second, from one address.
    Connection,
}

impl QuotaKind {
    /// The kinds that apply to users and client ids.
    pub const OF_CLIENTS: [Self; 4] = [Self::Produce, Self::Fetch, Self::Request, Self::Mutation];

    /// The quota's key in AlterClientQuotas.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Mutation => "controller_mutation_rate",
            Self::Connection => "connection_creation_rate",
        }
    }
}

/// The clients that share a quota: the kind, and the user or address and the client id, where the
/// quota's entity has them.
type MeterKey = (QuotaKind, Option<Str>, Option<Str>);

/// A quota that applies to a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    key: MeterKey,
    per_second: f64,
}

impl Limit {
    /// The connection quota of an address: its own, or else the default.
    #[must_use]
    pub fn of_address(image: &MetadataImage, address: IpAddr) -> Option<Self> {
        let address = address.to_canonical();
        let kind = QuotaKind::Connection;
        let value = |name| {
            let values = image.quotas_of(&[(Str::from_static(IP), name)])?;
            values.get(kind.key()).copied()
        };
        let name = Some(Str::from(address.to_string()));
        // An IPv6 address has several spellings.
        let respelled = || {
            let mut quotas = image.client_quotas().filter(|_| address.is_ipv6());
            quotas.find_map(|(entity, key, value)| {
                let named = entity.first()?.1.as_ref()?.parse();
                (*key == *kind.key() && named == Ok(address)).then_some(value)
            })
        };
        let per_second = value(name.clone()).or_else(respelled).or(value(None))?;
        let key = (kind, name, None);
        Some(Self { key, per_second })
    }

    /// The amount that the quota allows in `time`.
    fn allowance(&self, time: Duration) -> f64 {
        time.as_secs_f64() * self.per_second
    }

    /// How long the quota takes to allow `excess`. The maximum is what a response can report.
    fn time_for(&self, excess: f64) -> Duration {
        let ms = excess / self.per_second * 1000.0 + 0.5;
        Duration::from_millis((ms as i32).max(0).unsigned_abs().into())
    }
}

/// The quotas of one user and client id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientLimits([Option<Limit>; 4]);

impl ClientLimits {
    /// Finds each quota at the most specific of Kafka's eight levels: the user, the default user,
    /// and then no user, each with the client id, the default client id, and no client id.
    #[must_use]
    pub fn resolve(image: &MetadataImage, user: &Str, client_id: &Str) -> Self {
        let (mut limits, mut entity) = (Self::default(), Vec::with_capacity(2));
        let levels = |name: &Str| [Some(Some(name.clone())), Some(None), None];
        for user_level in levels(user) {
            for client_level in levels(client_id) {
                let shares = (user_level.is_some(), client_level.is_some());
                entity.clear();
                entity.extend(client_level.map(|name| (Str::from_static(CLIENT_ID), name)));
                entity.extend(
                    user_level
                        .clone()
                        .map(|name| (Str::from_static(USER), name)),
                );
                let Some(values) = image.quotas_of(&entity) else {
                    continue;
                };
                for (limit, kind) in limits.0.iter_mut().zip(QuotaKind::OF_CLIENTS) {
                    if let (None, Some(&per_second)) = (&limit, values.get(kind.key())) {
                        let client_id = shares.1.then(|| truncated(client_id));
                        let key = (kind, shares.0.then(|| user.clone()), client_id);
                        *limit = Some(Limit { key, per_second });
                    }
                }
            }
        }
        limits
    }

    /// The quota of a kind, if the client has one.
    #[must_use]
    pub fn get(&self, kind: QuotaKind) -> Option<&Limit> {
        self.0.get(kind as usize)?.as_ref()
    }
}

fn truncated(client_id: &Str) -> Str {
    match client_id.len() <= QUOTA_CLIENT_ID_BYTES_MAX {
        true => client_id.clone(),
        false => client_id[..client_id.floor_char_boundary(QUOTA_CLIENT_ID_BYTES_MAX)].into(),
    }
}

/// What the clients of one node have used of their quotas.
#[derive(Debug)]
pub struct Usage {
    window: Window,
    mutation_window: Window,
    meters: Meters,
}

impl Usage {
    /// The windows are those of `quota.window.*` and `controller.quota.window.*`.
    #[must_use]
    pub fn new(window: Window, mutation_window: Window) -> Self {
        Self {
            window,
            mutation_window,
            meters: Meters::default(),
        }
    }

    /// Returns the excess over the burst, which is negative while the client is within its quota.
    fn record(&mut self, now: Instant, limit: &Limit, amount: f64, debt_max: Duration) -> f64 {
        let burst = self.window.burst();
        let missing = self
            .meters
            .take(now, limit, amount, burst.saturating_add(debt_max));
        missing - limit.allowance(burst)
    }

    /// Records bytes, and returns the time until the client's rate is back at its quota.
    pub fn record_bytes(&mut self, now: Instant, limit: &Limit, bytes: usize) -> Duration {
        limit.time_for(self.record(now, limit, bytes as f64, QUOTA_DEBT_MAX))
    }

    /// Records processing time. As in Kafka, the throttle time is at most one sample long.
    pub fn record_time(&mut self, now: Instant, limit: &Limit, time: Duration) -> Duration {
        let (percent_seconds, sample) = (time.as_secs_f64() * 100.0, self.window.sample);
        limit
            .time_for(self.record(now, limit, percent_seconds, sample))
            .min(sample)
    }

    /// The bytes that the client may still use without being throttled. Limiting a fetch to them
    /// keeps its throttle time short.
    pub fn available_bytes(&mut self, now: Instant, limit: &Limit) -> usize {
        -self.record(now, limit, 0.0, QUOTA_DEBT_MAX) as usize
    }

    /// Records a new connection.
    ///
    /// # Errors
    /// The delay before the connection must be closed. Such a connection does not count.
    pub fn admit_connection(&mut self, now: Instant, limit: &Limit) -> Result<(), Duration> {
        let excess = self.record(now, limit, 0.0, Duration::ZERO) + 1.0;
        if excess > 0.0 {
            return Err(limit.time_for(excess).min(self.window.sample));
        }
        self.record(now, limit, 1.0, Duration::ZERO);
        Ok(())
    }

    /// Charges `partitions` mutations, or refunds them if the number is negative. Returns the time
    /// until the client may mutate again. A client without debt may incur any debt.
    pub fn record_mutations(&mut self, now: Instant, limit: &Limit, partitions: f64) -> Duration {
        let missing = self.meters.take(now, limit, partitions, Duration::MAX);
        limit.time_for(missing - limit.allowance(self.mutation_window.length()))
    }
}
