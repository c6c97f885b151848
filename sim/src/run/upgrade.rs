//! Starts a broker on the files of the first release, and checks that their records stay.

use std::{path::Path, time::Duration};

use bytes::Bytes;

use super::harness::Harness;
use crate::{
    comparisons,
    event::{NodeId, TopicPartition},
    workload::raw::{self, Fetched, Page, RawClient},
};

/// The path and the contents of each file, sorted by path.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/first_release.rs"));

/// The partitions that nothing cleans, each with its log start offset.
const PARTITIONS: [(&str, i32, i64); 3] = [("orders", 0, 0), ("orders", 1, 0), ("rolled", 0, 1)];

impl Harness {
    /// Writes the files, and interrupts the first starts, which migrate them.
    pub(super) async fn begin_upgrade(&self) {
        let (server, mut random) = (&self.servers()[0], self.world().random("upgrade"));
        for (path, bytes) in FILES {
            server
                .node()
                .disk()
                .create(Path::new(path), Bytes::from_static(bytes))
                .expect("the disk is empty");
        }
        for _ in 0..random.within(0..=3) {
            server.start();
            let longest = random.pick(&[3_000, 20_000, 100_000]);
            self.world().clock().sleep(random.micros(0..=longest)).await;
            match random.chance(1, 3) {
                true => server.kill(),
                false => server.lose_power(),
            }
        }
    }

    pub(super) async fn check_upgraded_records(&self, raw: &mut RawClient) {
        for (topic, partition, start) in PARTITIONS {
            let (partition, mut stored) = (
                TopicPartition {
                    topic: topic.into(),
                    partition,
                },
                Page::at(start),
            );
            let segments = FILES.iter().filter(|(path, _)| {
                path.contains(&format!("/{partition}/")) && path.ends_with(".log")
            });
            raw::read(
                segments.flat_map(|it| it.1).copied().collect(),
                &partition,
                &mut stored,
            );
            let (mut served, mut offset) = (Vec::new(), start);
            loop {
                match raw.fetch(&partition, offset, Duration::ZERO).await {
                    Ok(page) if page.next_offset == offset => break,
                    Ok(page) => {
                        offset = page.next_offset;
                        served.extend(page.records);
                    }
                    Err(_) => self.world().clock().sleep(Duration::from_millis(500)).await,
                }
            }
            comparisons::add("lost_write", stored.records.len());
            let fields = |it: &Fetched| (it.offset, it.timestamp, it.contents);
            if served
                .iter()
                .map(fields)
                .ne(stored.records.iter().map(fields))
            {
                let detail = format!(
                    "the first release stored {:?} in {partition}; the broker serves {served:?}",
                    stored.records
                );
                self.world()
                    .recorder()
                    .violation(NodeId::WORLD, "lost_write", detail);
            }
        }
    }
}
