use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;
use crate::{
    share::{FetchLimits, ReadBatch, tests::CONFIG},
    time::{Duration, Timestamp},
};

const NOW: Now = Now {
    monotonic: Instant(0),
    wall: Timestamp(5000),
};

fn checked(is_leader: bool, is_used: bool) -> Input {
    Input::Checked {
        is_leader,
        is_used,
        config: CONFIG,
    }
}

#[test]
fn new_share_partition_starts_at_the_end_listed_first_if_no_record_is_recent() {
    let offset_reset = OffsetReset::ByDuration(Duration::from_secs(2));
    let config = ShareConfig {
        offset_reset,
        ..CONFIG
    };
    for (found, start) in [(-1, 9), (4, 4)] {
        let mut leader = Leader::new(1);
        for (input, action) in [
            (checked(true, true), Action::Read),
            (
                Input::Read(Ok(StoredState::default()), config),
                Action::List(OffsetSpec::Latest),
            ),
            (
                Input::Listed(Some(9)),
                Action::List(OffsetSpec::Timestamp(3000)),
            ),
            (Input::Listed(Some(found)), Action::Check),
        ] {
            assert_eq!(leader.step(NOW, input), action);
        }
        assert_eq!(leader.update(|it| it.start_offset()), Ok(Some(start)));
    }
}

#[test]
fn failed_read_backs_off_and_ends_the_leader_only_if_it_is_permanent() {
    for (error, expected) in [
        (
            ErrorCode::FencedLeaderEpoch,
            Err(ErrorCode::NotLeaderOrFollower),
        ),
        (
            ErrorCode::FencedStateEpoch,
            Err(ErrorCode::NotLeaderOrFollower),
        ),
        (
            ErrorCode::InvalidRequest,
            Err(ErrorCode::UnknownServerError),
        ),
        (ErrorCode::NotCoordinator, Ok(None)),
    ] {
        let mut leader = Leader::new(1);
        let read = Input::Read(Err(error), CONFIG);
        assert_eq!(leader.step(NOW, read), Action::BackOff);
        let action = leader.step(NOW, Input::Timer);
        assert_eq!(action == Action::Stop, expected.is_err());
        assert_eq!(leader.update(|_| ()), expected);
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The driver performs the next action, with this result.
    Drive(Result<(), ErrorCode>),
    Acquire,
    Accept(usize),
    ExpireLocks,
    CloseSessions,
    Depose,
    Shutdown,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        60 => Just(Event::Drive(Ok(()))),
        8 => Just(Event::Drive(Err(ErrorCode::NotCoordinator))),
        2 => Just(Event::Drive(Err(ErrorCode::FencedLeaderEpoch))),
        20 => Just(Event::Acquire),
        20 => (0..3usize).prop_map(Event::Accept),
        2 => Just(Event::ExpireLocks),
        2 => Just(Event::CloseSessions),
        1 => Just(Event::Depose),
        1 => Just(Event::Shutdown),
    ]
}

/// One leader, its driver and one member. `stored` is the share coordinator's state.
struct Term {
    leader: Leader,
    action: Action,
    stored: StoredState,
    write: Option<StoredState>,
    held: Vec<i64>,
    accepted: Vec<(i64, Receipt)>,
}

impl Term {
    fn new(epoch: i32, stored: StoredState) -> Self {
        Self {
            leader: Leader::new(epoch),
            action: Action::Check,
            stored,
            write: None,
            held: Vec::new(),
            accepted: Vec::new(),
        }
    }

    fn step(&mut self, now: Now, input: Input) {
        self.action = self.leader.step(now, input);
        if let Action::Serve(Some(change), _) = &self.action {
            assert_eq!(self.write.replace(change.clone()), None);
        }
    }

    fn is_done(&self, offset: i64) -> bool {
        let mut batches = self.stored.batches.iter();
        offset < self.stored.start_offset
            || batches.any(|it| it.state.is_final() && (it.first..=it.last).contains(&offset))
    }

    fn drive(&mut self, result: Result<(), ErrorCode>) {
        let input = match (&self.action, self.write.take()) {
            (_, Some(change)) => {
                if result.is_ok() {
                    self.stored.merge(&change);
                }
                self.step(NOW, Input::Written(result));
                let is_fenced = result == Err(ErrorCode::FencedLeaderEpoch);
                assert_eq!(self.action == Action::Stop, is_fenced);
                return;
            }
            (Action::Read, _) => Input::Read(result.map(|()| self.stored.clone()), CONFIG),
            (Action::List(_), _) => {
                assert_eq!(self.stored.start_offset, -1);
                Input::Listed(result.ok().map(|()| self.leader.epoch.into()))
            }
            (Action::BackOff, _) => Input::Timer,
            _ => checked(true, true),
        };
        self.step(NOW, input);
    }

    fn acquire(&mut self) -> Option<i64> {
        let limits = FetchLimits {
            records: 1,
            is_strict: true,
            batch_size: 1,
        };
        let acquired = self.leader.update(|it| {
            let offset = it.fetch_offset()?;
            let read = [ReadBatch {
                offsets: offset..offset + 1,
                is_deliverable: true,
            }];
            it.acquire(NOW.monotonic, &"m".into(), (offset, &read), limits)
                .pop()
        });
        Some(acquired.ok()???.offsets.start)
    }

    fn apply(&mut self, event: Event) {
        let is_serving = matches!(self.action, Action::Serve(..));
        match event {
            Event::Drive(result) => self.drive(result),
            Event::Acquire => {
                if let Some(offset) = self.acquire() {
                    assert!(self.stored.start_offset >= 0 && !self.is_done(offset));
                    self.held.push(offset);
                }
            }
            Event::Accept(index) if index < self.held.len() => {
                let offset = self.held.remove(index);
                let batch = Acknowledgement {
                    first: offset,
                    last: offset,
                    types: &[1],
                };
                let receipt = self.leader.acknowledge(NOW.monotonic, "m", &[batch]);
                self.accepted.push((offset, receipt.unwrap()));
            }
            Event::ExpireLocks if is_serving => {
                let monotonic = NOW.monotonic.after(CONFIG.lock_duration);
                self.step(Now { monotonic, ..NOW }, Input::Timer);
                self.held.clear();
            }
            Event::CloseSessions if is_serving => {
                self.step(NOW, checked(true, false));
                let is_idle = self.held.is_empty() && self.write.is_none();
                assert_eq!(self.action == Action::Stop, is_idle);
                assert!(!is_idle || self.accepted.iter().all(|it| self.is_done(it.0)));
            }
            Event::Depose => self.step(NOW, checked(false, true)),
            Event::Shutdown => self.step(NOW, Input::Shutdown),
            _ => {}
        }
        assert!(!matches!(event, Event::Depose | Event::Shutdown) || self.action == Action::Stop);
    }
}

proptest! {
    #[test]
    fn leaders_confirm_only_stored_acknowledgements_and_do_nothing_after_their_end(
        events in prop::collection::vec(event(), 0..300),
    ) {
        let mut term = Term::new(0, StoredState::default());
        for event in events {
            term.apply(event);
            let has_ended = term.action == Action::Stop;
            if has_ended {
                term.step(NOW, Input::Written(Ok(())));
                term.step(NOW, checked(true, true));
                prop_assert!(term.action == Action::Stop && term.acquire().is_none());
            }
            for (offset, receipt) in &term.accepted {
                let result = term.leader.is_durable(*receipt);
                prop_assert_eq!(result == Ok(true), term.is_done(*offset));
                prop_assert_eq!(result.is_err(), has_ended && !term.is_done(*offset));
            }
            if has_ended {
                term = Term::new(term.leader.epoch + 1, term.stored);
            }
        }
    }
}
