//! Local retention of a tiered partition.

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
