//! Fixed limits and timeouts, each with its reason.
//!
//! A limit belongs here if a peer, a file or a long run could otherwise make a resource grow
//! without bound. Values that an operator may set (segment size, retention, ...) are configuration:
//! they and their valid ranges are in the tables of [`crate::config`]. Relations between limits are
//! asserted at compile time.

mod groups;
mod monitoring;
mod patterns;
mod recorder;
mod remote;
mod security;

pub(crate) use self::{groups::*, patterns::*};
pub use self::{monitoring::*, recorder::*, remote::*, security::*};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::limits::*;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::produce_forwarding::{
    HAND_OVER_ANSWER_MAX, HAND_OVER_BYTES_MAX, HAND_OVER_MAX, HAND_OVER_RETRY,
};

/// Bytes of a record batch's header, up to and including its record count.
pub const BATCH_HEADER_BYTES: usize = 61;

/// Bytes of a batch before the part that its length field counts: base offset and length.
pub const BATCH_OVERHEAD_BYTES: usize = 12;

/// The largest segment: positions in an offset index are `i32`.
pub const SEGMENT_BYTES_MAX: u32 = i32::MAX as u32;

/// The smallest segment, Kafka's own minimum for `segment.bytes` before 4.1: small enough for
/// tests, large enough that a batch of one record fits.
pub const SEGMENT_BYTES_MIN: u32 = 14;

/// Offsets in one segment: index entries hold an offset as `i32` relative to the segment's base.
pub const SEGMENT_OFFSETS_MAX: i64 = i32::MAX as i64;

/// Bytes of an entry of an offset index.
pub const OFFSET_INDEX_ENTRY_BYTES: usize = 8;

/// Bytes of a sealed segment's entry in the segment summary file.
pub const SEGMENT_SUMMARY_BYTES: usize = 44;

/// Bytes of the segment summary file that are read: 95,000 segments. The summaries of further
/// segments are read from their indexes.
pub const SEGMENT_SUMMARIES_BYTES_MAX: u64 = 4 << 20;

/// Bytes of a properties file, or of a file that a config provider reads. It is far above any
/// configuration or certificate chain, and stops a mistyped path to a log segment or a device.
pub const CONFIG_FILE_BYTES_MAX: u64 = 16 << 20;

/// Bytes of an entry of a time index.
pub const TIME_INDEX_ENTRY_BYTES: usize = 12;

/// Bytes of an entry of a transaction index.
pub const TXN_INDEX_ENTRY_BYTES: usize = 34;

/// The smallest usable index file: one entry, plus the entry that a time index reserves for the
/// segment roll.
pub const INDEX_BYTES_MIN: u32 = 24;

/// Batches retained for each producer. An idempotent producer has at most five requests in flight
/// (`max.in.flight.requests.per.connection`), so a duplicate is among the last five.
pub const PRODUCER_BATCHES_RETAINED: usize = 5;

/// Requests in flight that an idempotent producer may have.
pub const PRODUCER_REQUESTS_IN_FLIGHT_MAX: usize = 5;

/// Producers tracked for each partition. An entry takes about 200 bytes, so a partition uses at
/// most about 13 MB. Beyond this the least recently active producers are evicted. The protocol
/// allows that: an unknown producer may start with any sequence number.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 65_536;

/// Producers evicted together at the limit, which amortizes the search for the oldest over many
/// appends.
pub const PRODUCERS_EVICTED_AT_ONCE: usize = PRODUCERS_PER_PARTITION_MAX / 8;

/// Bytes of a producer's entry in a snapshot file.
pub const PRODUCER_SNAPSHOT_ENTRY_BYTES: usize = 46;

/// The largest producer snapshot file that is loaded; a larger one is treated as corrupt. Kafka
/// does not limit producers, so this allows fourteen times [`PRODUCERS_PER_PARTITION_MAX`].
pub const PRODUCER_SNAPSHOT_BYTES_MAX: u64 = 44 << 20;

/// Bytes of log between two producer snapshots within a segment. Crash recovery starts at the
/// newest snapshot below the recovery point, so it rereads at most this much durable data. A
/// snapshot costs as many syncs as a roll, and the interval makes them negligible next to the
/// writes. Only segments below Kafka's minimum size, as in tests, get four snapshots each.
pub const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;

/// The largest index file that recovery reads in order to start within a segment. With a larger
/// index it scans the whole segment. A 2 GiB segment with an entry every 2 KiB has a 12 MiB time
/// index.
pub const INDEX_FILE_BYTES_MAX: u64 = 16 << 20;

/// The default of `ottla.max.partitions.per.broker`: twice the largest size of `cargo xtask scale`.
pub const PARTITIONS_PER_BROKER: usize = 200_000;

/// The upper bound on open partition files. Within the bounds the broker uses half of the process's
/// descriptor limit and leaves the rest to connections. An active partition uses three files, so
/// this serves 20,000 of them.
pub const OPEN_FILES_MAX: usize = 65_536;

/// The lower bound on open partition files. With fewer, most fetches would have to open a file.
pub const OPEN_FILES_MIN: usize = 512;

/// Bytes read at once by recovery and other scans of a log. Large enough that the disk streams,
/// small enough that parallel recovery of many partitions stays within memory.
pub const SCAN_CHUNK_BYTES: usize = 256 << 10;

/// The largest batch length that a log scan accepts. The length field is an `i32`, but a batch
/// arrives in a request, which Kafka limits to `socket.request.max.bytes` (100 MiB by default). A
/// larger length is therefore treated as corruption.
pub const BATCH_BYTES_MAX: usize = 1 << 30;

/// Bytes of a checkpoint file that are read. A line is at most about 300 bytes (a topic name of 249
/// characters), so this allows more than 200,000 partitions.
pub const CHECKPOINT_BYTES_MAX: usize = 64 << 20;

/// Batches at the log end whose file position is cached, so that a caught-up fetcher starts at its
/// batch without scanning between two index entries. 24 bytes each.
pub const RECENT_BATCHES_MAX: usize = 64;

/// Fetchers of a partition whose next file position is cached, so that each continues without an
/// index lookup. The index points to the batch before the requested one, which may be just as
/// large. 24 bytes each.
pub const CACHED_READ_POSITIONS_MAX: usize = 16;

/// Written index entries of the active segment that stay in memory. A fetcher that lags further (32
/// MiB with an `index.interval.bytes` of 4 KiB) reads the index file instead.
pub const INDEX_TAIL_ENTRIES_MAX: usize = 8192;

/// Bytes of an index file that a lookup reads at a time: one page of the page cache.
pub const INDEX_BLOCK_BYTES: u64 = 4096;

/// Bytes that a partition accepts before they are written; further appends wait in order. Large
/// enough that the disk always has its next write queued, small enough that a rollback is quick.
pub const PARTITION_UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// Bytes of recent large writes that a node caches for fetchers. At 300 MB/s this covers a consumer
/// that lags by 50 ms.
pub const RECENT_WRITES_BYTES_MAX: usize = 16 << 20;

/// Bytes of read-ahead for sequential fetchers, over all files: one megabyte (the consumer's
/// default fetch size) for each of 16 partitions.
pub const READ_AHEAD_BYTES_MAX: usize = 17 << 20;

/// Threads for blocking disk I/O. More concurrent calls do not make a device faster, and each
/// thread uses memory. Without a limit, opening a thousand partitions would start a thousand
/// threads.
pub const BLOCKING_THREADS_MAX: usize = 32;

/// Uploads in flight. Each holds one of those threads, even while it waits; appends need the rest.
pub(crate) const UPLOADS_MAX: usize = BLOCKING_THREADS_MAX / 2;

/// Threads for syncs. A partition has one sync in flight, which waits for another partition's only
/// beyond this number. The file system commits concurrent syncs together.
#[doc(hidden)]
pub const SYNC_THREADS_MAX: usize = 512;

/// Recovery threads for each unit of `num.recovery.threads.per.data.dir`. After a crash each thread
/// mostly waits for the device.
pub const RECOVERY_THREADS_PER_UNIT: usize = 4;

/// Recovery threads in total. Other disk I/O needs blocking threads too.
pub const RECOVERY_THREADS_MAX: usize = BLOCKING_THREADS_MAX / 2;

/// Partitions that one recovery thread interleaves. It works on one while the others wait for a
/// shared sync. Each may hold one chunk of its log ([`SCAN_CHUNK_BYTES`]).
pub const RECOVERIES_PER_THREAD: usize = 32;

/// Writes without a waiter are synced at the next multiple of this interval on the node's clock.
/// All dirty partitions then share one file system sync, which leaves the device free for syncs
/// that do have a waiter.
pub const BACKGROUND_SYNC_INTERVAL: core::time::Duration = core::time::Duration::from_millis(250);

/// How many extra recovery point checkpoints may be written per
/// `log.flush.offset.checkpoint.interval.ms`, when they would shorten crash recovery. With Kafka's
/// default of one minute that is one every half second. Data written in that time is reread in
/// about as long.
pub const CHECKPOINTS_PER_INTERVAL_MAX: u32 = 120;

/// How long a request for the log end offset waits for written records to be synced.
pub const LOG_END_SYNC_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(1);

/// Bytes of the atomic batch that one controller operation writes. This is Kafka's limit for a
/// metadata batch and its minimum `metadata.log.segment.bytes`, so a batch fits any configured
/// segment.
pub const METADATA_BATCH_BYTES_MAX: usize = 8 << 20;

/// The worst-case size of a record in a batch, without its value: its length, attributes, deltas,
/// and the lengths of key, value and headers.
pub const METADATA_RECORD_OVERHEAD_BYTES: usize = 32;

const _: () = {
    // A batch header must fit into the smallest read of a scan, and a scan must make progress.
    assert!(SCAN_CHUNK_BYTES > BATCH_HEADER_BYTES);
    // A duplicate is detected only while its batch is retained.
    assert!(PRODUCER_BATCHES_RETAINED >= PRODUCER_REQUESTS_IN_FLIGHT_MAX);
    // A snapshot of the maximum number of producers can be loaded (its header has two bytes of
    // version, four of CRC and four of count).
    assert!(
        (PRODUCERS_PER_PARTITION_MAX * PRODUCER_SNAPSHOT_ENTRY_BYTES + 10) as u64
            <= PRODUCER_SNAPSHOT_BYTES_MAX
    );
    // Eviction removes at least one producer and keeps most.
    assert!(
        PRODUCERS_EVICTED_AT_ONCE > 0
            && PRODUCERS_EVICTED_AT_ONCE < PRODUCERS_PER_PARTITION_MAX / 2
    );
    // Positions of a segment fit an index entry; so do the batches in it.
    assert!(
        SEGMENT_BYTES_MAX as i64 <= i32::MAX as i64
            && BATCH_BYTES_MAX as i64 <= SEGMENT_BYTES_MAX as i64
    );
    assert!(INDEX_BYTES_MIN as usize >= 2 * TIME_INDEX_ENTRY_BYTES);
    assert!(INDEX_BYTES_MIN as usize >= OFFSET_INDEX_ENTRY_BYTES);
};

/// The most topics that are parsed from a member's subscription. A larger subscription is treated
/// as unreadable, so its offsets are retained, which is safe. About 100,000 names fit the default
/// request size.
pub const GROUP_SUBSCRIBED_TOPICS_MAX: usize = 100_000;

/// Has no effect: the log cleaner compacts `__consumer_offsets`.
pub const GROUP_LOG_REWRITE_BYTES_MIN: usize = 8 << 20;

/// Has no effect, like [`GROUP_LOG_REWRITE_BYTES_MIN`].
pub const GROUP_LOG_REWRITE_RATIO: usize = 4;

/// Bytes of one coordinator append: tombstones, or batched records. A lower
/// `max.message.bytes` of the offsets topic overrides it (Kafka's default is 1 MiB).
pub const GROUP_APPEND_BYTES_MAX: usize = 512 << 10;

const _: () = assert!(GROUP_APPEND_BYTES_MAX < 1 << 20);

/// The longest string in a group record, whose length field is an `i16`.
pub const GROUP_STRING_BYTES_MAX: usize = i16::MAX as usize;

/// How many protocols (assignors) a member may offer. Clients have a handful; each is compared with
/// those of all other members at every rebalance.
pub const GROUP_PROTOCOLS_MAX: usize = 256;

/// Bytes of a member's metadata over all its protocols. It stays in memory for the member's
/// lifetime. A subscription to [`GROUP_SUBSCRIBED_TOPICS_MAX`] topics takes about 10 MB, ten times
/// the default record size limit.
pub const GROUP_MEMBER_METADATA_BYTES_MAX: usize = 16 << 20;

/// The longest part of a member id that a client chooses (its client id or its static id), in
/// bytes. A record's strings take at most 32,767 bytes, and the random part needs 37 of them.
pub const GROUP_MEMBER_ID_PREFIX_MAX: usize = 32_000;

const _: () = assert!(GROUP_MEMBER_ID_PREFIX_MAX + 37 <= GROUP_STRING_BYTES_MAX);

/// How long a new member's JoinGroup may wait: five minutes, as in Kafka. The member cannot send
/// heartbeats yet and may have disconnected, so the wait needs a bound.
pub const GROUP_NEW_MEMBER_JOIN_TIMEOUT: core::time::Duration =
    core::time::Duration::from_secs(5 * 60);

/// A group timer that fires this late means that the broker or its host was paused. The broker
/// received no heartbeats during the pause: they are still queued, or the members have to
/// reconnect.
pub const GROUP_PAUSE_THRESHOLD: core::time::Duration = core::time::Duration::from_secs(1);

/// Bytes per read when a `__consumer_offsets` partition is loaded. Large enough that throughput
/// dominates the number of reads, small enough that fifty concurrent loads fit in memory.
pub const GROUP_LOAD_READ_BYTES: usize = 1 << 20;

/// The largest batch, decompressed, that is loaded from a `__consumer_offsets` partition. Kafka's
/// own come from at most one request, whose default limit is 100 MiB.
pub const GROUP_LOAD_BATCH_BYTES_MAX: usize = 128 << 20;

/// The minimum age of a committed offset before a loading coordinator deletes it because its topic
/// is unknown. The previous coordinator may have had newer metadata.
pub const GROUP_UNKNOWN_TOPIC_AGE: core::time::Duration = core::time::Duration::from_secs(30);

/// The back-off before a coordinator shard reloads a log that failed. The partition needs time to
/// reopen, and a broken disk must not be retried in a tight loop.
pub const GROUP_RELOAD_DELAY: core::time::Duration = core::time::Duration::from_secs(1);

/// The most records that one controller request may write. They must fit one atomic batch.
pub const RECORDS_PER_METADATA_REQUEST_MAX: usize = 10_000;

/// The longest topic name in UTF-16 units, as in Kafka. A directory name has at most 255 bytes, and
/// must also hold the partition number and the deletion suffix.
pub const TOPIC_NAME_LENGTH_MAX: usize = 249;

/// Admin and producer id requests that may queue for the controller. Further requests wait in their
/// connections.
pub const CONTROLLER_REQUESTS_WAITING_MAX: usize = 256;

/// Topics whose automatic creation is in flight. A client that requests more has to retry.
pub const TOPICS_IN_CREATION_MAX: usize = 1000;

/// Replicas that a broker does not host yet, and whose log directory AlterReplicaLogDirs has named.
/// The broker places others itself; the reassignment tool's retry then moves them.
#[doc(hidden)]
pub const PREFERRED_LOG_DIRS_MAX: usize = 100_000;

/// Published metadata deltas by which a subscriber may lag before it must process the whole image.
pub const METADATA_DELTAS_WAITING_MAX: usize = 1024;

/// How long a client may stall in the middle of a large frame. The frame holds request memory
/// meanwhile.
pub const FRAME_STALL_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(30);

/// How long a client may leave responses unread while other connections need memory that it holds:
/// that of the responses, or of its partly received next request.
pub const RESPONSE_UNREAD_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(30);

/// The initial back-off before a partition that failed to open is retried. It doubles after each
/// failure, so that freed disk space is noticed soon and a broken disk is retried rarely.
pub const PARTITION_REOPEN_DELAY_MIN: core::time::Duration = core::time::Duration::from_secs(1);
/// The upper bound of the back-off that starts at [`PARTITION_REOPEN_DELAY_MIN`].
pub const PARTITION_REOPEN_DELAY_MAX: core::time::Duration = core::time::Duration::from_secs(60);

/// A full or unreadable disk counts as healthy again after this time, until it fails again.
pub(crate) const DISK_FAULT_EXPIRY: core::time::Duration = core::time::Duration::from_secs(10);

/// A single read error may be transient. After this many at one offset, leadership moves to another
/// replica.
pub(crate) const READ_FAILURES_MAX: u32 = 3;

/// The offsets whose failed reads a replica counts: enough for its followers and some consumers.
pub(crate) const FAILED_READ_OFFSETS_MAX: usize = 16;

/// How long shutdown waits for truncations in progress, which are normally brief.
pub const TRUNCATION_WAIT_MAX: core::time::Duration = core::time::Duration::from_secs(1);
/// How often shutdown checks whether truncations have completed.
pub const TRUNCATION_POLL_INTERVAL: core::time::Duration = core::time::Duration::from_millis(2);

/// How long each step of a move between log directories may block a partition's appends. On a
/// slower disk the attempt is abandoned.
pub const MOVE_WRITE_PAUSE_MAX: core::time::Duration = core::time::Duration::from_secs(2);

/// How long a partition that was copied to another log directory waits for the metadata to record
/// the assignment. Other moves are queued meanwhile.
pub const MOVE_ASSIGNMENT_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(10);

/// A follower's back-off after it failed to write fetched records, for example on a full disk.
pub const REPLICA_FETCH_BACKOFF: core::time::Duration = core::time::Duration::from_secs(1);

/// How long a broker has to reconnect after its controller connection closed, before the controller
/// considers it dead. A dying process closes its connections, and a live one reconnects
/// immediately.
pub const BROKER_RECONNECT_GRACE: core::time::Duration = core::time::Duration::from_millis(100);

/// The largest plausible skew between two correct clocks. It is the default of
/// `message.timestamp.after.max.ms`.
pub const CLOCK_SKEW_MAX: core::time::Duration = core::time::Duration::from_secs(3600);

/// The controller's back-off before it retries a fencing that the metadata log rejected.
pub const FENCING_RETRY_DELAY: core::time::Duration = core::time::Duration::from_secs(1);

/// Fetch connections from a follower to one leader, so that a long poll does not block a partition
/// that has just synced. Each further connection uses a quarter of the previous one's maximum wait,
/// down to a few milliseconds. Four are too few for a hundred partitions with ten writes a second
/// each.
pub const REPLICA_FETCH_CONNECTIONS: u32 = 8;

/// The partitions that a follower lists in one Fetch request, so that the leader responds in time.
#[doc(hidden)]
pub const REPLICA_FETCH_ENTRIES_MAX: usize = 25_000;

/// The timeout for connecting to another node, and for its response beyond the request's maximum
/// wait.
pub const REPLICA_RESPONSE_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(2);

/// How long after a leader failed to respond to this follower the broker reports no leader to
/// clients. If the leader is dead, its successor is elected within that time.
pub const LEADER_SUSPICION_PERIOD: core::time::Duration = core::time::Duration::from_millis(500);

/// The interval between probes of a process that appears to be exiting.
pub const PROBE_DELAY: core::time::Duration = core::time::Duration::from_millis(10);

/// How often a controller checks that its own entry in the voter set is up to date.
pub const VOTER_AUTO_JOIN_INTERVAL: core::time::Duration = core::time::Duration::from_secs(10);
/// How soon a controller checks its entry in the voter set again after it requested a change.
pub const VOTER_AUTO_JOIN_BACKOFF: core::time::Duration = core::time::Duration::from_millis(500);

/// How often the quorum leader checks whether a joining voter has caught up.
pub const VOTER_CATCH_UP_POLL_INTERVAL: core::time::Duration =
    core::time::Duration::from_millis(20);

/// Bytes that each log directory reserves for metadata (`ottla.reserve.bytes`): enough for
/// thousands of deletions and a few restarts.
pub const RESERVE_BYTES: u64 = 8 << 20;

/// The size that each log directory's journal grows to (`ottla.journal.bytes`). Segments are synced
/// once for each half of it: with a thousand busy partitions, 32 KiB of each at a time.
pub const JOURNAL_BYTES: u64 = 64 << 20;

/// The smallest journal: each half has four blocks.
pub const JOURNAL_BYTES_MIN: u64 = 32 << 10;

/// The largest journal. Recovery reads the whole file into memory.
pub const JOURNAL_BYTES_MAX: u64 = 1 << 30;

/// The largest write that is copied into the journal. For more, a second write costs about as much
/// as a sync of the segment.
pub const JOURNAL_APPEND_BYTES_MAX: usize = 64 << 10;

/// The segments that are synced at once to free a journal's space. The file system commits them
/// together; more would only take threads.
#[doc(hidden)]
pub const JOURNAL_FLUSHES_MAX: usize = 64;

/// The most that a partition gathers in memory for one write to its segment. It is below the size
/// at which a write may bypass the page cache.
#[doc(hidden)]
pub const TAIL_BYTES_MAX: usize = 60 << 10;

/// The largest append that is gathered. A larger one would share its write with few others.
#[doc(hidden)]
pub const TAIL_APPEND_BYTES_MAX: usize = 16 << 10;

/// How long a segment's file may lack a gathered append, which other programs do not see.
#[doc(hidden)]
pub const TAIL_AGE_MAX: core::time::Duration = core::time::Duration::from_secs(1);

/// The disk space that is allocated at a time for gathered appends.
#[doc(hidden)]
pub const TAIL_ALLOCATION_BYTES: u64 = 128 << 10;

/// Appends are gathered while this many partitions have entries in the journal. With fewer, the
/// writes to the segments cost less than those to the journal.
#[doc(hidden)]
pub const GATHERING_PARTITIONS_MIN: usize = 8;

/// The largest journal frame. One is written while the next fills, so a journal holds twice this
/// much memory. A write that does not fit is synced in its segment.
pub const JOURNAL_FRAME_BYTES_MAX: usize = 4 << 20;

/// The filler that follows a small frame at the end of the journal file. Writing it takes about as
/// long as one more sync.
pub const JOURNAL_GROWTH_BYTES: usize = 256 << 10;

/// The delay after start-up before the reserve is first written, so that it does not slow the
/// start.
pub const RESERVE_DELAY: core::time::Duration = core::time::Duration::from_secs(1);
/// How often the broker checks whether a disk that is low on space can hold its reserve again.
/// Until then its replicas accept no records.
pub const RESERVE_INTERVAL: core::time::Duration = core::time::Duration::from_secs(5);
/// After a file system reported free space that it did not have, the reserve is retried only once
/// in this many checks.
pub const RESERVE_RETRY_INTERVALS: u32 = 12;

/// Free disk bytes that a voter needs to take over from a resigning leader. With less it would soon
/// have to resign too.
pub const VOTER_FREE_BYTES_MIN: u64 = 1 << 20;

/// The metadata log replicas that the quorum leader tracks. A fetcher can claim any id. Voters are
/// tracked beyond this limit.
pub const QUORUM_REPLICAS_MAX: usize = 10_000;

/// A metadata log replica that has not fetched for this long is not reported, as in Kafka.
pub const QUORUM_OBSERVER_EXPIRY_MS: i64 = 300_000;

/// A metadata log replica that was at the log end this recently is close enough to become a voter.
pub const QUORUM_CAUGHT_UP_MS: i64 = 60_000;

/// Bytes of a metadata snapshot in one FetchSnapshot response.
pub const SNAPSHOT_PART_BYTES_MAX: usize = 4 << 20;

/// A follower's initial back-off after its leader did not respond. It doubles up to
/// `replica.fetch.backoff.ms`.
pub const REPLICA_RETRY_MIN: core::time::Duration = core::time::Duration::from_millis(20);

/// A follower's initial back-off for a partition that the leader rejected. It doubles up to
/// `replica.fetch.backoff.ms`. A new leader often receives a fetch just before it learns of its
/// leadership, and producers wait for its followers.
pub const REPLICA_ERROR_BACKOFF_MIN: core::time::Duration = core::time::Duration::from_millis(2);

/// The most epochs that a quorum node can have missed: half a year at one election a second. A
/// larger jump means that the epoch is invalid.
pub const EPOCH_JUMP_MAX: i32 = 1 << 24;

/// The longest that a voter waits to start an election after its connection to the leader closed.
pub const DISCONNECT_ELECTION_DELAY_MAX: core::time::Duration =
    core::time::Duration::from_millis(50);

/// The back-off between an observer's requests to discover the quorum leader.
pub const LEADER_DISCOVERY_BACKOFF: core::time::Duration = core::time::Duration::from_millis(50);

/// The back-off between a broker's registration attempts.
pub const BROKER_REGISTRATION_RETRY: core::time::Duration = core::time::Duration::from_millis(100);

/// The heartbeat interval of a broker that waits to be unfenced or to complete a controlled
/// shutdown.
pub const BROKER_FENCED_HEARTBEAT: core::time::Duration = core::time::Duration::from_millis(50);

/// How long a controlled shutdown waits for leadership to move to other brokers.
pub const CONTROLLED_SHUTDOWN_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(10);

/// How long a broker keeps serving after a controlled shutdown has moved its last leadership. Some
/// clients learn of a new leader only from error responses.
pub const SHUTDOWN_LINGER: core::time::Duration = core::time::Duration::from_millis(250);

/// A leader's back-off before its next AlterPartition, after the controller rejected an ISR change.
pub const ALTER_PARTITION_BACKOFF: core::time::Duration = core::time::Duration::from_secs(1);

/// Requests of one connection that are processed concurrently. The Java producer pipelines five,
/// franz-go more. At the limit the broker stops reading the connection.
pub const REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX: usize = 64;

/// Bytes of one connection's requests in flight, at which the broker starts no more. A disk writes
/// this much within ten milliseconds, and it bounds the memory of an unthrottled producer.
pub const REQUEST_BYTES_PER_CONNECTION_MAX: usize = 8 << 20;

/// Bytes of unsent responses on one connection, at which the broker starts no more of its requests.
/// A single response may be larger (a 50 MiB fetch).
pub const RESPONSE_BYTES_WAITING_MAX: usize = 1 << 20;

/// Bytes of all requests that are in flight or partly received. At the limit the broker stops
/// reading connections. This is Kafka's `queued.max.request.bytes`, which is unbounded there.
/// Fetches and inter-node requests have an additional [`SMALL_REQUEST_BYTES_MAX`] and
/// [`MODERATE_REQUEST_BYTES_MAX`] of their own.
pub const REQUEST_BYTES_MAX: usize = 512 << 20;

/// Bytes of delayed requests, such as long polls and JoinGroup, that are accounted separately from
/// [`REQUEST_BYTES_MAX`]. Beyond this a delayed request stays in its original pool.
pub const WAITING_REQUEST_BYTES_MAX: usize = 512 << 20;

/// Bytes of a frame that are buffered before it is charged to [`REQUEST_BYTES_MAX`], and the
/// initial buffer size. Most requests are smaller.
pub const FRAME_INITIAL_BYTES: usize = 16 << 10;

/// The size of a frame's buffer and its charge, as a multiple of the bytes received. A client that
/// declares a large frame and sends little costs at most this multiple of what it sent. After a
/// complete frame, the next buffer may start at that frame's size.
pub const FRAME_GROWTH: usize = 4;

/// The largest `socket.request.max.bytes`: one such frame must fit into the memory for requests.
pub const FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;

/// Entries of one request: the elements of all its lists, nested ones included, and its tagged
/// fields. It allows 100,000 topics of one partition each. A handler may hold a shared lock while
/// it processes the entries, so this also bounds how long other requests wait for that lock.
pub const REQUEST_ENTRIES_MAX: usize = 250_000;

/// Entries of a request that creates or deletes topics or partitions, or alters configurations.
/// The controller processes one request at a time, and one request may write only
/// [`RECORDS_PER_METADATA_REQUEST_MAX`] records. A partition with five replicas takes six entries.
pub const CONTROLLER_REQUEST_ENTRIES_MAX: usize = 6 * RECORDS_PER_METADATA_REQUEST_MAX;

/// Entries of a request whose lists do not grow with the number of topics or groups (listeners,
/// features, log directories, filters), and tagged fields of a request header.
pub const SHORT_REQUEST_ENTRIES_MAX: usize = 1000;

/// Resources other than topics in one DescribeConfigs request. The broker describes every key for
/// any group name, so the size of the cluster does not bound the response.
pub const DESCRIBED_NON_TOPIC_RESOURCES_MAX: usize = 10_000;

/// Entries that repeat an earlier partition, in a request where each becomes a record, a waiter or
/// a copy of the partition's state. No client repeats partitions.
pub const REPEATED_PARTITIONS_MAX: usize = 1000;

/// Entries of a DescribeConfigs request that repeat a resource with other keys. Each copies values
/// of up to 32 KiB.
#[doc(hidden)]
pub const REPEATED_RESOURCES_MAX: usize = 100;

/// Entries of a rejected request that each get an error in the response. Above this the response
/// would take too much memory, and the broker closes the connection instead.
pub const REJECTED_ENTRIES_MAX: usize = 1 << 21;

/// Entries of a rejected request that get the error message as well as the error code. The message
/// is much longer than a typical entry.
pub const REJECTION_MESSAGES_MAX: usize = 1000;

/// Entries of a request that is processed on the threads that serve connections: about a
/// millisecond of work. A request with more entries is processed on a separate thread.
pub const INLINE_ENTRIES_MAX: usize = 256;

/// The same for Produce and Fetch, where thousands of partitions are normal traffic.
pub const INLINE_DATA_ENTRIES_MAX: usize = 4096;

/// The same for DescribeConfigs, where one entry yields up to hundreds of keys.
pub const INLINE_CONFIG_ENTRIES_MAX: usize = 8;

/// Bytes of a request, other than Produce, that is processed on the threads that serve connections.
pub const INLINE_REQUEST_BYTES_MAX: usize = 1 << 20;

/// Threads that process large requests at the same time. They are part of
/// [`BLOCKING_THREADS_MAX`], most of which must stay available for disk I/O.
pub const LARGE_REQUEST_THREADS_MAX: usize = 4;

const _: () = assert!(LARGE_REQUEST_THREADS_MAX <= BLOCKING_THREADS_MAX / 4);
const _: () = assert!(INLINE_ENTRIES_MAX <= SHORT_REQUEST_ENTRIES_MAX);
const _: () = assert!(REQUEST_ENTRIES_MAX < REJECTED_ENTRIES_MAX);

/// Entries of a Fetch request. Each takes about 800 bytes, besides the records.
#[doc(hidden)]
pub const FETCH_ENTRIES_MAX: usize = 2 * FETCH_SESSION_PARTITIONS_MAX;

/// The estimated memory of a response that lists or describes stored state, with its encoding.
#[doc(hidden)]
pub const LISTING_BYTES_MAX: usize = 192 << 20;

/// The bytes that encoding may copy into a response other than a fetch's.
#[doc(hidden)]
pub const RESPONSE_COPIED_BYTES_MAX: usize = 120 << 20;

/// Partitions of all share sessions together: about 160 MB.
#[doc(hidden)]
pub const SHARE_SESSIONS_PARTITIONS_MAX: usize = 4_000_000;

/// Partitions of a consumer's fetch session, about 250 bytes each. One with more sends full
/// fetch requests without a session.
pub const FETCH_SESSION_PARTITIONS_MAX: usize = 50_000;

/// Partitions of all fetch sessions together: about 100 MB.
pub const FETCH_SESSIONS_PARTITIONS_MAX: usize = 400_000;

const _: () = assert!(FETCH_SESSION_PARTITIONS_MAX <= FETCH_SESSIONS_PARTITIONS_MAX);

/// The most that the records of one batch may decompress to, unless `max.message.bytes` is larger.
/// Kafka has no such limit, but most consumers decompress a batch into memory, and a megabyte of
/// zstd can hold 30 GB. Producers' buffers are smaller than this (32 MiB in Java by default).
pub const BATCH_DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The bytes that a timestamp lookup may decompress in one segment: enough for any validated batch.
/// Beyond that the lookup uses only a batch's header.
pub const LOOKUP_BATCH_BYTES_MAX: usize = BATCH_DECOMPRESSED_BYTES_MAX;

/// Invalid records of a rejected batch that the response reports individually. The producer fails
/// the other records with them. A small batch may hold millions.
pub const RECORD_ERRORS_MAX: usize = 1000;

/// Client addresses that are tracked in order to rate-limit warnings about them.
pub const WARNED_SOURCES_MAX: usize = 1024;

/// Steps that a connection takes before it yields to other tasks.
pub const CONNECTION_STEPS_PER_POLL: usize = 64;

/// Response buffers in one vectored write.
pub const WRITE_PIECES_PER_CALL: usize = 64;

/// The part of [`REQUEST_BYTES_MAX`] for requests that are charged only when complete (up to
/// [`FRAME_INITIAL_BYTES`]). A stalled client cannot hold this memory.
pub const SMALL_REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX / 8;

/// The largest request in the moderate size class: twice the producer's default `max.request.size`.
pub const MODERATE_FRAME_BYTES: usize = 2 << 20;

/// The part of [`REQUEST_BYTES_MAX`] for requests up to [`MODERATE_FRAME_BYTES`], so that a few
/// clients that stall in large frames do not block ordinary producers.
pub const MODERATE_REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX / 4;

/// The part of [`MODERATE_REQUEST_BYTES_MAX`] that is granted only to complete a frame, so that
/// partly received frames cannot deadlock. The large size class reserves [`FRAME_BYTES_MAX`] for
/// this.
pub const MODERATE_FINISHING_BYTES_MAX: usize = MODERATE_REQUEST_BYTES_MAX / 4;

/// The estimated ratio of decoded size to wire size for a request without records, based on a list
/// of partitions.
pub const DECODED_GROWTH: usize = 8;

/// The minimum receive rate of a large frame, after an allowance of [`FRAME_STALL_TIMEOUT`]. A slow
/// link reaches it; a client that trickles bytes to hold memory does not.
pub const FRAME_BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// Bytes of records in unsent fetch responses, over all connections. It equals the request memory
/// and serves sixty consumers that catch up at 8 MiB a fetch. Followers have a separate budget of
/// the same size.
pub const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The largest fetch response in the small size class. A larger fetch is reduced to this size when
/// the large pool is exhausted.
pub const RESPONSE_BYTES_SMALL: usize = 1 << 20;

/// The part of [`RESPONSE_BYTES_MAX`] for small responses, so that clients that leave large
/// responses unread do not block others.
pub const SMALL_RESPONSE_BYTES_MAX: usize = RESPONSE_BYTES_MAX / 4;

const _: () = assert!(MODERATE_FRAME_BYTES * DECODED_GROWTH <= MODERATE_FINISHING_BYTES_MAX);
const _: () = assert!(RESPONSE_BYTES_SMALL <= SMALL_RESPONSE_BYTES_MAX);
// A semaphore acquires a `u32` of permits, one per KiB.
const _: () = assert!(RESPONSE_BYTES_MAX / 1024 < u32::MAX as usize);
const _: () = assert!(FRAME_INITIAL_BYTES < MODERATE_FRAME_BYTES);
const _: () = assert!(MODERATE_FRAME_BYTES < FRAME_BYTES_MAX);
// The largest frame must fit into the large size class.
const _: () = assert!(
    SMALL_REQUEST_BYTES_MAX + MODERATE_REQUEST_BYTES_MAX + FRAME_BYTES_MAX < REQUEST_BYTES_MAX
);
// A semaphore acquires a `u32` of permits, one per KiB.
const _: () = assert!(REQUEST_BYTES_MAX / 1024 < u32::MAX as usize);
const _: () = assert!(WAITING_REQUEST_BYTES_MAX / 1024 < u32::MAX as usize);

/// Connections over all listeners, regardless of `max.connections`. It bounds the size of a
/// semaphore.
pub const CONNECTIONS_MAX: usize = 1 << 24;
