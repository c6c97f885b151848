//! A follower's log that starts at the leader's log start offset.

use alloc::vec::Vec;

use super::{batch_of, disk::Disk, fixture::small_config};
use crate::{
    batch::{Batches, Origin},
    log::{Append, Effect, Log},
    time::Timestamp,
};

/// A batch of ten records, as stored by a leader.
fn batch(base: i64) -> Batches {
    Batches::from_node(batch_of(base, 10, 1), Origin::Replication, usize::MAX).unwrap()
}

#[test]
fn empty_log_accepts_a_batch_that_spans_its_start_offset() {
    let (mut disk, mut out, now) = (Disk::default(), Vec::new(), Timestamp(1_000_000));
    let mut log = Log::create(small_config(), 788, now, 7, &mut out);
    let too_early = log.append(now, &batch(778), Append::Follower, &mut out);
    assert!(too_early.is_err());
    let appended = log.append(now, &batch(785), Append::Follower, &mut out);
    assert_eq!(appended.map(|appended| appended.last_offset), Ok(794));
    assert_eq!((log.log_start(), log.log_end()), (788, 795));
    assert_eq!(log.active_base(), 785);
    let repeated = log.append(now, &batch(785), Append::Follower, &mut out);
    assert!(repeated.is_err());
    log.append(now, &batch(795), Append::Follower, &mut out)
        .unwrap();
    out.iter().for_each(|effect: &Effect| disk.perform(effect));
    let files = disk.list();
    let logs = files.iter().filter(|file| file.name.ends_with(".log"));
    assert_eq!(logs.count(), 1);
    // Rolling back a failed write restores the original log.
    let mut log = Log::create(small_config(), 788, now, 7, &mut out);
    log.append(now, &batch(785), Append::Follower, &mut out)
        .unwrap();
    log.undo_unwritten(&mut out);
    assert_eq!((log.log_end(), log.active_base()), (788, 788));
    assert_eq!(log.segments().count(), 1);
}
