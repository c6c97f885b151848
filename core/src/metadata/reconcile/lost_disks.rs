//! The only replicas of partitions whose log directory was replaced or removed from `log.dirs`.
//!
//! Its checkpoints are gone too, so the evidence is in the metadata. Such a replica does not start
//! empty, which would assign its offsets again, unless its topic allows unclean elections.
//!
//! | node | evidence for an absent replica | lasts until |
//! | --- | --- | --- |
//! | in a cluster | the controller has assigned it to the lost directory | the broker has the replica again |
//! | standalone | its registration has a directory that the node lacks | a start finds all replicas |

use alloc::vec::Vec;

use ottla_wire::Uuid;

use super::Reconciler;
use crate::partition::TopicPartition;

impl Reconciler<'_> {
    /// The replicas that stay offline at startup. `directories` are those of this node.
    #[doc(hidden)]
    #[must_use]
    pub fn replicas_on_lost_disks(
        &self,
        directories: &[Uuid],
        is_stored: &dyn Fn(&TopicPartition) -> bool,
    ) -> Vec<TopicPartition> {
        let lacks_directory = !self.lost_disks(directories).is_empty();
        let mut lost = Vec::new();
        for topic in self.image.topics() {
            for (name, partition) in self.assigned(topic) {
                let may_be_lost = match self.directory(partition) {
                    Some(directory) => directory == Uuid::LOST_DIR && partition.replicas.len() == 1,
                    None => self.is_standalone && lacks_directory,
                };
                if may_be_lost
                    && !is_stored(&name)
                    && !self.config_of(topic).consent.allows_unclean_elections
                {
                    lost.push(name);
                }
            }
        }
        lost
    }

    /// The directories that a standalone node registers. Lost ones stay as evidence while it has
    /// `lost` replicas.
    #[doc(hidden)]
    #[must_use]
    pub fn directories_to_register(&self, present: &[Uuid], lost: &[TopicPartition]) -> Vec<Uuid> {
        match lost {
            [] => present.to_vec(),
            _ => [present, &self.lost_disks(present)].concat(),
        }
    }

    /// The registered directories that `directories` lacks.
    fn lost_disks(&self, directories: &[Uuid]) -> Vec<Uuid> {
        let registered = self
            .image
            .broker(self.node_id)
            .into_iter()
            .flat_map(|it| &it.log_dirs);
        registered
            .filter(|it| !directories.contains(it))
            .copied()
            .collect()
    }
}
