//! The settings of a scenario's clients, with Kafka's keys. A key that is absent keeps the
//! simulator's value, which is often random.

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use ottla_client::{consumer::ConsumerConfig, producer::ProducerConfig};

use super::Workload;

/// Keys and their values.
pub(crate) type ClientSettings = BTreeMap<String, String>;

fn parse<T: FromStr>(key: &str, value: &str) -> Result<T, String> {
    value
        .parse()
        .map_err(|_| format!("{value:?} is not a valid value of {key}"))
}

fn positive(key: &str, value: &str) -> Result<i32, String> {
    Some(parse(key, value)?)
        .filter(|it| *it > 0)
        .ok_or_else(|| format!("{key} is {value}; expected at least 1"))
}

fn timeout(key: &str, value: &str) -> Result<Duration, String> {
    positive(key, value).map(|it| Duration::from_millis(it as u64))
}

pub(crate) fn configure_producer(
    config: &mut ProducerConfig,
    settings: &ClientSettings,
) -> Result<(), String> {
    for (key, value) in settings {
        match key.as_str() {
            "batch.size" => config.batch_size = positive(key, value)? as usize,
            "compression.type" => {
                config.compression = parse(key, value)
                    .map_err(|it| it + "; expected none, gzip, snappy, lz4 or zstd")?
            }
            "delivery.timeout.ms" => config.delivery_timeout = timeout(key, value)?,
            "linger.ms" => config.linger = Duration::from_millis(parse::<u32>(key, value)?.into()),
            "request.timeout.ms" => config.client.request_timeout = timeout(key, value)?,
            _ => {
                return Err(format!(
                    "unknown key {key:?}; expected batch.size, compression.type, delivery.timeout.ms, linger.ms or request.timeout.ms"
                ));
            }
        }
    }
    Ok(())
}

pub(crate) fn configure_member(
    config: &mut ConsumerConfig,
    settings: &ClientSettings,
) -> Result<(), String> {
    for (key, value) in settings {
        match key.as_str() {
            "fetch.max.wait.ms" => config.fetch_max_wait = timeout(key, value)?,
            "fetch.min.bytes" => config.fetch_min_bytes = positive(key, value)?,
            "heartbeat.interval.ms" => config.heartbeat_interval = timeout(key, value)?,
            "max.partition.fetch.bytes" => config.max_partition_fetch_bytes = positive(key, value)?,
            "max.poll.interval.ms" => config.max_poll_interval = timeout(key, value)?,
            "max.poll.records" => config.max_poll_records = positive(key, value)? as usize,
            "session.timeout.ms" => config.session_timeout = timeout(key, value)?,
            _ => {
                return Err(format!(
                    "unknown key {key:?}; expected fetch.max.wait.ms, fetch.min.bytes, heartbeat.interval.ms, max.partition.fetch.bytes, max.poll.interval.ms, max.poll.records or session.timeout.ms"
                ));
            }
        }
    }
    Ok(())
}

impl Workload {
    pub(super) fn check_client_settings(&self) -> Result<(), (&'static str, String)> {
        let needs = |settings: &ClientSettings, clients| match settings.is_empty() || clients > 0 {
            true => Ok(()),
            false => Err("the workload has no such client".to_owned()),
        };
        configure_producer(&mut ProducerConfig::default(), &self.producer_config)
            .and(needs(
                &self.producer_config,
                self.producers + self.plain_producers,
            ))
            .map_err(|it| ("workload.producer_config", it))?;
        configure_member(&mut ConsumerConfig::default(), &self.member_config)
            .and(needs(&self.member_config, self.members))
            .map_err(|it| ("workload.member_config", it))
    }

    /// How much longer the group may wait for a lost member with the scenario's own timeouts.
    pub(crate) fn extra_rebalance_time(&self) -> Duration {
        let keys = ["session.timeout.ms", "max.poll.interval.ms"].into_iter();
        keys.filter_map(|key| timeout(key, self.member_config.get(key)?).ok())
            .sum()
    }
}
