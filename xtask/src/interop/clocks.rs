//! Times a check with both the monotonic clock and the wall clock.
//!
//! Kafka's Java clients measure timeouts with the wall clock. If it jumps forward by half a minute,
//! as on a resumed virtual machine, every pending operation times out. That looks like an
//! unresponsive broker, but is a fault of the machine.

use std::{
    fmt,
    time::{Duration, Instant, SystemTime},
};

/// A larger difference between the two clocks counts as a jump.
const JUMP_MIN: Duration = Duration::from_secs(2);

/// Both clocks at one moment.
pub(super) struct Clocks {
    monotonic: Instant,
    wall: SystemTime,
}

impl Clocks {
    pub(super) fn read() -> Self {
        Self {
            monotonic: Instant::now(),
            wall: SystemTime::now(),
        }
    }

    /// Whether the wall clock has jumped since this reading.
    pub(super) fn has_jumped(&self) -> bool {
        let expected = self.wall + self.monotonic.elapsed();
        let skew = match SystemTime::now().duration_since(expected) {
            Ok(ahead) => ahead,
            Err(behind) => behind.duration(),
        };
        skew > JUMP_MIN
    }
}

impl fmt::Display for Clocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.monotonic.elapsed().as_secs_f64();
        write!(f, "{seconds:.1} s")?;
        if self.has_jumped() {
            let wall = self.wall.elapsed().unwrap_or_default().as_secs_f64();
            write!(f, ", {wall:.1} s by the wall clock, which jumped")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_and_backward_clock_jumps_are_detected() {
        let now = Clocks::read();
        let (monotonic, hour) = (now.monotonic, Duration::from_secs(3600));
        assert!(!now.has_jumped());
        for wall in [now.wall - hour, now.wall + hour] {
            assert!(Clocks { monotonic, wall }.has_jumped());
        }
    }
}
