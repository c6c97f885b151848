//! Limits of the patterns in requests. A unit of work takes up to about ten nanoseconds.

/// The depth of a pattern's tree. Its compiler is recursive, and takes over 8 KiB of stack for each
/// level in a debug build.
pub(crate) const PATTERN_DEPTH_MAX: usize = 100;

/// A compiled pattern: about 250,000 states, or a thousand times `.{249}`.
pub(crate) const PATTERN_NFA_BYTES_MAX: usize = 8 << 20;

/// The known transitions of a pattern. At the limit they are dropped, and computed again.
pub(crate) const PATTERN_DFA_BYTES_MAX: usize = 4 << 20;

/// The stored results of a pattern: about 80,000 names. Further names are matched each time.
pub(crate) const PATTERN_RESULTS_BYTES_MAX: usize = 8 << 20;

/// The work for one name. It suffices for the largest pattern and the longest topic name.
pub(crate) const PATTERN_NAME_WORK_MAX: usize = 64 << 20;

/// The work after which the next request with a pattern has its turn.
pub(crate) const PATTERN_TURN_WORK: usize = 4 << 20;

/// The patterns that a node keeps compiled. Each turn searches them.
pub(crate) const PATTERNS_CACHED_MAX: usize = 256;

/// The memory of those patterns.
pub(crate) const PATTERN_CACHE_BYTES_MAX: usize = 32 << 20;

/// The compiled patterns of all client metrics subscriptions. An ordinary one takes 2 KiB.
pub(crate) const CLIENT_METRICS_PATTERNS_BYTES_MAX: usize = 16 << 20;
