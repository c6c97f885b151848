//! What becomes of requests to a store that is far away.

use std::time::Duration;

use ottla_core::time::Instant;
use ottla_sim::random::SimRandom;

/// The longest that a request is on its way.
pub(crate) const LATE_MAX: Duration = Duration::from_secs(5);

/// One request in so many finds that the store has just gone away.
const OUTAGE_ONE_IN: u64 = 1_500;

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestFault {
    /// It is done and answered.
    Good,
    /// Nothing is done, and the store says so.
    Rejected,
    /// Nothing is done, and nobody says so.
    Lost,
    /// It is done, and nobody says so.
    ResponseLost,
    /// It is done, and what is heard is an error.
    AppliedWithError,
    /// It is done so much later: whoever asked has given up, or is dead.
    Delayed(Duration),
    /// It is done twice, and the second answer is heard.
    Duplicated,
}

/// A time in which nobody gets anything done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    until: Instant,
    /// Whether the store says so, as a name node in safe mode does.
    fault: RequestFault,
}

impl RequestFault {
    /// Of a request that comes now. `outage` is the last one, and may be another behind it.
    pub(super) fn generate(outage: &mut Option<Outage>, now: Instant, random: &mut SimRandom) -> Self {
        if random.chance(1, OUTAGE_ONE_IN) {
            *outage = Some(Outage {
                until: now.after(random.micros(200_000..=9_000_000)),
                fault: random.pick(&[Self::Rejected, Self::Lost]),
            });
        }
        if let Some(outage) = outage.filter(|outage| now < outage.until) {
            return outage.fault;
        }
        match random.within(0..=199) {
            0 | 1 => Self::Rejected,
            2 | 3 => Self::Lost,
            4 | 5 => Self::ResponseLost,
            6 => Self::AppliedWithError,
            7..=9 => Self::Delayed(random.micros(1_000_000..=LATE_MAX.as_micros() as u64)),
            10 | 11 => Self::Duplicated,
            _ => Self::Good,
        }
    }
}
