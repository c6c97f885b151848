//! The metrics of tiered storage, read at scrape time.

use std::sync::atomic::{AtomicU64, Ordering};

use ottla_core::partition::LossAlert;
use ottla_io::Io;

use super::{Exposition, exposition::labels};
use crate::storage::{Operation, Storage};

pub(crate) fn write<I: Io>(storage: &Storage<I>, out: &mut Exposition) {
    let Some(remote) = storage.remote() else {
        return;
    };
    let totals = Operation::ALL.map(|operation| {
        let counters = remote.store.counters(operation);
        let totals: [&AtomicU64; 3] = [&counters.requests, &counters.errors, &counters.bytes];
        (
            labels(&[("operation", operation.name())]),
            totals.map(|it| it.load(Ordering::Relaxed)),
        )
    });
    let families = [
        ("ottla_remote_requests", "Requests to the object store"),
        (
            "ottla_remote_errors",
            "Failed requests to the object store, and damaged objects",
        ),
        (
            "ottla_remote_transferred_bytes",
            "Bytes read from or written to the object store",
        ),
    ];
    for (index, (name, help)) in families.into_iter().enumerate() {
        let mut family = out.counters(name, help);
        totals
            .iter()
            .for_each(|(labels, totals)| family.add(labels, totals[index]));
    }
    let (mut segments, mut bytes, mut lag_bytes) = (0, 0, 0);
    for status in storage.iter().iter().filter_map(|it| it.remote_status()) {
        segments += status.segments;
        bytes += status.bytes;
        lag_bytes += status.lag_bytes;
    }
    out.gauge(
        "ottla_remote_log_segments",
        "Remote segments of the partitions that this broker leads",
        segments,
    );
    out.gauge(
        "ottla_remote_log_size_bytes",
        "Size of those remote segments",
        bytes,
    );
    out.gauge(
        "ottla_remote_copy_lag_bytes",
        "Size of the sealed local segments that await their upload",
        lag_bytes,
    );
    out.gauge(
        "ottla_remote_cache_bytes",
        "Memory that holds remote records",
        remote.cache_size(),
    );
    write_alerts(storage, out);
}

fn write_alerts<I: Io>(storage: &Storage<I>, out: &mut Exposition) {
    let alerts = storage.loss_alerts();
    let count = |alert| alerts.values().filter(|it| **it == alert).count();
    out.gauge(
        "ottla_remote_stopped_partitions",
        "Partitions whose leader on this broker has stopped tiering",
        count(LossAlert::TieringStopped),
    );
    out.gauge(
        "ottla_remote_gap_partitions",
        "Partitions that this broker leads, and whose remote log has a gap",
        count(LossAlert::RemoteGap),
    );
}
