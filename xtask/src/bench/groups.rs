//! Measures consumer groups and share groups with franz-go, after a warm-up with the same load.

use std::{process::Command, slice};

use super::{
    clients::TOPIC,
    contenders::Contender,
    report::Sample,
    run::{Bench, Measurement},
};
use crate::process::{Failure, output};

const WARM_UP_SECONDS: f64 = 20.0;

/// What a row of this file measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupLoad {
    /// The time until a consumer group of this size is stable after one more member starts.
    Rebalance(u32),
    /// The records per second that this many share consumers accept.
    Share(u32),
}

impl GroupLoad {
    pub(super) fn partitions(self) -> u32 {
        match self {
            Self::Rebalance(members) => 3 * members,
            Self::Share(_) => 4,
        }
    }
}

impl Bench {
    pub(super) fn groups(&self, contender: Contender, load: GroupLoad) -> Result<Sample, Failure> {
        self.paths.install(&["franz"])?;
        let broker = contender.start(&self.paths, load.partitions())?;
        self.create_topic(contender, &broker, load.partitions())?;
        let (action, members, measured_seconds) = match load {
            GroupLoad::Rebalance(members) => ("rebalance", members, 40.0),
            GroupLoad::Share(members) => ("share", members, 10.0),
        };
        let client = |action: &str, seconds: f64| {
            let (members, duration) = (members.to_string(), format!("{}s", seconds * self.scale));
            let mut client = Command::new(self.paths.installed().join("groups"));
            output(client.args([action, &broker.address, TOPIC, &members, &duration]))
        };
        if matches!(load, GroupLoad::Share(_)) {
            client("fill", 0.0)?;
        }
        client(action, WARM_UP_SECONDS)?;
        self.measure_usage(slice::from_ref(&broker), || {
            let printed = client(action, measured_seconds)?;
            let figure = printed
                .trim()
                .parse()
                .map_err(|_| Failure::Found(format!("expected a number: {printed}")))?;
            Ok(Measurement {
                figure,
                also: Vec::new(),
            })
        })
    }
}
