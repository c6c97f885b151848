//! The CPU time of each phase of a run. It is no part of the history.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use crate::cpu_time;

/// In the order of a run.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    Start,
    Faults,
    /// From the end of the faults until the cluster is idle.
    Recovery,
    FinalRead,
    /// The last power loss, and the second read.
    PowerLoss,
    Checkers,
}

impl Phase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Faults => "faults",
            Self::Recovery => "recovery",
            Self::FinalRead => "final read",
            Self::PowerLoss => "power loss",
            Self::Checkers => "checkers",
        }
    }
}

/// Milliseconds, in steps of ten.
pub(crate) type CpuByPhase = BTreeMap<Phase, u64>;

thread_local! {
    // Each run has its own thread and its own process.
    static STARTS: RefCell<Vec<(Phase, Duration)>> = const { RefCell::new(Vec::new()) };
}

fn used() -> Duration {
    cpu_time::of_process(std::process::id()).unwrap_or_default()
}

pub(crate) fn begin(phase: Phase) {
    STARTS.with_borrow_mut(|it| it.push((phase, used())));
}

/// Ends the last phase.
pub(crate) fn take() -> CpuByPhase {
    split(&STARTS.take(), used())
}

/// The time before the first of `starts` belongs to [`Phase::Start`].
fn split(starts: &[(Phase, Duration)], end: Duration) -> CpuByPhase {
    let begins = [&(Phase::Start, Duration::ZERO)].into_iter().chain(starts);
    let ends = starts.iter().map(|it| it.1).chain([end]);
    begins
        .zip(ends)
        .map(|((phase, begin), end)| (*phase, end.saturating_sub(*begin).as_millis() as u64))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_phase_lasts_until_the_next_one() {
        let ms = Duration::from_millis;
        assert_eq!(
            split(
                &[(Phase::Faults, ms(10)), (Phase::Checkers, ms(50))],
                ms(70)
            ),
            [
                (Phase::Start, 10),
                (Phase::Faults, 40),
                (Phase::Checkers, 20)
            ]
            .into()
        );
    }
}
