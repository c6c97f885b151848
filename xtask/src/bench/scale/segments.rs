//! One partition with many segments of 1 GiB. They are the sparse files of [`stored`].

use super::{
    node::Node,
    steps::{Outcome, ensure, timed},
    table::Figures,
};
use crate::bench::{clients::TOPIC, contenders::Contender, stored};

/// The titles of the results of [`stored::operations`].
const OPERATIONS: [&str; 4] = [
    "fetch of the newest record, median ms",
    "fetch of an old record, median ms",
    "lookup by timestamp, median ms",
    "append, median ms",
];

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    let segments = count as u32;
    node.create_topic(TOPIC, 1)?;
    // The baseline is that of a restarted broker, like the one that is measured.
    node.stop()?;
    node.start_again(ends_at(0))?;
    node.set_baseline();
    node.stop()?;
    let end = stored::write_segments(&node.broker.data, segments)?;
    figures.add("first start, ms", node.start_again(ends_at(end))?);
    let verify = |address: &str| -> Outcome { Ok(stored::fetch_from_each(address, segments)?) };
    let fetched = timed(|| verify(node.address()))?;
    figures.add("a fetch from every segment, ms", fetched);
    for (step, (_, median)) in OPERATIONS
        .into_iter()
        .zip(stored::operations(node.address())?)
    {
        figures.add(step, median);
    }
    node.measure_beside(count, figures)?;

    let probe = ends_at(stored::end_offset(node.address())?);
    if node.contender == Contender::Ottla {
        return node.measure_restarts(figures, probe, verify);
    }
    // After a kill, Kafka would verify the checksum of the last segment's sparse batch.
    figures.skip("restart after a kill, ms");
    figures.add("clean stop, ms", timed(|| node.stop())?);
    figures.add("restart after that, ms", node.start_again(probe)?);
    verify(node.address())
}

/// A check that the partition's high watermark is `expected`.
fn ends_at(expected: i64) -> impl Fn(&str) -> Outcome {
    move |address| {
        let end = stored::end_offset(address)?;
        ensure(end == expected, || {
            format!("the log ends at {end} instead of {expected}")
        })
    }
}
