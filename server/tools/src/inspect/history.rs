//! What a partition's summaries, leader epochs and recorded losses say about its segments.

use ottla_core::{
    limits::SEGMENT_SUMMARY_BYTES,
    log::{
        FileName, Listed, checkpoint,
        epochs::LeaderEpochs,
        missing::{Evidence, Gap},
        ownership::Marking,
        summary::{self, Owner, SegmentSummary},
    },
};
use ottla_wire::Uuid;

use super::files::{self, PartitionDir};

pub(super) struct History {
    pub(super) topic_id: Uuid,
    pub(super) epochs: LeaderEpochs,
    pub(super) evidence: Evidence,
    /// The losses that a node has recorded.
    pub(super) gaps: Vec<Gap>,
    pub(super) summaries: Vec<SegmentSummary>,
    /// Whether the summary file has only valid entries.
    pub(super) has_valid_summaries: bool,
}

/// The length of a file, or 0 if it is missing.
pub(super) fn len_of(dir: &PartitionDir<'_>, name: &str) -> u64 {
    dir.path.join(name).metadata().map_or(0, |it| it.len())
}

/// Compares the contents of `partition.metadata` with the directory's marker.
pub(super) fn check_marker(dir: &PartitionDir<'_>, metadata: &[u8]) -> Result<(), &'static str> {
    let name = files::name_of(&dir.path);
    let id = checkpoint::parse_partition_metadata(metadata)
        .ok()
        .and_then(|it| it.parse().ok());
    // The name of a deleted or stray directory may be shortened.
    let is_current =
        files::partition_of(&name).is_some_and(|(topic, n)| name == format!("{topic}-{n}"));
    let listed = |name: &String| Listed {
        name: name.clone(),
        len: 0,
    };
    let listed: Vec<_> = dir.files.iter().map(listed).collect();
    match id
        .filter(|_| is_current)
        .map(|id| Marking::of(id, &name, &listed))
    {
        Some(Marking::OtherId) => Err(
            "its topic id is not the one in the name of `ottla-topic-*`; if you changed the id on purpose, remove that file",
        ),
        Some(Marking::OtherPartition) => Err("the directory was created for another partition"),
        _ => Ok(()),
    }
}

impl History {
    /// Reads the files. One that is missing or invalid has no entries.
    pub(super) fn read(dir: &PartitionDir<'_>, first_dirty: i64) -> Self {
        let read = |file: FileName| dir.read(&file.to_string()).unwrap_or_default();
        let id = checkpoint::parse_partition_metadata(&read(FileName::PartitionMetadata));
        let topic_id: Uuid = id.ok().and_then(|it| it.parse().ok()).unwrap_or_default();
        let partition = files::partition_of(&files::name_of(&dir.path)).map_or(0, |it| it.1);
        let owner = Owner::new(&topic_id.to_string(), partition);
        let listed = |name: &String| Listed {
            name: name.clone(),
            len: len_of(dir, name),
        };
        let mut evidence = Evidence::new(&dir.files.iter().map(listed).collect::<Vec<_>>());
        let file = read(FileName::Summaries);
        let summaries = SegmentSummary::parse_all(&file, owner);
        evidence.add_summaries(&summaries, first_dirty);
        let valid = summaries.len().max(summary::parse(&file).len());
        let epochs = checkpoint::parse_epochs(&read(FileName::LeaderEpochCheckpoint));
        Self {
            topic_id,
            epochs: LeaderEpochs::new(epochs.unwrap_or_default()),
            evidence,
            gaps: Gap::parse_all(&read(FileName::MissingRecords), owner),
            summaries,
            has_valid_summaries: valid * SEGMENT_SUMMARY_BYTES == file.len(),
        }
    }

    pub(super) fn first_epoch_start(&self) -> Option<i64> {
        self.epochs.entries().first().map(|it| it.start_offset)
    }
}
