//! Work that a broker or its host does while a latency row is measured. The row lasts as long.

use std::{
    fs, io,
    time::{Duration, Instant},
};

use super::{
    bucket,
    compaction::RECORDS,
    generator::{Generator, write_burst},
    rows::scaled,
    run::{Bench, evict_from_page_cache},
    warm::{change_topic, failed},
};
use crate::{broker::Broker, process::Failure};

pub(super) const TOPIC: &str = "background";
/// The records that are uploaded, or read repeatedly.
const STORED_BYTES: f64 = 1e9;
pub(super) const SEGMENT_BYTES: &str = "segment.bytes=67108864";
/// The other process writes this much, syncs it, and pauses.
const NEIGHBOUR_MIB: usize = 32;
const NEIGHBOUR_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Background {
    /// One pass of the cleaner.
    Compaction,
    Uploads,
    /// A consumer reads from the device at full rate.
    ColdRead,
    /// Another process writes to the same file system.
    Neighbour,
}

/// Does the work. One that has no end of its own lasts for the given time.
pub(super) type Job<'a> = Box<dyn FnOnce(Duration) -> Result<(), Failure> + 'a>;

impl Background {
    pub(super) fn has_topic(self) -> bool {
        self != Self::Neighbour
    }

    /// Stores what the work needs, in [`TOPIC`].
    pub(super) fn prepare<'a>(
        self,
        bench: &'a Bench,
        broker: &'a Broker,
    ) -> Result<Job<'a>, Failure> {
        let fill = || {
            change_topic(broker, TOPIC, &["create", "-p", "1"], &[SEGMENT_BYTES])?;
            let generator = Generator::connect(&broker.address, TOPIC, 1024).map_err(failed)?;
            // A short run must still seal some segments.
            let stored = generator.fill((STORED_BYTES * bench.scale.max(0.3)) as usize);
            Ok::<_, Failure>((stored.map_err(failed)?, generator))
        };
        Ok(match self {
            Self::Compaction => {
                let records = scaled(RECORDS, bench.scale).to_string();
                bench.compaction_script(broker, ["fill", TOPIC], &["none", &records])?;
                let dir = broker.data.display().to_string();
                Box::new(move |_| {
                    bench
                        .compaction_script(broker, ["compact", TOPIC], &[&dir])
                        .map(drop)
                })
            }
            Self::Uploads => {
                fill()?;
                Box::new(|_| {
                    change_topic(broker, TOPIC, &["alter"], &bucket::TIERED)?;
                    bucket::wait_for_uploads(broker, TOPIC)
                })
            }
            Self::ColdRead => {
                let (stored, generator) = fill()?;
                let dir = broker.data.join(format!("{TOPIC}-0"));
                let pass =
                    move || evict_from_page_cache(&dir).and_then(|()| generator.read_once(stored));
                Box::new(move |time| repeat(time, || pass().map(drop)))
            }
            Self::Neighbour => Box::new(|time| {
                let path = broker.data.with_extension("neighbour");
                let mut file = fs::File::create(&path).map_err(failed)?;
                fs::remove_file(path).map_err(failed)?;
                repeat(time, || {
                    write_burst(&mut file, NEIGHBOUR_MIB, NEIGHBOUR_PAUSE)
                })
            }),
        })
    }
}

fn repeat(time: Duration, mut work: impl FnMut() -> io::Result<()>) -> Result<(), Failure> {
    let start = Instant::now();
    while start.elapsed() < time {
        work().map_err(failed)?;
    }
    Ok(())
}
