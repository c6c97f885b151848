//! Which logs a clean close must sync.

use proptest::prelude::*;

use super::{super::*, world::World};

/// Whether a close that starts now syncs the active segment. Otherwise it must reply at once.
fn close_syncs(world: &mut World) -> bool {
    let (from, mut out) = (Ticket(u64::MAX), Vec::new());
    (world.partition).step(world.now, Input::Close { from }, &mut out);
    let sync = Effect::Sync(world.partition.log().active_file());
    let syncs = |it: &Output| matches!(it, Output::Effect { effect, .. } if *effect == sync);
    let is_closed = matches!(
        out[..],
        [Output::Reply {
            answer: Answer::Closed { clean: true },
            ..
        }]
    );
    assert_ne!(out.iter().any(syncs), is_closed, "{out:?}");
    !is_closed
}

proptest! {
    #[test]
    fn close_skips_the_disk_only_without_an_append_and_without_a_crash(
        appends in 0..4_usize,
        has_crashed: bool,
    ) {
        let mut world = World::new(FlushPolicy::Synced);
        for _ in 0..appends {
            world.append(Acks::All);
            world.run_until_idle();
        }
        if has_crashed {
            world.crash(0);
        }
        prop_assert_eq!(close_syncs(&mut world), appends > 0 || has_crashed);
    }
}
