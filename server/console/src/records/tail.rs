//! A live tail: sends matching records as they arrive.

use std::time::Duration;

use ottla_client::consumer::ConsumerError;
use serde_json::{Value, json};

use super::{
    Ranges,
    scan::{Limits, Scan},
};

/// A forgotten tab must not read a busy topic forever.
pub(super) const LIMITS: Limits = Limits {
    time: Duration::from_secs(30 * 60),
    bytes: 1 << 30,
    wait: Duration::from_millis(250),
};

/// More than a person can read. Further matches within the second are only counted.
const RECORDS_PER_SECOND_MAX: usize = 200;

/// Returns the last line.
pub(super) async fn run(scan: &mut Scan, ranges: Ranges) -> Result<Value, ConsumerError> {
    scan.consumer.assign(ranges.keys().cloned());
    for (partition, range) in &ranges {
        scan.consumer.seek(partition, range.end)?;
    }
    scan.report_progress().await;
    let (mut second, mut sent) = (scan.now(), 0);
    loop {
        let records = scan.poll().await?;
        if let Some(reason) = scan.exceeded() {
            return Ok(json!({"done": {"reason": reason, "remaining": {}}}));
        }
        if scan.now().since(second) >= Duration::from_secs(1) {
            (second, sent) = (scan.now(), 0);
        }
        for record in records {
            if !scan.inspect(&record) {
                continue;
            }
            if sent < RECORDS_PER_SECOND_MAX {
                sent += 1;
                scan.send_line(scan.line_of(&record)).await;
            } else {
                scan.skipped += 1;
            }
        }
    }
}
