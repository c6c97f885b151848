//! Fault injection for requests to a remote store.

use std::time::Duration;

use ottla_core::time::Instant;
use ottla_sim::random::SimRandom;

/// The maximum delay of a request.
pub(crate) const LATE_MAX: Duration = Duration::from_secs(5);

/// One in this many requests starts an outage.
const OUTAGE_ONE_IN: u64 = 1_500;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestFault {
    /// Applied and acknowledged.
    Good,
    /// Not applied; the store returns an error.
    Rejected,
    /// Not applied; no response.
    Lost,
    /// Applied; no response.
    ResponseLost,
    /// Applied, but the client gets an error.
    AppliedWithError,
    /// Applied after this delay, when the client has timed out or crashed.
    Delayed(Duration),
    /// Applied twice; the client gets the second response.
    Duplicated,
}

/// A period in which all requests fail.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    until: Instant,
    /// Whether requests are rejected, as by a NameNode in safe mode, or lost.
    fault: RequestFault,
}

impl RequestFault {
    /// Chooses the outcome of a request. `outage` is the latest outage, which this call may
    /// replace.
    pub(super) fn generate(
        outage: &mut Option<Outage>,
        now: Instant,
        random: &mut SimRandom,
    ) -> Self {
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
