//! The released limits and coverage mark of produce forwarding. Nothing uses them.

use core::time::Duration;

use crate::marks::Mark;

#[deprecated(note = "brokers do not forward produce requests")]
#[doc(hidden)]
pub const HAND_OVER_MAX: Duration = Duration::from_millis(150);

#[deprecated(note = "brokers do not forward produce requests")]
#[doc(hidden)]
pub const HAND_OVER_RETRY: Duration = Duration::from_millis(2);

#[deprecated(note = "brokers do not forward produce requests")]
#[doc(hidden)]
pub const HAND_OVER_ANSWER_MAX: Duration = Duration::from_secs(1);

#[deprecated(note = "brokers do not forward produce requests")]
#[doc(hidden)]
pub const HAND_OVER_BYTES_MAX: usize = 32 << 20;

#[deprecated(note = "brokers do not forward produce requests")]
#[doc(hidden)]
pub static APPEND_PASSED_ON: Mark = Mark::new(
    "APPEND_PASSED_ON",
    "an append is forwarded to the new leader",
);
