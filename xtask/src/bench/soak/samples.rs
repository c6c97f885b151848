//! The resource use of the nodes over a soak run.

use std::{array, fmt::Write as _};

use super::{PERIODS, table_row, trend::Trend};
use crate::{
    bench::{report::median, usage},
    broker::Broker,
};

const MIB: f64 = 1024.0 * 1024.0;

/// The name of each measure, and the change that is too small to be significant.
const MEASURES: [(&str, f64); 5] = [
    ("resident MiB", 1.0),
    ("descriptors", 8.0),
    ("threads", 2.0),
    ("disk MiB", 0.25),
    ("files", 16.0),
];

/// One node's values of [`MEASURES`].
type Sample = [f64; MEASURES.len()];

/// All samples of a run. Each has its second, and the values of every node.
#[derive(Debug, Default)]
pub(super) struct Samples(Vec<(f64, Vec<Sample>)>);

/// One measure of one node.
struct Series {
    name: String,
    values: Vec<f64>,
    trend: Trend,
}

impl Samples {
    pub(super) fn take(&mut self, second: f64, brokers: &[Broker]) {
        let sample = |broker: &Broker| {
            let (pid, disk) = (broker.pid(), usage::DiskUse::of(&broker.data));
            [
                usage::resident_mib(pid),
                usage::descriptors(pid) as f64,
                usage::threads(pid),
                disk.allocated_bytes as f64 / MIB,
                disk.files as f64,
            ]
        };
        self.0.push((second, brokers.iter().map(sample).collect()));
    }

    fn series(&self) -> Vec<Series> {
        let nodes = self.0.first().map_or(0, |(_, nodes)| nodes.len());
        let mut all = Vec::new();
        for (at, (measure, resolution)) in MEASURES.into_iter().enumerate() {
            for node in 0..nodes {
                let values = Vec::from_iter(self.0.iter().map(|(_, nodes)| nodes[node][at]));
                all.push(Series {
                    name: format!("{measure}, node {}", node + 1),
                    trend: Trend::of(&values, resolution),
                    values,
                });
            }
        }
        all
    }

    /// The names of the series that do not level off.
    pub(super) fn growing(&self) -> Vec<String> {
        let growing = self.series().into_iter();
        let growing = growing.filter(|it| !it.trend.levels_off());
        growing.map(|it| it.name).collect()
    }

    /// A row for each series: the median of each period, the growth and the tolerance.
    pub(super) fn rows(&self) -> String {
        let row = |series: Series| {
            let start = |period: usize| series.values.len() * period / PERIODS;
            let medians: [f64; PERIODS] =
                array::from_fn(|at| median(series.values[start(at)..start(at + 1)].to_vec()));
            let trend = [series.trend.growth, series.trend.tolerance];
            let cells = medians.into_iter().chain(trend);
            table_row(&series.name, cells.map(|it| format!("{it:.1}")))
        };
        self.series().into_iter().map(row).collect()
    }

    /// A line for each sample of each node.
    pub(super) fn csv(&self) -> String {
        let mut text = format!("second,node,{}\n", MEASURES.map(|it| it.0).join(","));
        for (second, nodes) in &self.0 {
            for (node, sample) in (1..).zip(nodes) {
                let values = sample.map(|it| format!("{it:.2}")).join(",");
                let _ = writeln!(text, "{second:.0},{node},{values}");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_reported_with_its_measure_and_node() {
        let sample = |at: f64| (at, vec![[9.0; 5], [9.0, at, 9.0, 9.0, 9.0]]);
        let samples = Samples((0..80).map(f64::from).map(sample).collect());
        assert_eq!(samples.growing(), ["descriptors, node 2"]);
        let row = "| descriptors, node 2 | 4.5 | 14.5 | 24.5 | 34.5 | 44.5 | 54.5 | 64.5 | 74.5 \
                   | 40.0 | 10.0 |";
        assert_eq!(samples.rows().lines().nth(3), Some(row));
    }
}
