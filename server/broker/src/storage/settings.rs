//! The settings with which [`super::Storage`] opens.

use std::{path::PathBuf, time::Duration};

pub use ottla_core::partition::{FlushPolicy, PartitionConfig, TopicCompression};
pub use ottla_wire::Uuid;

/// The storage's part of the broker's configuration.
#[derive(Clone, Debug)]
pub struct StorageSettings {
    /// `log.dirs`.
    pub log_dirs: Vec<PathBuf>,
    /// `cordoned.log.dirs`: the log directories that get no new partitions.
    pub cordoned_log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`. Defaults to the first of `log_dirs`.
    pub metadata_log_dir: Option<PathBuf>,
    /// `node.id`.
    pub node_id: i32,
    /// The cluster that directories must belong to, and that an empty one is formatted for. If
    /// `None`, any cluster is accepted, and an empty directory gets a random cluster id.
    pub cluster_id: Option<String>,
    /// The directory id for an empty directory. Random if `None`.
    pub directory_id: Option<Uuid>,
    /// Whether an empty directory is formatted on open. Kafka requires `kafka-storage.sh format`.
    pub format_if_empty: bool,
    /// `num.recovery.threads.per.data.dir`: how many partitions of a directory recover at once.
    pub recovery_threads_per_data_dir: usize,
    /// `log.flush.offset.checkpoint.interval.ms`. It also applies to the other checkpoints.
    pub checkpoint_interval: Duration,
    /// `replica.high.watermark.checkpoint.interval.ms`. It applies only in a cluster.
    pub high_watermark_interval: Duration,
    /// `log.segment.delete.delay.ms`: how long a deleted segment's files stay for running reads.
    pub delete_delay: Duration,
    /// Whether this node is part of a cluster, so that its partitions may have other replicas.
    pub is_shared: bool,
    /// `ottla.reserve.bytes`: the space that each directory reserves so that topics can be deleted
    /// on a full disk. 0 disables the reserve.
    pub reserve_bytes: u64,
    /// `ottla.journal.bytes`: the size that each directory's journal grows to. 0 disables it.
    pub journal_bytes: u64,
    /// `ottla.recorder.bytes`: the size that the flight recorder's file grows to. 0 disables it.
    pub recorder_bytes: u64,
    /// The maximum number of open partition files. Defaults to half the process's descriptor limit,
    /// within bounds.
    pub open_files_max: Option<usize>,
    /// The configuration of partitions until the metadata is loaded.
    pub default_config: PartitionConfig,
    /// The configuration of `__cluster_metadata-0`.
    pub metadata_config: PartitionConfig,
}

impl StorageSettings {
    /// Kafka's defaults for a node with these `log_dirs`. Empty directories are formatted.
    #[must_use]
    pub fn new(node_id: i32, log_dirs: Vec<PathBuf>) -> Self {
        Self {
            log_dirs,
            cordoned_log_dirs: Vec::new(),
            metadata_log_dir: None,
            node_id,
            cluster_id: None,
            directory_id: None,
            format_if_empty: true,
            recovery_threads_per_data_dir: 2,
            checkpoint_interval: Duration::from_secs(60),
            high_watermark_interval: Duration::from_secs(5),
            delete_delay: Duration::from_secs(60),
            is_shared: false,
            reserve_bytes: 0,
            journal_bytes: 0,
            recorder_bytes: 0,
            open_files_max: None,
            default_config: PartitionConfig::default(),
            metadata_config: PartitionConfig::default(),
        }
    }
}
