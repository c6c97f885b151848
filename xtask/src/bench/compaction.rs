//! Measures one pass of the log cleaner, after a smaller pass that warms the broker up.

use std::{process::Command, slice};

use super::{
    report::Sample,
    rows::scaled,
    run::{Bench, Measurement},
};
use crate::{
    broker::Broker,
    process::{Failure, output, root},
};

/// 1 GB of records, with a million keys.
pub(super) const RECORDS: u64 = 5_000_000;

impl Bench {
    /// Runs an action of `compaction_bench.py` on a topic.
    pub(super) fn compaction_script(
        &self,
        broker: &Broker,
        [action, topic]: [&str; 2],
        words: &[&str],
    ) -> Result<String, Failure> {
        let mut python = Command::new(self.paths.installed().join("venv/bin/python"));
        python.arg(root().join("xtask/interop/python/compaction_bench.py"));
        output(python.args([action, &broker.address, topic]).args(words))
    }

    pub(super) fn compaction(&self, broker: &Broker, codec: &str) -> Result<Sample, Failure> {
        let script =
            |action, topic, words: &[&str]| self.compaction_script(broker, [action, topic], words);
        let fill = |topic, records| {
            script(
                "fill",
                topic,
                &[codec, &scaled(records, self.scale).to_string()],
            )
        };
        let compact = |topic| script("compact", topic, &[&broker.data.to_string_lossy()]);
        fill("warm-up", RECORDS / 4)?;
        compact("warm-up")?;
        fill("measured", RECORDS)?;
        rustix::fs::sync();
        self.measure_usage(slice::from_ref(broker), || {
            let printed = compact("measured")?;
            match printed
                .split_whitespace()
                .flat_map(str::parse)
                .collect::<Vec<f64>>()[..]
            {
                [figure, p99] => Ok(Measurement {
                    figure,
                    also: vec![("produce p99", p99)],
                }),
                _ => Err(Failure::Found(format!("expected two numbers: {printed}"))),
            }
        })
    }
}
