//! `--metrics HOST:PORT`: serves the load's progress to Prometheus at `/metrics`.

use std::{fmt::Write as _, io, sync::atomic::Ordering::Relaxed};

use axum::{Router, http::header, routing::get};
use ottla_client::load::{PartitionProgress, Progress};
use ottla_io::{Spawn as _, real::RealIo};

/// The Prometheus text exposition format.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A per-partition metric.
struct Metric {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    of: fn(&PartitionProgress) -> i128,
}

const METRICS: [Metric; 6] = [
    Metric {
        name: "ottla_load_records_total",
        kind: "counter",
        help: "Records in committed data files, without dead letters.",
        of: |partition| partition.records.load(Relaxed).into(),
    },
    Metric {
        name: "ottla_load_bytes_total",
        kind: "counter",
        help: "Bytes in committed data files.",
        of: |partition| partition.bytes.load(Relaxed).into(),
    },
    Metric {
        name: "ottla_load_files_total",
        kind: "counter",
        help: "Committed data files.",
        of: |partition| partition.files.load(Relaxed).into(),
    },
    Metric {
        name: "ottla_load_set_aside_total",
        kind: "counter",
        help: "Invalid records written to _dead.",
        of: |partition| partition.set_aside.load(Relaxed).into(),
    },
    Metric {
        name: "ottla_load_offset",
        kind: "gauge",
        help: "The loaded offset (exclusive); -1 until known.",
        of: |partition| partition.loaded.load(Relaxed).into(),
    },
    Metric {
        name: "ottla_load_lag",
        kind: "gauge",
        help: "Records that are left to read.",
        of: |partition| partition.lag().into(),
    },
];

/// Listens on `address` until the process ends.
#[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
pub(crate) async fn serve(io: &RealIo, address: &str, progress: Progress) -> io::Result<()> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    let respond = move || {
        let text = text(&progress);
        async move { ([(header::CONTENT_TYPE, CONTENT_TYPE)], text) }
    };
    let router = Router::new().route("/metrics", get(respond));
    io.spawn_detached(
        "metrics",
        Box::pin(async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!(%error, "the metrics server failed");
            }
        }),
    );
    Ok(())
}

/// Renders the metrics. Topic names never need escaping.
fn text(progress: &Progress) -> String {
    let partitions = progress.partitions();
    let mut text = String::new();
    for Metric {
        name,
        kind,
        help,
        of,
    } in &METRICS
    {
        // Writing to a string does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (partition, progress) in &partitions {
            let (topic, number) = (&partition.topic, partition.partition);
            let value = of(progress);
            let _ = writeln!(
                text,
                "{name}{{topic=\"{topic}\",partition=\"{number}\"}} {value}"
            );
        }
    }
    text
}
