//! `records.search`: reads a topic and streams the matching records as lines of JSON.
//!
//! A line is `{"record"}`, `{"progress"}` or `{"warning"}`; the last is `{"done"}` or `{"error"}`.
//! The client cancels a scan by closing the connection. A scan joins no group and commits nothing.

mod payload;
mod scan;
mod search;
mod tail;

use std::{collections::BTreeMap, convert::Infallible, ops::Range, slice, sync::Arc};

use axum::{
    body::Body,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::{future::join, stream};
use ottla_client::{IsolationLevel, OffsetSpec, TopicPartition};
use ottla_io::{Clock, Spawn};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};

use self::scan::Scan;
use super::{
    api::{Long, usage},
    error::ApiError,
    identity::Identity,
};

/// Each scan holds connections, fetched batches and matches. In a broker, it also uses its CPU.
const SCANS_MAX: usize = 8;

/// Lines waiting for a slow browser. The scan pauses when the queue is full.
const QUEUED_LINES_MAX: usize = 16;

/// More rows than a person reads. The browser can continue a search.
const RECORDS_MAX: usize = 500;

/// Longer than any text that a person searches for.
const TEXT_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Start {
    /// Backwards from the end of each partition.
    Newest,
    Oldest,
    Offset(Long),
    Timestamp(Long),
    /// Records that arrive from now on.
    Live,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Request {
    topic: String,
    partition: Option<i32>,
    start: Start,
    /// Selects records whose key, value or headers contain this text, in any case.
    #[serde(default)]
    text: String,
    limit: usize,
    /// `read_committed`.
    #[serde(default)]
    committed: bool,
    /// Do not truncate the record. It needs a limit of 1.
    #[serde(default)]
    whole: bool,
    /// The `remaining` ranges of an earlier search, to continue it.
    remaining: Option<BTreeMap<i32, (Long, Long)>>,
}

impl Request {
    fn validate(&self) -> Result<(), ApiError> {
        let limit = if self.whole { 1 } else { RECORDS_MAX };
        if !(1..=limit).contains(&self.limit) {
            return Err(ApiError::invalid(format!("the limit must be 1 to {limit}")));
        }
        if self.text.len() > TEXT_BYTES_MAX {
            let message = format!("the search text exceeds {TEXT_BYTES_MAX} bytes");
            return Err(ApiError::invalid(message));
        }
        match self.start {
            Start::Offset(Long(..0)) | Start::Timestamp(Long(..0)) => {
                Err(ApiError::invalid("the start must not be negative"))
            }
            _ => Ok(()),
        }
    }

    fn isolation(&self) -> IsolationLevel {
        match self.committed {
            true => IsolationLevel::ReadCommitted,
            false => IsolationLevel::ReadUncommitted,
        }
    }
}

/// The offsets to read in each partition.
type Ranges = BTreeMap<TopicPartition, Range<i64>>;

pub(super) struct Scans(Arc<Semaphore>);

impl Scans {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(SCANS_MAX)))
    }

    pub(super) async fn start(
        &self,
        identity: Arc<Identity>,
        request: Request,
    ) -> Result<Response, ApiError> {
        request.validate()?;
        let slot = Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            let message = format!("the limit of {SCANS_MAX} searches and live tails is reached");
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
        })?;
        let (ranges, unavailable) = ranges(&identity, &request).await?;
        let (lines, mut receiver) = mpsc::channel(QUEUED_LINES_MAX);
        let io = identity.target.io.clone();
        let is_live = request.start == Start::Live;
        let limits = if is_live {
            tail::LIMITS
        } else {
            search::LIMITS
        };
        let mut scan = Scan::new(identity, request, ranges.len(), limits, lines.clone())?;
        let work = async move {
            if unavailable > 0 {
                let text = format!("Partitions skipped because of no leader: {unavailable}");
                scan.send(json!({"warning": text})).await;
            }
            let result = match is_live {
                true => tail::run(&mut scan, ranges).await,
                false => search::run(&mut scan, ranges).await,
            };
            scan.send(result.unwrap_or_else(|error| json!({"error": error.to_string()})))
                .await;
        };
        // The scan enforces its own time limit, unless a browser that stops reading blocks it.
        let timeout = io.sleep(limits.time * 2);
        let task = async move {
            tokio::select! {
                biased;
                () = lines.closed() => {}
                () = timeout => {}
                () = work => {}
            }
            drop(slot);
        };
        io.spawn_detached("console-scan", Box::pin(task));
        let body = stream::poll_fn(move |cx| {
            let line = receiver.poll_recv(cx);
            line.map(|line| line.map(Ok::<String, Infallible>))
        });
        let content_type = [(header::CONTENT_TYPE, "application/x-ndjson")];
        Ok((content_type, Body::from_stream(body)).into_response())
    }
}

/// The range of each selected partition, and the number of partitions that are unavailable.
async fn ranges(identity: &Identity, request: &Request) -> Result<(Ranges, usize), ApiError> {
    let topic = usage::describe_topic(identity, &request.topic).await?;
    let selected = usage::select_partitions(&topic, request.partition)?;
    let mut online = usage::online(slice::from_ref(&topic));
    online.retain(|it| request.partition.is_none_or(|only| only == it.partition));
    let first = match request.start {
        Start::Timestamp(Long(time)) => OffsetSpec::AtTimestamp(time),
        Start::Live => OffsetSpec::Latest,
        _ => OffsetSpec::Earliest,
    };
    let at = |spec| usage::isolated_offsets(identity, &online, spec, request.isolation());
    let (starts, ends) = join(at(first), at(OffsetSpec::Latest)).await;
    let mut ranges = Ranges::new();
    for (key, start) in starts {
        let Some(&end) = ends.get(&key) else { continue };
        let mut range = match request.start {
            Start::Offset(Long(offset)) => offset.max(start)..end,
            // No record is as recent as the timestamp.
            _ if start < 0 => end..end,
            _ => start..end,
        };
        if let Some(remaining) = &request.remaining {
            let left = remaining.get(&key.partition);
            let (from, to) = left.map_or((end, end), |it| (it.0.0, it.1.0));
            range = range.start.max(from)..range.end.min(to);
        }
        ranges.insert(key, range);
    }
    if ranges.is_empty() {
        return Err(ApiError::upstream(
            "no selected partition has a reachable leader",
        ));
    }
    let unavailable = selected.len() - ranges.len();
    Ok((ranges, unavailable))
}
