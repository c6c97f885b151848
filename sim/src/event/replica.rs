//! The contents of a partition's replicas, read directly from their disks.

use std::collections::BTreeMap;

use ottla_core::log::{FileName, checkpoint};

use super::{RecordLog, stored::batches};
use crate::hash::digest;

/// The log of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replica {
    /// The ID of the hosting broker.
    pub broker: i32,
    /// The base offset of the first segment.
    pub start: i64,
    /// The start offset of the first leader epoch. It is at least the log start offset, which may
    /// be inside a segment.
    pub first_epoch: i64,
    /// The log end offset.
    pub end: i64,
    /// The digest of each batch, by base offset. For a compacted log, that of each key's value.
    pub batches: BTreeMap<i64, u64>,
}

impl Replica {
    /// Parses the files of a partition directory, given as names and contents.
    #[must_use]
    pub fn parse<'a>(broker: i32, files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut segments: BTreeMap<i64, &[u8]> = BTreeMap::new();
        let mut epochs = Vec::new();
        for (name, bytes) in files {
            match FileName::parse(name) {
                Some((FileName::Log(base), None)) => {
                    segments.insert(base, bytes);
                }
                Some((FileName::LeaderEpochCheckpoint, None)) => {
                    epochs = checkpoint::parse_epochs(bytes).unwrap_or_default();
                }
                _ => {}
            }
        }
        let mut replica = Self {
            broker,
            start: segments.keys().next().copied().unwrap_or(0),
            first_epoch: epochs.first().map_or(0, |first| first.start_offset),
            end: segments.keys().last().copied().unwrap_or(0),
            batches: BTreeMap::new(),
        };
        for (header, bytes) in segments.into_values().flat_map(batches) {
            replica.end = replica.end.max(header.next_offset());
            replica.batches.insert(header.base_offset, digest(&[bytes]));
        }
        replica
    }

    /// Like [`Replica::parse`] for a compacted log, which each replica cleans on its own schedule.
    pub(crate) fn folded<'a>(
        broker: i32,
        files: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Self {
        let (files, mut log): (BTreeMap<_, _>, _) =
            (files.into_iter().collect(), RecordLog::default());
        for (_, segment) in files.iter().filter(|(name, _)| name.ends_with(".log")) {
            batches(segment).for_each(|(header, batch)| log.push(&header, batch));
        }
        let values = log
            .fold()
            .map(|(offset, it)| (offset, digest(&[format!("{it:?}").as_bytes()])));
        Self {
            batches: values.collect(),
            ..Self::parse(broker, files)
        }
    }
}

/// Describes the first difference between two replicas. `None` if all are identical from their
/// common start.
#[must_use]
pub fn first_divergence(replicas: &[Replica]) -> Option<String> {
    let (first, others) = replicas.split_first()?;
    // Each replica deletes old segments on its own schedule.
    let start = replicas.iter().map(|replica| replica.start).max()?;
    // No client can read below every replica's log start offset, and that range may hold records of
    // a former leader. A replica that lost its epochs reports 0, so it excludes nothing.
    let start = start.max(replicas.iter().map(|replica| replica.first_epoch).min()?);
    others.iter().find_map(|other| {
        let (ours, theirs) = (first.batches.range(start..), other.batches.range(start..));
        let end = std::iter::once((&i64::MAX, &0));
        let mut pairs = ours.chain(end.clone()).zip(theirs.chain(end));
        let (a, b) = (first.broker, other.broker);
        if let Some(((ours, _), (theirs, _))) = pairs.find(|(ours, theirs)| ours != theirs) {
            let offset = ours.min(theirs);
            return Some(format!(
                "brokers {a} and {b} have different batches at offset {offset}"
            ));
        }
        let (ours, theirs) = (first.end, other.end);
        (ours != theirs)
            .then(|| format!("the log ends at {ours} on broker {a} and at {theirs} on {b}"))
    })
}
