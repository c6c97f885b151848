//! The bounds, each with its reason, in one place.
//!
//! A limit here is one that a peer, a file or a long run could otherwise push without end. What an
//! operator may set (segment size, retention, ...) is configuration: it and its permitted range are
//! in the tables of [`crate::config`]. The relations between limits are asserted when the crate is
//! compiled.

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

/// The smallest segment, Kafka's own minimum for `segment.bytes` before 4.1: small enough for tests,
/// large enough that a batch of one record fits.
pub const SEGMENT_BYTES_MIN: u32 = 14;

/// Offsets in one segment: index entries hold an offset as `i32` relative to the segment's base.
pub const SEGMENT_OFFSETS_MAX: i64 = i32::MAX as i64;

/// Bytes of an entry of an offset index.
pub const OFFSET_INDEX_ENTRY_BYTES: usize = 8;

/// Bytes of a sealed segment's entry in the file of summaries.
pub const SEGMENT_SUMMARY_BYTES: usize = 44;

/// Bytes of that file that are read: 95,000 segments. What a longer one says is read from the indexes.
pub const SEGMENT_SUMMARIES_BYTES_MAX: u64 = 4 << 20;

/// Bytes of a properties file, or of a file that a config provider reads. It is far above any
/// configuration or certificate chain, and stops a mistyped path to a log segment or a device.
pub const CONFIG_FILE_BYTES_MAX: u64 = 16 << 20;

/// Bytes of an entry of a time index.
pub const TIME_INDEX_ENTRY_BYTES: usize = 12;

/// Bytes of an entry of a transaction index.
pub const TXN_INDEX_ENTRY_BYTES: usize = 34;

/// The smallest index file that a segment can work with: one entry, and the one that a time index
/// keeps for the roll.
pub const INDEX_BYTES_MIN: u32 = 24;

/// Batches remembered for each producer. Clients keep at most five requests in flight
/// (`max.in.flight.requests.per.connection` with idempotence), so a repeat is among the last five.
pub const PRODUCER_BATCHES_KEPT: usize = 5;

/// Requests in flight that a client with idempotence may have.
pub const PRODUCER_REQUESTS_IN_FLIGHT_MAX: usize = 5;

/// Producers remembered for each partition. An entry takes about 200 bytes, so a partition's share
/// is bounded by about 13 MB; past it those that wrote longest ago are forgotten, which Kafka's
/// protocol allows (a producer unknown to the partition may start with any sequence number).
pub const PRODUCERS_PER_PARTITION_MAX: usize = 65_536;

/// Producers forgotten at once when the limit is met, so that finding the oldest is paid once for
/// many appends.
pub const PRODUCERS_EVICTED_AT_ONCE: usize = PRODUCERS_PER_PARTITION_MAX / 8;

/// Bytes of a producer's entry in a snapshot file.
pub const PRODUCER_SNAPSHOT_ENTRY_BYTES: usize = 46;

/// Bytes of a snapshot file that are read into memory; a larger one is taken for damaged.
/// Kafka has no bound on producers, so this leaves room for fourteen times ours.
pub const PRODUCER_SNAPSHOT_BYTES_MAX: u64 = 44 << 20;

/// Bytes of log between two snapshots of the producers within a segment. Recovery after a crash reads
/// from the newest one below the recovery point on: this much more at most than is not durable. Each
/// costs four syncs, so it is large enough that they do not show beside the writes. A topic of small
/// segments has four in each.
pub const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;

/// Bytes of an index file that recovery reads to begin within a segment; past it the segment is read
/// whole. A segment of 2 GiB with an entry every 2 KiB has 12 MiB of time index.
pub const INDEX_FILE_BYTES_MAX: u64 = 16 << 20;

/// Files of partitions that are kept open, at most and at least; in between it is half of what the
/// process may have open, so that connections fit too. A partition that is written to uses three, so
/// this serves 20,000 of them; with fewer than the least, a fetch opens a file more often than not.
pub const OPEN_FILES_MAX: usize = 65_536;

/// See [`OPEN_FILES_MAX`].
pub const OPEN_FILES_MIN: usize = 512;

/// Bytes read at once by recovery and other scans of a log. Large enough that the disk streams,
/// small enough that parallel recovery of many partitions stays within memory.
pub const SCAN_CHUNK_BYTES: usize = 256 << 10;

/// The largest batch that a scan of a log believes in: the length field is an `i32`, but a batch
/// comes in a request, and Kafka takes none above `socket.request.max.bytes` (100 MiB by default), so
/// that a larger length is taken for damage.
pub const BATCH_BYTES_MAX: usize = 1 << 30;

/// Bytes of a checkpoint file that are read. A line is at most about 300 bytes (a topic of 249
/// characters), so this is room for more than 200,000 partitions.
pub const CHECKPOINT_BYTES_MAX: usize = 64 << 20;

/// Batches whose exact position a log remembers at its end, so that a reader that keeps up starts
/// at its batch without scanning the stretch between two index entries. 24 bytes each.
pub const RECENT_BATCHES_MAX: usize = 64;

/// Readers of a partition whose next position is remembered, so that each goes on without a look at the index:
/// an index leads to the batch before the wanted one, which may be as large. 24 bytes each.
pub const READERS_FOLLOWED_MAX: usize = 16;

/// Index entries of the active segment kept in memory although they are written: a reader that far
/// behind (at `index.interval.bytes` of 4 KiB: 32 MiB) looks them up in the file instead.
pub const INDEX_TAIL_ENTRIES_MAX: usize = 8192;

/// Bytes of an index file that are read at a time in search of an entry: a page of the page cache.
pub const INDEX_BLOCK_BYTES: u64 = 4096;

/// Bytes that a partition takes before they are written; further appends wait in order. Enough that a
/// disk always has its next write at hand, little enough that undoing them is quick.
pub const PARTITION_UNWRITTEN_BYTES_MAX: usize = 32 << 20;

/// Bytes of large writes that a node remembers for those who read them next: at 300 MB a second what a
/// consumer reads that is 50 ms behind.
pub const RECENT_WRITES_BYTES_MAX: usize = 16 << 20;

/// Bytes that are read before readers who go on ask for them, those of all files together: a megabyte, as
/// consumers ask for by default, from each of 16 partitions.
pub const READ_AHEAD_BYTES_MAX: usize = 17 << 20;

/// Threads that wait for devices. A device takes as many calls at once as helps it; each thread holds memory,
/// and a thousand partitions that are opened at once would start one each.
pub const BLOCKING_THREADS_MAX: usize = 32;

/// Threads that recover partitions for each of `num.recovery.threads.per.data.dir`: after a crash each waits for the
/// device most of the time.
pub const RECOVERY_THREADS_PER_UNIT: usize = 4;

/// All of them: others wait for devices too.
pub const RECOVERY_THREADS_MAX: usize = BLOCKING_THREADS_MAX / 2;

/// Partitions that such a thread recovers in turn, going on with one while others wait for a sync, which serves all that
/// wait. Each may hold a chunk of its log ([`SCAN_CHUNK_BYTES`]).
pub const RECOVERIES_PER_THREAD: usize = 32;

/// What was written and nobody waits for is synced at the node's next multiple of this time: all partitions
/// that were written to share one sync of their file system, and the device has the rest of its time for those
/// who do wait.
pub const SYNC_ROUND: core::time::Duration = core::time::Duration::from_millis(250);

/// So many times in the time between two checkpoints (`log.flush.offset.checkpoint.interval.ms`) the recovery points
/// may be written by themselves, when a check after a crash could begin later. With Kafka's minute that is
/// every half second: what a disk takes in that time is read again in about as long.
pub const CHECKPOINTS_PER_INTERVAL_MAX: u32 = 120;

/// How long somebody who asks for a log's end waits at most for the sync of what is written.
pub const SETTLE_MAX: core::time::Duration = core::time::Duration::from_secs(1);

/// Bytes of the batch that one decision of the controller makes: it counts as a whole or not at all.
/// Kafka's own limit for a batch of the metadata log, and its smallest `metadata.log.segment.bytes`,
/// so that a batch fits whatever segment is configured.
pub const METADATA_BATCH_BYTES_MAX: usize = 8 << 20;

/// What a record takes in a batch beside its value: its length, attributes, deltas, and the lengths
/// of key, value and headers, each as long as it can be.
pub const METADATA_RECORD_OVERHEAD_BYTES: usize = 32;

const _: () = {
    // A batch header must fit into the smallest read of a scan, and a scan must make progress.
    assert!(SCAN_CHUNK_BYTES > BATCH_HEADER_BYTES);
    // A repeat can be recognised as long as its batch is remembered.
    assert!(PRODUCER_BATCHES_KEPT >= PRODUCER_REQUESTS_IN_FLIGHT_MAX);
    // A snapshot of all producers we may hold can be read back (two bytes of version, four of CRC,
    // four of the count).
    assert!(
        (PRODUCERS_PER_PARTITION_MAX * PRODUCER_SNAPSHOT_ENTRY_BYTES + 10) as u64
            <= PRODUCER_SNAPSHOT_BYTES_MAX
    );
    // Eviction makes room and leaves most.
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

/// The largest number of topics that a member's subscription is read for. A subscription with more
/// is treated as unreadable: its offsets are then kept, which is safe. 100,000 names are about what
/// fits the default request size.
pub const GROUP_SUBSCRIBED_TOPICS_MAX: usize = 100_000;

/// The size that a `__consumer_offsets` partition's log may always reach before the live state is
/// written anew, or that of a segment if it is less. Loading 8 MiB takes well under a second, so rewriting a smaller log gains nothing.
pub const GROUP_LOG_REWRITE_BYTES_MIN: usize = 8 << 20;

/// How many times larger than the live state the log may grow. Each rewrite writes the live state
/// once for at least this many times its size of ordinary appends: a write amplification of at most
/// a quarter, for a load that reads at most five times what it keeps.
pub const GROUP_LOG_REWRITE_RATIO: usize = 4;

/// The size of one append of a rewrite, of tombstones, and of what the driver gathers into one
/// batch, less where the `max.message.bytes` of the offsets topic is less (Kafka's default is 1 MiB).
pub const GROUP_APPEND_BYTES_MAX: usize = 512 << 10;

const _: () = assert!(GROUP_APPEND_BYTES_MAX < 1 << 20);
const _: () = assert!(GROUP_APPEND_BYTES_MAX < GROUP_LOG_REWRITE_BYTES_MIN);

/// The longest string that a record of a group holds: its length is an `i16`.
pub const GROUP_STRING_BYTES_MAX: usize = i16::MAX as usize;

/// How many protocols (assignors) a member may offer. Clients have a handful; each is compared with
/// those of all other members at every rebalance.
pub const GROUP_PROTOCOLS_MAX: usize = 256;

/// Bytes of metadata that a member may offer, all its protocols together: they stay in memory as long
/// as the member. A subscription to [`GROUP_SUBSCRIBED_TOPICS_MAX`] topics takes about 10 MB, ten
/// times what a record may be by default.
pub const GROUP_MEMBER_METADATA_BYTES_MAX: usize = 16 << 20;

/// The longest part of a member id that a client chooses (its client id or its static id), in
/// bytes. A record's strings take at most 32,767 bytes, and the random part needs 37 of them.
pub const GROUP_MEMBER_ID_PREFIX_MAX: usize = 32_000;

const _: () = assert!(GROUP_MEMBER_ID_PREFIX_MAX + 37 <= GROUP_STRING_BYTES_MAX);

/// How long a new member's JoinGroup may wait. It cannot send heartbeats yet and its connection may
/// be gone, so it needs an end: Kafka's five minutes.
pub const GROUP_NEW_MEMBER_JOIN_TIMEOUT: core::time::Duration =
    core::time::Duration::from_secs(5 * 60);

/// So late a group's timers only come where the broker itself stood still: stopped, or its host was. It has
/// heard nobody meanwhile, whose heartbeats it finds now or who have to connect anew.
pub const GROUP_TIMER_LATE: core::time::Duration = core::time::Duration::from_secs(1);

/// How much of a `__consumer_offsets` partition is read at once when it is loaded: large enough that
/// the disk's own time counts and not the number of reads, small enough that fifty partitions loaded
/// at once stay within memory.
pub const GROUP_LOAD_READ_BYTES: usize = 1 << 20;

/// The largest batch, decompressed, that is loaded from a `__consumer_offsets` partition. Kafka's
/// own come from at most one request, whose default limit is 100 MiB.
pub const GROUP_LOAD_BATCH_BYTES_MAX: usize = 128 << 20;

/// How old a committed offset must be before it is forgotten because its topic is not known where the groups are loaded: the
/// coordinator before may have been ahead in the metadata.
pub const GROUP_UNKNOWN_TOPIC_AGE: core::time::Duration = core::time::Duration::from_secs(30);

/// How long a shard whose log was lost waits before it loads it again: the partition needs a moment
/// to be opened anew, and a disk that stays broken must not be asked in a tight loop.
pub const GROUP_RELOAD_DELAY: core::time::Duration = core::time::Duration::from_secs(1);

/// The most records that one request to the controller may make: they must fit one batch, which counts
/// as a whole or not at all.
pub const RECORDS_PER_METADATA_REQUEST_MAX: usize = 10_000;

/// Characters (UTF-16 units) of a topic's name, as at Kafka: a folder's name is at most 255 bytes, and
/// a partition's number and the suffix of a deletion must fit behind it.
pub const TOPIC_NAME_LENGTH_MAX: usize = 249;

/// Requests that may wait for the controller: those of administrators and for blocks of producer ids.
/// More wait in their connections.
pub const CONTROLLER_REQUESTS_WAITING_MAX: usize = 256;

/// Topics that are being made at once because clients asked for them. Who asks for more has to ask again.
pub const TOPICS_IN_CREATION_MAX: usize = 1000;

/// Published changes of the metadata that a follower may lag behind before it must look at the whole
/// image.
pub const METADATA_DELTAS_WAITING_MAX: usize = 1024;

/// How long a sender that is in the middle of a large frame may be silent. Its part of the memory for
/// requests is held for it meanwhile.
pub const FRAME_SILENCE_MAX: core::time::Duration = core::time::Duration::from_secs(30);

/// How long a reader may leave its answers unread while others wait for the memory that they take, or that the request takes
/// which it has begun to send behind them.
pub const ANSWER_UNREAD_MAX: core::time::Duration = core::time::Duration::from_secs(30);

/// How long a node waits before it tries again to open a partition that could not be opened, at
/// first and at most (it doubles): soon enough that a disk with room again is noticed, seldom enough
/// that a disk that stays broken is left alone.
pub const PARTITION_REOPEN_DELAY_MIN: core::time::Duration = core::time::Duration::from_secs(1);
/// See [`PARTITION_REOPEN_DELAY_MIN`].
pub const PARTITION_REOPEN_DELAY_MAX: core::time::Duration = core::time::Duration::from_secs(60);

/// How long a broker that stops waits at the most for partitions that are being cut, which takes moments.
pub const PARTITION_CUT_MAX: core::time::Duration = core::time::Duration::from_secs(1);
/// Between two looks whether they are.
pub const PARTITION_CUT_PAUSE: core::time::Duration = core::time::Duration::from_millis(2);

/// How long appends to a partition wait at the most for each step of its move to another log directory: a disk that takes longer
/// does not get it now.
pub const PARTITION_HELD_MAX: core::time::Duration = core::time::Duration::from_secs(2);

/// How long a partition that is copied to another log directory waits there until the metadata says so, while others wait for their
/// turn to be copied.
pub const MOVE_TOLD_MAX: core::time::Duration = core::time::Duration::from_secs(10);

/// How long a follower waits before it asks its leader again after what it got could not be written, as on a
/// full disk.
pub const REPLICA_FETCH_BACKOFF: core::time::Duration = core::time::Duration::from_secs(1);

/// How long a broker has to be heard of again after its connection to the controller was closed, before it is taken for
/// dead: a process that dies closes its connections, and one that lives opens another at once.
pub const BROKER_LOST_GRACE: core::time::Duration = core::time::Duration::from_millis(100);

/// Clocks that are further apart are not both right. It is the default of `message.timestamp.after.max.ms`.
pub const CLOCKS_APART_MAX: core::time::Duration = core::time::Duration::from_secs(3600);

/// How long the controller waits before it fences a broker once more that the log would not have fenced.
pub const FENCING_RETRY_DELAY: core::time::Duration = core::time::Duration::from_secs(1);

/// Connections from a follower to a leader: one that waits for news holds up no partition that has just synced. Each
/// further one lets the leader wait a quarter as long, down to a few milliseconds. With four, a hundred partitions of one leader
/// that were written to ten times a second each waited for one another.
pub const REPLICA_LANES: u32 = 8;

/// How long an answer of another node may take beyond what it was let wait, and a connection to it: what hangs for longer is given up.
pub const REPLICA_ANSWER_MAX: core::time::Duration = core::time::Duration::from_secs(2);

/// So long after a leader did not answer its follower, clients are told that there is none: the next one is found within that
/// time, if it is gone.
pub const LEADER_MISSED: core::time::Duration = core::time::Duration::from_millis(500);

/// Between two looks whether a process that seems to end has ended.
pub const PROBE_DELAY: core::time::Duration = core::time::Duration::from_millis(10);

/// How often a controller looks whether its vote is as it should be, and how soon again after it had to change it.
pub const OWN_VOTE_INTERVAL: core::time::Duration = core::time::Duration::from_secs(10);
/// See [`OWN_VOTE_INTERVAL`].
pub const OWN_VOTE_PAUSE: core::time::Duration = core::time::Duration::from_millis(500);

/// How often a leader looks whether a replica that is to vote has caught up.
pub const VOTER_CHECK_PAUSE: core::time::Duration = core::time::Duration::from_millis(20);

/// Bytes that each log directory keeps in reserve for the metadata (`ottla.reserve.bytes`): enough for thousands of deletions,
/// and for what a few starts write.
pub const RESERVE_BYTES: u64 = 8 << 20;

/// How long after a start they are first written: a start is not to wait for them.
pub const RESERVE_DELAY: core::time::Duration = core::time::Duration::from_secs(1);
/// How often it is looked whether a disk that was short has room for them again: until then its replicas take no records.
pub const RESERVE_INTERVAL: core::time::Duration = core::time::Duration::from_secs(5);
/// Every so many times those are made, too, whose file system said before that it had room, and had none.
pub const RESERVE_INTERVALS_MISLED: u32 = 12;

/// Bytes free on its disk without which a voter does not take over from a leader that has asked it to: with as little it
/// would soon ask others.
pub const VOTER_ROOM_MIN: u64 = 1 << 20;

/// How much of a snapshot of the metadata goes into one answer.
pub const SNAPSHOT_PART_BYTES_MAX: usize = 4 << 20;

/// How long a follower waits after a leader did not answer; it doubles up to `replica.fetch.backoff.ms`.
pub const REPLICA_RETRY_MIN: core::time::Duration = core::time::Duration::from_millis(20);

/// How long a follower waits with a partition that its leader has just refused; it doubles up to `replica.fetch.backoff.ms`. The
/// next leader is often asked a moment before it hears that it leads, and writers wait for its followers.
pub const REPLICA_REFUSED_MIN: core::time::Duration = core::time::Duration::from_millis(2);

/// How many epochs a node of the quorum can have missed at the most: with a new one each second, half a year. Whoever claims more
/// has garbage for an epoch.
pub const EPOCH_LEAP_MAX: i32 = 1 << 24;

/// How long at most a voter waits before it asks for votes, once its leader's connection is closed.
pub const CONTROLLER_LOST_PATIENCE: core::time::Duration = core::time::Duration::from_millis(50);

/// Between two questions of a node without a vote that looks for the quorum's leader.
pub const CONTROLLER_SEARCH_PAUSE: core::time::Duration = core::time::Duration::from_millis(50);

/// Between two attempts of a broker to be taken in.
pub const BROKER_REGISTRATION_RETRY: core::time::Duration = core::time::Duration::from_millis(100);

/// Between the heartbeats of a broker that waits to be let in, or to go.
pub const BROKER_FENCED_HEARTBEAT: core::time::Duration = core::time::Duration::from_millis(50);

/// How long a broker that is shut down waits for others to take over what it leads.
pub const BROKER_LEAVE_MAX: core::time::Duration = core::time::Duration::from_secs(10);

/// How long a broker that has handed over all that it led stays to tell clients who leads: some hear it from errors alone.
pub const FAREWELL: core::time::Duration = core::time::Duration::from_millis(250);

/// How long a leader waits before it proposes other replicas in sync, after the controller has refused some.
pub const ISR_REFUSED_DELAY: core::time::Duration = core::time::Duration::from_secs(1);

/// Requests of one connection that are answered at once. Java's producer pipelines five, franz-go
/// more; beyond this the connection is not read.
pub const REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX: usize = 64;

/// Bytes of requests being answered for one connection; until there are fewer no more are begun. A device
/// takes them within ten milliseconds, and a producer that sends as fast as it can holds no more memory.
pub const REQUEST_BYTES_PER_CONNECTION_MAX: usize = 8 << 20;

/// Bytes of answers that wait to be sent to one connection before another request of it is taken.
/// One answer may be larger (a fetch of 50 MiB): then it is the only one.
pub const RESPONSE_BYTES_WAITING_MAX: usize = 1 << 20;

/// Bytes of all requests that are being answered or are half received. Beyond this connections are
/// not read. Kafka's `queued.max.request.bytes`, which is unbounded there. Fetches and what other nodes
/// ask have [`SMALL_REQUEST_BYTES_MAX`] and [`MODERATE_REQUEST_BYTES_MAX`] once more for themselves.
pub const REQUEST_BYTES_MAX: usize = 512 << 20;

/// Bytes of requests that are not [`REQUEST_BYTES_MAX`]'s any more: they wait for something to happen, as long
/// polls and the members of a group do. Those beyond it stay where they are.
pub const WAITING_REQUEST_BYTES_MAX: usize = 512 << 20;

/// What a frame may take before it is counted against [`REQUEST_BYTES_MAX`], and the first size of
/// its buffer: most requests are smaller.
pub const FRAME_BYTES_AT_ONCE: usize = 16 << 10;

/// How much a frame's buffer grows at once, and what it is charged for, as a multiple of the bytes that
/// have arrived: a sender that announces much and sends little costs at most this many times what it
/// sent. One that has completed a frame is trusted with as much for the next.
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

/// Entries of an OffsetCommit or OffsetDelete request that repeat an earlier partition. Each
/// becomes a record while the coordinator's lock is held, and no client repeats partitions.
pub const REPEATED_PARTITIONS_MAX: usize = 1000;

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

/// Partitions of one fetch session. About 250 bytes each; a reader of more names them all in every
/// request, as before there were sessions.
pub const FETCH_SESSION_PARTITIONS_MAX: usize = 50_000;

/// Partitions of all fetch sessions together: about 100 MB.
pub const FETCH_SESSIONS_PARTITIONS_MAX: usize = 400_000;

const _: () = assert!(FETCH_SESSION_PARTITIONS_MAX <= FETCH_SESSIONS_PARTITIONS_MAX);

/// The largest batch, opened, in which an offset is looked up by time. One that swells more is answered
/// by its header alone.
pub const LOOKUP_BATCH_BYTES_MAX: usize = 64 << 20;

/// Records of a refused batch of which its producer is told what is wrong with each. The others it takes for refused with
/// them; a small batch may hold millions.
pub const RECORD_ERRORS_MAX: usize = 1000;

/// Sources of bad bytes that are remembered so as not to be warned about again at once.
pub const WARNED_SOURCES_MAX: usize = 1024;

/// Steps that a connection takes before it lets other tasks run.
pub const CONNECTION_STEPS_PER_TURN: usize = 64;

/// Pieces of answers that one system call sends.
pub const WRITE_PIECES_PER_CALL: usize = 64;

/// Of [`REQUEST_BYTES_MAX`], what is kept for requests that are counted only once they are whole
/// ([`FRAME_BYTES_AT_ONCE`] at most): no sender can hold it by falling silent.
pub const SMALL_REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX / 8;

/// The largest request that is not counted with the large ones: twice a producer's `max.request.size`.
pub const MODERATE_FRAME_BYTES: usize = 2 << 20;

/// Of [`REQUEST_BYTES_MAX`], what is kept for requests up to [`MODERATE_FRAME_BYTES`], so that few
/// senders who announce large frames and fall silent do not keep ordinary producers waiting.
pub const MODERATE_REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX / 4;

/// Of [`MODERATE_REQUEST_BYTES_MAX`], what only a frame that gets all it still needs is given, so that
/// frames that are half here never wait for one another. Large ones keep [`FRAME_BYTES_MAX`] so.
pub const MODERATE_FINISHING_BYTES_MAX: usize = MODERATE_REQUEST_BYTES_MAX / 4;

/// How much larger a request is once it is read, where it is fields and not records: about what a list
/// of partitions needs.
pub const DECODED_GROWTH: usize = 8;

/// The bytes a second that the sender of a large frame must reach, beside half a minute that it may be
/// silent: a slow line does, one that drips to hold the memory does not.
pub const FRAME_BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// Bytes of records in answers to fetches that are not sent yet, of all connections together. As
/// much as requests may hold: sixty consumers that catch up with 8 MiB a fetch. Followers have as much
/// for themselves.
pub const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The largest answer to a fetch when there is no room for what it wants, and what is small enough
/// for the part of [`RESPONSE_BYTES_MAX`] that large answers leave alone.
pub const RESPONSE_BYTES_SMALL: usize = 1 << 20;

/// Of [`RESPONSE_BYTES_MAX`], what is kept for small answers, so that readers of much who do not read
/// on leave something for others.
pub const SMALL_RESPONSE_BYTES_MAX: usize = RESPONSE_BYTES_MAX / 4;

const _: () = assert!(MODERATE_FRAME_BYTES * DECODED_GROWTH <= MODERATE_FINISHING_BYTES_MAX);
const _: () = assert!(RESPONSE_BYTES_SMALL <= SMALL_RESPONSE_BYTES_MAX);
// A counter of kibibytes must not overflow a semaphore's request.
const _: () = assert!(RESPONSE_BYTES_MAX / 1024 < u32::MAX as usize);
const _: () = assert!(FRAME_BYTES_AT_ONCE < MODERATE_FRAME_BYTES);
const _: () = assert!(MODERATE_FRAME_BYTES < FRAME_BYTES_MAX);
// The largest frame must fit into what is left for large ones.
const _: () = assert!(
    SMALL_REQUEST_BYTES_MAX + MODERATE_REQUEST_BYTES_MAX + FRAME_BYTES_MAX < REQUEST_BYTES_MAX
);
// A counter of kibibytes must not overflow a semaphore's request.
const _: () = assert!(REQUEST_BYTES_MAX / 1024 < u32::MAX as usize);
const _: () = assert!(WAITING_REQUEST_BYTES_MAX / 1024 < u32::MAX as usize);

/// Connections of all listeners together, whatever `max.connections` says: a semaphore's bound.
pub const CONNECTIONS_MAX: usize = 1 << 24;
