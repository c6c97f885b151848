//! The time of an operator's tools: `ottla cluster health`, a metrics scrape and the console.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use serde_json::Value;

use super::{
    steps::{Outcome, ensure, retry, timed},
    table::Figures,
};
use crate::{
    bench::{contenders::Contender, many_partitions::STEP_TIMEOUT, report::median},
    broker::{self, program},
    process::output,
};

/// Each page is loaded this often, and the median is reported.
const LOADS: usize = 3;

/// The HTTP listeners of an Ottla broker.
pub(super) struct Listeners {
    metrics: String,
    console: String,
}

impl Listeners {
    /// Picks free ports. Returns `None` for a system that has no such listeners.
    pub(super) fn of(contender: Contender) -> Outcome<Option<Self>> {
        let (metrics, console) = (broker::address()?, broker::address()?);
        Ok((contender == Contender::Ottla).then_some(Self { metrics, console }))
    }

    pub(super) fn settings(&self) -> [String; 2] {
        [
            format!("ottla.metrics.listeners={}", self.metrics),
            format!("ottla.console.listeners={}", self.console),
        ]
    }

    pub(super) fn wait_until_ready(&self) -> Outcome {
        retry(|| http(&self.metrics, "GET /ready", "")).map(drop)
    }

    fn scrape(&self) -> Outcome {
        let text = http(&self.metrics, "GET /metrics", "")?;
        ensure(text.ends_with("# EOF\n"), || "incomplete metrics".into())
    }

    /// Calls one of the console's operations without parameters.
    fn call(&self, operation: &str) -> Outcome<Value> {
        let body = http(&self.console, &format!("POST /api/{operation}"), "{}")?;
        Ok(serde_json::from_str(&body)?)
    }

    fn overview(&self) -> Outcome {
        let health = self.call("cluster.health")?;
        ensure(health["healthy"] == true, || {
            format!("the console reports {}", health["problems"])
        })?;
        ensure_complete(&self.call("cluster.activity")?["topics"], "endOffsets")
    }

    fn topic_list(&self) -> Outcome {
        ensure_complete(&self.call("topics.list")?["rows"], "records")
    }

    pub(super) fn group_list(&self, groups: usize) -> Outcome {
        let total = &self.call("groups.list")?["total"];
        ensure(total == groups, || {
            format!("the console lists {total} of {groups} groups")
        })
    }
}

/// The console leaves out a figure whose lookup failed, and such a page must not count as loaded.
fn ensure_complete(rows: &Value, field: &str) -> Outcome {
    let rows = rows.as_array().filter(|it| !it.is_empty());
    let rows = rows.ok_or("the console lists no topics")?;
    match rows.iter().find(|row| row[field].is_null()) {
        Some(row) => Err(format!("the console shows no {field} in {row}").into()),
        None => Ok(()),
    }
}

/// Times the tools on the healthy cluster of the broker at `address`.
pub(super) fn measure(
    address: &str,
    listeners: Option<&Listeners>,
    figures: &mut Figures,
) -> Outcome {
    let health = || output(program().args(["cluster", "health", "-b", address]));
    figures.add("`ottla cluster health`, ms", timed(|| Ok(health()?))?);
    let mut add = |step, load: fn(&Listeners) -> Outcome| page(step, listeners, figures, load);
    add("metrics scrape, ms", Listeners::scrape)?;
    add("console overview, ms", Listeners::overview)?;
    add("console topic list, ms", Listeners::topic_list)
}

/// Times `load`, or skips the step if the system has no listeners.
pub(super) fn page(
    step: &'static str,
    listeners: Option<&Listeners>,
    figures: &mut Figures,
    load: impl Fn(&Listeners) -> Outcome,
) -> Outcome {
    match listeners {
        Some(listeners) => {
            let times = (0..LOADS).map(|_| timed(|| load(listeners)));
            figures.add(step, median(times.collect::<Outcome<_>>()?));
        }
        None => figures.skip(step),
    }
    Ok(())
}

/// Returns the body of a successful response. With HTTP/1.0 it is not chunked.
fn http(address: &str, method_and_path: &str, body: &str) -> Outcome<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(STEP_TIMEOUT))?;
    let request = format!(
        "{method_and_path} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.split(' ').nth(1).unwrap_or("no response");
    ensure(status == "200", || {
        format!("{method_and_path}: {status} {body}")
    })?;
    Ok(body.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn page_with_a_missing_figure_is_incomplete() {
        let is_complete = |rows| ensure_complete(&rows, "records").is_ok();
        assert!(is_complete(json!([{"records": "0"}])));
        assert!(!is_complete(json!([{"records": "0"}, {"records": null}])));
        assert!(!is_complete(json!([])));
    }
}
