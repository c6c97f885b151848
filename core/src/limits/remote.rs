//! The limits of tiered storage.

use crate::time::Duration;

/// The unit of a read from the store. It takes at least as long to transfer as to request.
pub const REMOTE_CHUNK_BYTES: usize = 8 << 20;

/// The default of `ottla.remote.cache.bytes`: the read-ahead of three partitions, or one chunk for
/// each of 32.
pub const REMOTE_CACHE_BYTES: u64 = 256 << 20;

/// A request to the store that takes longer is abandoned. It transfers at most 8 MiB. Transfers
/// that share the link get a multiple of this.
pub const REMOTE_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The pieces that are loaded ahead of a sequential consumer, and thus its parallel requests.
pub(crate) const REMOTE_READ_AHEAD_PIECES: usize = 8;

/// The consumers that can be recognized as sequential at once.
pub(crate) const REMOTE_SEQUENTIAL_READERS_MAX: usize = 256;

/// A smaller piece counts as this large, which bounds the number of the cache's entries.
pub(crate) const REMOTE_CACHE_ENTRY_BYTES_MIN: u64 = 32 << 10;

/// How long an unfinished piece is not evicted after its last use: a few fetch intervals.
pub(crate) const REMOTE_CACHE_PROTECTION: Duration = Duration::from_secs(2);

/// A piece is freed after this time without use, so that an idle broker holds none.
pub(crate) const REMOTE_CACHE_IDLE_MAX: Duration = Duration::from_secs(60);

/// After a failed load, fetches get its error for this long before the next attempt.
pub(crate) const REMOTE_READ_RETRY: Duration = Duration::from_millis(500);

/// The uploads of one commit. Many small segments share a write of the manifest, while large ones
/// become deletable one by one.
pub(crate) const REMOTE_UPLOADS_PER_ROUND: usize = 256;
pub(crate) const REMOTE_UPLOAD_BYTES_PER_ROUND: u64 = 2 << 30;

/// The deletes between which a leader checks for other work.
pub(crate) const REMOTE_DELETES_PER_ROUND: usize = 256;

/// The longest pause between two searches for unreferenced objects.
pub(crate) const REMOTE_SWEEP_INTERVAL_MAX: Duration = Duration::from_hours(24);

/// The default of `ottla.remote.delete.delay.ms`. An operator notices missing records in a week.
#[doc(hidden)]
pub const REMOTE_DELETE_DELAY: Duration = Duration::from_hours(7 * 24);
