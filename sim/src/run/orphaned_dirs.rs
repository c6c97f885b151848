//! Checks that brokers remove the directories of deleted and reassigned partitions.

use std::{collections::BTreeSet, time::Duration};

use ottla::quorum::METADATA_PARTITION_DIR;
use ottla_client::Topic;
use ottla_core::metadata::reconcile::retirement;

use super::harness::Harness;
use crate::{server::Server, workload::consumer};

/// How long a broker may keep an orphaned directory found at startup: Kafka's one-minute delete
/// delay plus a margin.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The suffix of a directory that belongs to no known topic and is kept for the operator.
const STRAY: &str = "-stray";

impl Harness {
    /// Waits until each broker has no directories except those of its replicas. Reports a violation
    /// on timeout.
    pub(super) async fn check_no_orphaned_dirs(&self) {
        if self.has_shared_damage() {
            // The metadata may have lost topics.
            return;
        }
        let io = self.checker_node().start();
        let Some(admin) = consumer::admin(io, &self.bootstrap()) else {
            return;
        };
        let clock = self.world().clock();
        let deadline = clock.now() + CLEANUP_TIMEOUT.as_nanos() as u64;
        loop {
            let orphan = match admin.list_topics().await {
                Ok(topics) => self.describe_orphan(&topics),
                Err(error) => Some(format!("listing topics failed: {error}")),
            };
            let Some(orphan) = orphan else {
                return;
            };
            if clock.now() > deadline {
                self.report_stuck(format!(
                    "{CLEANUP_TIMEOUT:?} after the last restart, {orphan}"
                ));
                return;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes the first orphaned directory and names its broker.
    fn describe_orphan(&self, topics: &[Topic]) -> Option<String> {
        // Broker ids are positions in the list, starting at 1.
        let mut servers = self.servers().iter().zip(1..);
        servers.find_map(|(server, id)| {
            let dirs = server.node().disk().partition_dirs();
            let orphan = find_orphan(
                &dirs,
                &expected_dirs(topics, id),
                may_have_strays(server, id),
            );
            let orphan = orphan.or_else(|| find_unconfirmed(&dirs, topics))?;
            Some(format!(
                "{} still has the directory {orphan}",
                server.node().name()
            ))
        })
    }
}

/// Whether stray directories are acceptable on this broker.
///
/// A broker that was down may have missed a topic deletion, and a failing disk may bring a deleted
/// directory back. Startup renames those as stray. A broker that ran until the final restart must
/// have deleted everything itself, unless a snapshot took the place of the deletion's record.
fn may_have_strays(server: &Server, id: i32) -> bool {
    let node = server.node();
    let before = node.process().map(|process| process.number());
    before != Some(1) || node.disk().may_have_failed() || server.has_skipped_records(id)
}

/// The directories that broker `id` should have.
fn expected_dirs(topics: &[Topic], id: i32) -> BTreeSet<String> {
    let partitions = topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        let hosted = partitions.filter(move |one| one.replicas.contains(&id));
        hosted.map(move |one| format!("{}-{}", topic.name, one.index))
    });
    partitions
        .chain([METADATA_PARTITION_DIR.to_owned()])
        .collect()
}

/// The first directory that is neither expected nor an acceptable stray.
fn find_orphan<'a>(
    dirs: &'a [String],
    expected: &BTreeSet<String>,
    may_have_strays: bool,
) -> Option<&'a String> {
    let mut dirs = dirs.iter();
    dirs.find(|dir| {
        let may_stay = may_have_strays && dir.ends_with(STRAY);
        !may_stay && !expected.contains(*dir)
    })
}

/// The first directory of a reassigned replica that still awaits the confirmation of its leader,
/// although the partition has one.
fn find_unconfirmed<'a>(dirs: &'a [String], topics: &[Topic]) -> Option<&'a String> {
    let has_leader = |name: &str| {
        let (topic, index) = name.rsplit_once('-')?;
        let topic = topics.iter().find(|it| it.name == topic)?;
        let index: i32 = index.parse().ok()?;
        topic.partitions.iter().find(|it| it.index == index)?.leader
    };
    let awaits_leader = |dir: &str| {
        let (name, id) = dir.strip_suffix(STRAY)?.rsplit_once('.')?;
        retirement::committed_end(u128::from_str_radix(id, 16).ok()?)?;
        has_leader(name)
    };
    dirs.iter().find(|dir| awaits_leader(dir).is_some())
}

#[cfg(test)]
mod tests {
    use ottla_client::{Partition, Uuid};

    use super::*;

    #[test]
    fn directory_of_reassigned_or_deleted_partition_is_an_orphan() {
        let partition = |index, replicas| Partition {
            index,
            leader: None,
            leader_epoch: 0,
            replicas,
            isr: vec![],
            offline: vec![],
        };
        let mut topics = [Topic {
            name: "t".into(),
            id: Uuid::ZERO,
            is_internal: false,
            partitions: vec![partition(0, vec![1, 2]), partition(1, vec![2, 3])],
        }];
        let retired = ["t-1.6f747472000000000000000000000005-stray".to_owned()];
        assert_eq!(find_unconfirmed(&retired, &topics), None);
        topics[0].partitions[1].leader = Some(2);
        assert_eq!(find_unconfirmed(&retired, &topics), Some(&retired[0]));
        assert_eq!(find_unconfirmed(&["t-1.0a-stray".into()], &topics), None);
        let expected = expected_dirs(&topics, 1);
        let found = |dir: &str, may_have_strays| {
            let dirs = ["t-0", METADATA_PARTITION_DIR, dir].map(str::to_owned);
            find_orphan(&dirs, &expected, may_have_strays).is_some()
        };
        assert!(!found("t-0", false));
        for orphan in ["t-1", "gone-0", "t-1.0a-delete", "t-0.0a-future"] {
            assert!(found(orphan, true), "{orphan}");
        }
        assert!(found("gone-0.0a-stray", false));
        assert!(!found("gone-0.0a-stray", true));
    }
}
