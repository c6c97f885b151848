//! Whether each replica that a log directory lists has exactly one directory, with the listed id.

use std::{collections::BTreeMap, path::PathBuf};

use ottla_core::log::{FileName, checkpoint, topic_ids::TopicIds};
use ottla_wire::Uuid;

use super::{
    files::{self, Selection},
    report::{Level, Report},
};

#[derive(Default)]
pub(super) struct Places {
    /// The node of each listed replica, its expected path and its topic id.
    listed: Vec<(Node, PathBuf, Uuid)>,
    /// The directories of each node by name, with their topic ids.
    found: BTreeMap<(Node, String), BTreeMap<PathBuf, Option<Uuid>>>,
}

/// A cluster id and a node id.
type Node = Option<(String, i32)>;

impl Places {
    pub(super) fn add(&mut self, selection: &Selection, listed: TopicIds) {
        let root = &selection.log_dir.path;
        let read = |path: PathBuf| selection.log_dir.read(&path).unwrap_or_default();
        let file = read(root.join("meta.properties"));
        let node = checkpoint::parse_meta_properties(&file)
            .ok()
            .map(|it| (it.cluster_id, it.node_id));
        for ((topic, partition), id) in listed {
            self.listed
                .push((node.clone(), root.join(format!("{topic}-{partition}")), id));
        }
        for path in &selection.partitions {
            let key = (node.clone(), files::name_of(path));
            let file = read(path.join(FileName::PartitionMetadata.to_string()));
            let id = checkpoint::parse_partition_metadata(&file)
                .ok()
                .and_then(|it| it.parse().ok());
            self.found.entry(key).or_default().insert(path.clone(), id);
        }
    }

    /// Only warns: the paths may omit one of a node's log directories, or include a backup.
    pub(super) fn check(self, report: &mut Report) {
        for (node, expected, listed) in self.listed {
            let found = self.found.get(&(node, files::name_of(&expected)));
            let problem = match found.into_iter().flatten().collect::<Vec<_>>()[..] {
                [] => "the checkpoints list this partition, but its directory is missing",
                [(_, id)] if id.is_none_or(|it| it == listed) => continue,
                [_] => "the node last used this partition with another topic id",
                _ => "this partition is in several log directories of its node",
            };
            report.begin_partition();
            report.add(Level::Warning, &expected, problem);
        }
    }
}
