//! The metrics that clients have pushed (KIP-714).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::{limits::TELEMETRY_THREADS_MAX, telemetry::Telemetry, time::Instant};
use tokio::sync::Semaphore;

use super::{Exposition, exposition::labels};

/// A broker's [`Telemetry`] machine. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ClientMetrics {
    machine: Arc<Mutex<Telemetry>>,
    /// The threads that decompress and parse pushes.
    pub(crate) threads: Arc<Semaphore>,
}

impl ClientMetrics {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            machine: Arc::new(Mutex::new(Telemetry::new(max_bytes))),
            threads: Arc::new(Semaphore::new(TELEMETRY_THREADS_MAX)),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Telemetry> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The prefix `kafka_client_` keeps a client from forging a metric of the broker.
    pub(crate) fn write(&self, now: Instant, out: &mut Exposition) {
        let mut machine = self.lock();
        let reports: Vec<_> = machine.reports(now).collect();
        let (instances, dropped) = (machine.instance_count(), machine.dropped_points());
        drop(machine);
        let help = "Client instances whose telemetry state this broker holds";
        out.gauge("ottla_client_instances", help, instances);
        let help = "Pushed data points that exceeded a limit or were not single numbers";
        out.counter("ottla_client_dropped_points", help, dropped);
        let mut families = BTreeMap::new();
        let mut conflicts = 0;
        let mut info = out.gauges("ottla_client_info", "The clients that push metrics");
        for (id, report) in &reports {
            let instance = labels(&[("client_instance_id", &id.to_string())]);
            info.add(
                &format!("{instance},{},{}", report.client_id, report.details),
                1,
            );
            for (series, value) in &report.values {
                let family = families.entry(series.name.as_str());
                let (is_counter, lines) = family.or_insert((series.is_counter, Vec::new()));
                let comma = if series.labels.is_empty() { "" } else { "," };
                match *is_counter == series.is_counter {
                    true => lines.push((
                        format!("{instance},{}{comma}{}", report.client_id, series.labels),
                        *value,
                    )),
                    false => conflicts += 1,
                }
            }
        }
        out.omit("client_metric_type", conflicts);
        for (name, (is_counter, lines)) in families {
            let (name, help) = (format!("kafka_client_{name}"), "Pushed by clients");
            let mut family = match is_counter {
                true => out.counters(&name, help),
                false => out.gauges(&name, help),
            };
            for (labels, value) in lines {
                family.add(&labels, value);
            }
        }
    }
}
