//! Many idempotent producers, each of which has written one batch.

use super::{
    node::Node,
    steps::{Outcome, ensure, median_time, one_record, retry, timed, write},
    table::Figures,
    wire::{self, Pipeline, Request},
};
use crate::bench::protocol::{Fields, produce_request, with_producer};

const TOPIC: &str = "produced";
/// A partition of Ottla tracks at most 65,536 producers, and a million must fit.
const PARTITIONS: usize = 20;
const VALUE_BYTES: usize = 10;
/// Its request has the fields of version 3. Up to version 7 Ottla reads the original of each
/// duplicate from the log, which current clients do not cause.
const PRODUCE_VERSION: i16 = 8;

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    node.create_topic(TOPIC, PARTITIONS)?;
    let steady_id = retry(|| producer_ids(node.address(), 1))?[0];
    node.set_baseline();
    let mut ids = Vec::new();
    let allocated = timed(|| producer_ids(node.address(), count).map(|it| ids = it))?;
    figures.add("InitProducerId for each, ms", allocated);
    ids.sort_unstable();
    let is_unique = ids.is_sorted_by(|a, b| a < b) && !ids.contains(&steady_id);
    ensure(is_unique, || "a producer id was issued twice".into())?;

    let batch = one_record(VALUE_BYTES);
    let requests = Vec::from_iter(ids.chunks(PARTITIONS).map(|it| produce(&batch, it, 0)));
    let mut offsets = Vec::new();
    let written = timed(|| send(node.address(), &requests).map(|it| offsets = it))?;
    figures.add("a write from each, ms", written);
    node.measure_beside(count, figures)?;
    let mut connection = wire::connect(node.address())?;
    let idempotent = median_time(|sequence| {
        let request = produce(&batch, &[steady_id], sequence as i32);
        base_offsets(wire::call(&mut connection, &request)?).map(drop)
    });
    figures.add("one idempotent write among them, median ms", idempotent?);

    // A recognized duplicate gets the offset of the original.
    let verify = |address: &str| {
        let repeated = send(address, &requests)?;
        let kept = offsets
            .iter()
            .zip(&repeated)
            .filter(|(a, b)| a == b)
            .count();
        ensure(kept == count, || {
            format!("{kept} of {count} duplicates were recognized")
        })
    };
    figures.add(
        "a duplicate from each, ms",
        timed(|| verify(node.address()))?,
    );
    node.measure_restarts(
        figures,
        |address| write(address, TOPIC, 1).map(drop),
        verify,
    )
}

/// Sends InitProducerId v2 `count` times.
fn producer_ids(address: &str, count: usize) -> Outcome<Vec<i64>> {
    // No transactional id, so the transaction timeout is unused.
    let request = Request::new(22, 2).null().int32(60_000).frame();
    let mut ids = Vec::new();
    Pipeline::open(address)?.exchange(&vec![&request[..]; count], |_, mut response| {
        response.expect_success()?;
        ids.push(response.number(8)?);
        Ok(())
    })?;
    Ok(ids)
}

/// A request in which each of the producers `ids` writes `batch` to its own partition.
fn produce(batch: &[u8], ids: &[i64], sequence: i32) -> Vec<u8> {
    let batches = Vec::from_iter(ids.iter().map(|id| with_producer(batch, *id, sequence)));
    let batches = Vec::from_iter((0..).zip(batches.iter().map(Vec::as_slice)));
    let mut request = produce_request(TOPIC, &batches);
    request[6..8].copy_from_slice(&PRODUCE_VERSION.to_be_bytes());
    request
}

/// Sends Produce requests. Returns the offsets of their batches, by request and partition.
fn send(address: &str, requests: &[Vec<u8>]) -> Outcome<Vec<i64>> {
    let mut offsets = Vec::new();
    Pipeline::open(address)?.exchange(requests, |_, response| {
        offsets.extend(base_offsets(response)?);
        Ok(())
    })?;
    Ok(offsets)
}

fn base_offsets(mut response: Fields<'_>) -> Outcome<Vec<i64>> {
    let mut offsets = vec![-1; response.partitions()? as usize];
    for _ in 0..offsets.len() {
        let offset = offsets.get_mut(response.number(4)? as usize);
        response.error_code()?;
        *offset.ok_or("unknown partition in a Produce response")? = response.number(8)?;
        // The log append time, the log start offset, no record errors, and the error message.
        response.take(20)?;
        response.items(2, 1)?;
    }
    Ok(offsets)
}
