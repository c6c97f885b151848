//! Confirmation rounds, against controllers that fence the broker as early as they may.

use alloc::{vec, vec::Vec};

use proptest::prelude::*;

use super::{super::confirmation::Round, *};
use crate::limits::BROKER_RECONNECT_GRACE;

const LEADER: i32 = 0;

#[derive(Clone, Copy, Debug)]
enum Action {
    Begin,
    /// The leader of epoch 1 grants a heartbeat, unless it has voted or has fenced the broker.
    Heartbeat,
    Ask(i32),
    /// A node enters epoch 2. A majority elects a controller that the broker never reaches.
    Vote(i32),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        2 => Just(Action::Begin),
        3 => Just(Action::Heartbeat),
        4 => (0..5).prop_map(Action::Ask),
        2 => (0..5).prop_map(Action::Vote),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// The broker's address refuses every connection, and a deposed controller never resigns.
    #[test]
    fn confirmation_ends_before_any_controller_can_fence_the_broker(
        voters in 1..=5_i32,
        me in 0..6_i32,
        actions in prop::collection::vec((0..20_u64, action()), 1..60),
    ) {
        let (mut now, mut last_heartbeat, mut elected) = (at(0), at(0), None);
        let (mut epochs, mut round) = ([1; 6], None);
        for (ms, action) in actions {
            now = now.after(Duration::from_millis(ms));
            let is_fenced = now >= last_heartbeat.after(BROKER_RECONNECT_GRACE);
            match (action, &mut round) {
                (Action::Begin, round) => {
                    *round = Some(Round::new(now, me, (LEADER, 1), (0..voters).collect()));
                }
                (Action::Heartbeat, _) if epochs[0] == 1 && !is_fenced => last_heartbeat = now,
                (Action::Ask(id), Some(round)) => round.on_voter_epoch(id, epochs[id as usize]),
                (Action::Vote(id), _) => epochs[id as usize] = 2,
                _ => {}
            }
            let votes = (0..voters).filter(|id| epochs[*id as usize] == 2).count();
            elected = elected.or((2 * votes > voters as usize).then_some(now));
            let fencing = last_heartbeat.min(elected.unwrap_or(now)).after(BROKER_RECONNECT_GRACE);
            if let Some(round) = &round {
                let until = round.confirmed_until(Some(last_heartbeat), epochs[me as usize]);
                prop_assert!(until <= Some(fencing), "{round:?}");
            }
        }
    }
}

#[test]
fn round_needs_a_new_heartbeat_and_only_a_majority_of_the_voters() {
    for (voters, me, asked) in [
        (0, 9, vec![]),
        (1, 9, vec![]),
        (3, 1, vec![]),
        (3, LEADER, vec![1, 2]),
        (3, 9, vec![1, 2]),
        (5, 1, vec![2, 3, 4]),
    ] {
        let mut round = Round::new(at(50), me, (LEADER, 1), (0..voters).collect());
        assert_eq!(Vec::from_iter(round.awaited_voters()), asked);
        round.on_voter_epoch(2, 2);
        assert_eq!(
            round.confirmed_until(Some(at(50)), 1).is_some(),
            asked.is_empty()
        );
        round.on_voter_epoch(2, 1);
        assert_eq!(round.confirmed_until(Some(at(49)), 1), None);
        assert_eq!(round.confirmed_until(Some(at(60)), 1), Some(at(150)));
    }
}

#[test]
fn lease_starts_when_its_heartbeat_was_sent() {
    let mut broker = Broker::serving();
    broker.step(100, Input::BrokersChanged);
    assert_eq!(broker.lifecycle.lease_start(), Some(at(0)));
    broker.step(130, unfenced());
    assert_eq!(broker.lifecycle.lease_start(), Some(at(100)));
    broker.step(200, Input::ControllerMoved);
    assert_eq!(broker.lifecycle.lease_start(), None);
}
