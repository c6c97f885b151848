//! Deprecated names in [`crate::limits`].

use core::time::Duration;

use crate::limits;

#[deprecated(note = "use `PRODUCER_BATCHES_RETAINED`")]
#[doc(hidden)]
pub const PRODUCER_BATCHES_KEPT: usize = limits::PRODUCER_BATCHES_RETAINED;

#[deprecated(note = "use `CACHED_READ_POSITIONS_MAX`")]
#[doc(hidden)]
pub const READERS_FOLLOWED_MAX: usize = limits::CACHED_READ_POSITIONS_MAX;

#[deprecated(note = "use `BACKGROUND_SYNC_INTERVAL`")]
#[doc(hidden)]
pub const SYNC_ROUND: Duration = limits::BACKGROUND_SYNC_INTERVAL;

#[deprecated(note = "use `LOG_END_SYNC_TIMEOUT`")]
#[doc(hidden)]
pub const SETTLE_MAX: Duration = limits::LOG_END_SYNC_TIMEOUT;

#[deprecated(note = "use `GROUP_PAUSE_THRESHOLD`")]
#[doc(hidden)]
pub const GROUP_TIMER_LATE: Duration = limits::GROUP_PAUSE_THRESHOLD;

#[deprecated(note = "use `FRAME_STALL_TIMEOUT`")]
#[doc(hidden)]
pub const FRAME_SILENCE_MAX: Duration = limits::FRAME_STALL_TIMEOUT;

#[deprecated(note = "use `RESPONSE_UNREAD_TIMEOUT`")]
#[doc(hidden)]
pub const ANSWER_UNREAD_MAX: Duration = limits::RESPONSE_UNREAD_TIMEOUT;

#[deprecated(note = "use `TRUNCATION_WAIT_MAX`")]
#[doc(hidden)]
pub const PARTITION_CUT_MAX: Duration = limits::TRUNCATION_WAIT_MAX;

#[deprecated(note = "use `TRUNCATION_POLL_INTERVAL`")]
#[doc(hidden)]
pub const PARTITION_CUT_PAUSE: Duration = limits::TRUNCATION_POLL_INTERVAL;

#[deprecated(note = "use `MOVE_WRITE_PAUSE_MAX`")]
#[doc(hidden)]
pub const PARTITION_HELD_MAX: Duration = limits::MOVE_WRITE_PAUSE_MAX;

#[deprecated(note = "use `MOVE_ASSIGNMENT_TIMEOUT`")]
#[doc(hidden)]
pub const MOVE_TOLD_MAX: Duration = limits::MOVE_ASSIGNMENT_TIMEOUT;

#[deprecated(note = "use `BROKER_RECONNECT_GRACE`")]
#[doc(hidden)]
pub const BROKER_LOST_GRACE: Duration = limits::BROKER_RECONNECT_GRACE;

#[deprecated(note = "use `CLOCK_SKEW_MAX`")]
#[doc(hidden)]
pub const CLOCKS_APART_MAX: Duration = limits::CLOCK_SKEW_MAX;

#[deprecated(note = "use `REPLICA_FETCH_CONNECTIONS`")]
#[doc(hidden)]
pub const REPLICA_LANES: u32 = limits::REPLICA_FETCH_CONNECTIONS;

#[deprecated(note = "use `REPLICA_RESPONSE_TIMEOUT`")]
#[doc(hidden)]
pub const REPLICA_ANSWER_MAX: Duration = limits::REPLICA_RESPONSE_TIMEOUT;

#[deprecated(note = "use `LEADER_SUSPICION_PERIOD`")]
#[doc(hidden)]
pub const LEADER_MISSED: Duration = limits::LEADER_SUSPICION_PERIOD;

#[deprecated(note = "use `VOTER_AUTO_JOIN_INTERVAL`")]
#[doc(hidden)]
pub const OWN_VOTE_INTERVAL: Duration = limits::VOTER_AUTO_JOIN_INTERVAL;

#[deprecated(note = "use `VOTER_AUTO_JOIN_BACKOFF`")]
#[doc(hidden)]
pub const OWN_VOTE_PAUSE: Duration = limits::VOTER_AUTO_JOIN_BACKOFF;

#[deprecated(note = "use `VOTER_CATCH_UP_POLL_INTERVAL`")]
#[doc(hidden)]
pub const VOTER_CHECK_PAUSE: Duration = limits::VOTER_CATCH_UP_POLL_INTERVAL;

#[deprecated(note = "use `RESERVE_RETRY_INTERVALS`")]
#[doc(hidden)]
pub const RESERVE_INTERVALS_MISLED: u32 = limits::RESERVE_RETRY_INTERVALS;

#[deprecated(note = "use `VOTER_FREE_BYTES_MIN`")]
#[doc(hidden)]
pub const VOTER_ROOM_MIN: u64 = limits::VOTER_FREE_BYTES_MIN;

#[deprecated(note = "use `REPLICA_ERROR_BACKOFF_MIN`")]
#[doc(hidden)]
pub const REPLICA_REFUSED_MIN: Duration = limits::REPLICA_ERROR_BACKOFF_MIN;

#[deprecated(note = "use `EPOCH_JUMP_MAX`")]
#[doc(hidden)]
pub const EPOCH_LEAP_MAX: i32 = limits::EPOCH_JUMP_MAX;

#[deprecated(note = "use `DISCONNECT_ELECTION_DELAY_MAX`")]
#[doc(hidden)]
pub const CONTROLLER_LOST_PATIENCE: Duration = limits::DISCONNECT_ELECTION_DELAY_MAX;

#[deprecated(note = "use `LEADER_DISCOVERY_BACKOFF`")]
#[doc(hidden)]
pub const CONTROLLER_SEARCH_PAUSE: Duration = limits::LEADER_DISCOVERY_BACKOFF;

#[deprecated(note = "use `CONTROLLED_SHUTDOWN_TIMEOUT`")]
#[doc(hidden)]
pub const BROKER_LEAVE_MAX: Duration = limits::CONTROLLED_SHUTDOWN_TIMEOUT;

#[deprecated(note = "use `SHUTDOWN_LINGER`")]
#[doc(hidden)]
pub const FAREWELL: Duration = limits::SHUTDOWN_LINGER;

#[deprecated(note = "use `ALTER_PARTITION_BACKOFF`")]
#[doc(hidden)]
pub const ISR_REFUSED_DELAY: Duration = limits::ALTER_PARTITION_BACKOFF;

#[deprecated(note = "use `FRAME_INITIAL_BYTES`")]
#[doc(hidden)]
pub const FRAME_BYTES_AT_ONCE: usize = limits::FRAME_INITIAL_BYTES;

#[deprecated(note = "use `CONNECTION_STEPS_PER_POLL`")]
#[doc(hidden)]
pub const CONNECTION_STEPS_PER_TURN: usize = limits::CONNECTION_STEPS_PER_POLL;
