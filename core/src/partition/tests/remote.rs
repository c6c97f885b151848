//! Local retention and appends of a tiered partition.

use alloc::sync::Arc;

use super::*;
use crate::log::remote::{Manifest, RemoteMode};

#[test]
fn local_retention_waits_while_the_manifest_is_rebuilt() {
    let mut world = World::new(FlushPolicy::Synced);
    world.config.remote.mode = RemoteMode::Copying;
    world.step(Input::Configure(Box::new(world.config.clone())));
    let mut manifest = Manifest::new(5, 0);
    manifest.leader_epoch = world.partition.replication().epoch();
    let committed = || RemoteInput::Committed(Arc::new(manifest.clone()));
    let mut deletable_after = |input| {
        world.step(Input::Remote(Box::new(input)));
        world.partition.local_retention().unwrap().uploaded_end
    };
    assert_eq!(deletable_after(committed()), 5);
    assert_eq!(deletable_after(RemoteInput::Rebuilding), 0);
    assert_eq!(deletable_after(committed()), 5);
}

fn accepts_append(world: &mut World) -> bool {
    let end = world.partition.offsets().log_end;
    world.append(Acks::None);
    let is_appended = world.partition.offsets().log_end > end;
    assert_eq!(
        world.rejections.pop(),
        (!is_appended).then_some(AppendError::Storage)
    );
    is_appended
}

#[test]
fn leader_assigns_no_offset_that_the_store_may_have() {
    // The log ends at offset 1. A comparison has an epoch relative to the leader's, and an end.
    for (is_restored, uploaded_end, comparisons, expected) in [
        (false, 1, &[][..], true),
        (false, 2, &[], false),
        (false, 1, &[(0, 2)], false),
        (false, 1, &[(-1, 2)], true),
        (true, 1, &[], false),
        (true, 1, &[(0, 1)], true),
        (true, 1, &[(-1, 1)], false),
        (true, 1, &[(0, 1), (0, 2)], false),
        (true, 1, &[(0, 2), (0, 1)], true),
    ] {
        let mut world = World::new(FlushPolicy::Synced);
        assert!(accepts_append(&mut world));
        world.config.remote.mode = RemoteMode::Copying;
        world.config.remote.is_restored = is_restored;
        world.config.remote.uploaded_end = uploaded_end;
        world.step(Input::Configure(Box::new(world.config.clone())));
        let mut readable = Manifest::new(0, 0);
        readable.leader_epoch = world.partition.replication().epoch();
        for &(age, stored_end) in comparisons {
            let epoch = readable.leader_epoch + age;
            world.step(Input::Remote(Box::new(RemoteInput::Compared {
                epoch,
                stored_end,
            })));
        }
        let case = (is_restored, uploaded_end, comparisons);
        assert_eq!(accepts_append(&mut world), expected, "{case:?}");
        let stopped = RemoteInput::Stopped(readable.leader_epoch, Some(Arc::new(readable)));
        world.step(Input::Remote(Box::new(stopped)));
        assert_eq!(accepts_append(&mut world), expected, "stopped, {case:?}");
    }
}
