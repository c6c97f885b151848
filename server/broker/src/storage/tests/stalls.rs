//! An acknowledgement waits only for syncs of the journal and of its own partition.

use std::sync::Arc;

use ottla_core::{journal::JOURNAL_FILE, limits::JOURNAL_APPEND_BYTES_MAX};
use ottla_io::lock;

use super::{
    stalled_io::{StalledIo, Stalls},
    *,
};

const JOURNAL_BYTES: usize = 256 << 10;
const OTHERS: i32 = 40;

fn is_own(path: &Path) -> bool {
    path.components().any(|it| it.as_os_str() == "orders-0")
}

/// The other partitions' files, and the checkpoints.
fn is_foreign(path: &Path) -> bool {
    !is_own(path) && !path.ends_with(JOURNAL_FILE)
}

pub(super) async fn open(
    io: RealIo,
    dir: &Path,
    stalls: &Arc<Stalls>,
    journal: usize,
) -> Storage<StalledIo> {
    let mut settings = settings(dir);
    settings.journal_bytes = journal as u64;
    Storage::open(StalledIo::new(io, stalls), settings)
        .await
        .unwrap()
}

pub(super) async fn create(storage: &Storage<StalledIo>, index: i32) -> PartitionHandle<StalledIo> {
    let mut config = PartitionConfig::default();
    config.log.segment_bytes = 200_000;
    let name = TopicPartition::new("orders", index);
    storage.create(name, TOPIC, config, 0).await.unwrap()
}

#[test]
fn appends_are_acknowledged_through_rolls_and_a_full_journal_while_all_other_syncs_stall() {
    run(|io, dir| async move {
        let stalls = Arc::<Stalls>::default();
        let storage = open(io, &dir, &stalls, JOURNAL_BYTES).await;
        let mut others = Vec::new();
        for index in 1..=OTHERS {
            others.push(create(&storage, index).await);
        }
        let own = create(&storage, 0).await;
        // The journal now has entries of every partition, which only their syncs can free.
        for partition in others
            .iter()
            .chain([&own])
            .cycle()
            .take(3 * (others.len() + 1))
        {
            append(partition, "small").await;
        }
        *lock(&stalls.is_stalled) = Some(is_foreign);
        let (small, large) = ("s".repeat(4_000), "l".repeat(JOURNAL_APPEND_BYTES_MAX + 1));
        let mut stalled =
            futures_util::future::select_all(others.iter().map(|it| append(it, &large).boxed()));
        let appends = async {
            let is_segment = |it: &&PathBuf| it.extension().is_some_and(|it| it == "log");
            let all_stall =
                |paths: &Vec<PathBuf>| paths.iter().filter(is_segment).count() == others.len();
            drop(stalls.stalled.subscribe().wait_for(all_stall).await);
            for number in 0..3 * JOURNAL_BYTES / small.len() {
                let value = if number % 50 == 49 { &large } else { &small };
                assert_eq!(append(&own, value).await, 3 + number as i64);
            }
        };
        let appends = pin!(appends);
        let first = select(&mut stalled, appends).await;
        assert!(
            matches!(first, Either::Right(_)),
            "an unsynced append was acknowledged"
        );
        let files = std::fs::read_dir(dir.join("data/orders-0"))
            .unwrap()
            .flatten();
        assert!(
            files
                .filter(|it| it.path().extension().is_some_and(|it| it == "log"))
                .count()
                > 3
        );
    });
}

#[test]
fn syncs_of_a_first_append_and_of_a_roll_are_not_combined_with_others() {
    run(|io, dir| async move {
        let stalls = Arc::<Stalls>::default();
        // A journal's jobs follow an acknowledgement, so the disk would not be quiet after it.
        let storage = open(io, &dir, &stalls, 0).await;
        let own = create(&storage, 0).await;
        // Each append comes to a quiet disk. The second and the fourth roll the segment.
        for bytes in [60_000, 150_000, 10, 60_000] {
            *lock(&stalls.unannounced) = Some(Vec::new());
            append(&own, &"v".repeat(bytes)).await;
            assert!(lock(&stalls.unannounced).is_none());
        }
        let combinable = lock(&stalls.combinable);
        assert!(!combinable.iter().any(|it| is_own(it)), "{combinable:?}");
    });
}

#[test]
fn appends_are_acknowledged_while_their_own_segment_is_synced_to_free_the_journal() {
    run(|io, dir| async move {
        let stalls = Arc::<Stalls>::default();
        let storage = open(io, &dir, &stalls, JOURNAL_BYTES).await;
        let own = create(&storage, 0).await;
        for _ in 0..4 {
            append(&own, "small").await;
        }
        *lock(&stalls.is_stalled) = Some(is_own);
        while stalls.stalled.borrow().is_empty() {
            append(&own, "small").await;
        }
        let offset = append(&own, "last").await;
        let all = values(&own, Isolation::ReadUncommitted).await;
        assert_eq!(all[offset as usize..], ["last"]);
    });
}
