//! Named points at which the simulator may force a legal but unusual choice in a driver: a delay, a
//! tiny limit, a retry or an early timeout. The model is FoundationDB's `BUGGIFY`.
//!
//! A scenario enables points by name. In a production build no point is ever forced, and the
//! compiler removes the unusual path.

pub use crate::probe::Point;

macro_rules! points {
    ($($point:ident = $name:literal: $description:literal,)*) => {
        $(
            #[doc = $description]
            pub static $point: Point = Point { name: $name, description: $description };
        )*

        /// Every point.
        pub static ALL: &[&Point] = &[$(&$point),*];
    };
}

points! {
    LATE_DISK_COMPLETION = "late-disk-completion": "A partition learns late that a write or sync has completed.",
    LATE_FETCH_READ = "late-fetch-read": "The leader pauses between completing a fetch and reading its records.",
    LATE_FETCH_RESPONSE = "late-fetch-response": "A follower pauses before it handles a fetch response.",
    LATE_ALTER_PARTITION = "late-alter-partition": "A leader pauses between building and sending AlterPartition.",
    LATE_ALTER_PARTITION_RESPONSE = "late-alter-partition-response": "A leader pauses before it handles the AlterPartition response.",
    LATE_PARTITION_UPDATE = "late-partition-update": "A broker pauses between updating its image and updating its partitions.",
    LATE_ELECTION_OUTPUT = "late-election-output": "A voter pauses before it persists, sends or applies a decision.",
    LATE_COORDINATOR_COMMIT = "late-coordinator-commit": "A coordinator learns late that its append is committed.",
    LATE_HEARTBEAT = "late-heartbeat": "A broker pauses before it sends a heartbeat or its registration.",
    LATE_JOURNAL_FRAME = "late-journal-frame": "The journal pauses between building a frame and writing it.",
    LATE_SEGMENT_SWAP = "late-segment-swap": "The log cleaner pauses before it replaces segments.",
    LATE_VERIFICATION = "late-verification": "A leader learns late that the coordinator has confirmed a transactional write.",
    LATE_MARKERS = "late-markers": "A transaction coordinator pauses before it sends markers.",
    LATE_SHARE_STATE_WRITE = "late-share-state-write": "A share partition pauses before it sends a write to its coordinator.",
    REPEATED_MARKERS = "repeated-markers": "A transaction coordinator discards the results of its markers and retries.",
    HIGH_PRODUCER_EPOCH = "high-producer-epoch": "A new transactional id starts with an epoch that is nearly exhausted.",
    TINY_REPLICA_FETCH = "tiny-replica-fetch": "A follower fetches one batch.",
    TINY_METADATA_FETCH = "tiny-metadata-fetch": "A node fetches one batch of the metadata log.",
    TINY_METADATA_READ = "tiny-metadata-read": "A node replays one batch of the metadata log.",
    TINY_SNAPSHOT_CHUNK = "tiny-snapshot-chunk": "A node fetches 100 bytes of a metadata snapshot.",
    TINY_GROUP_LOAD = "tiny-group-load": "A coordinator loads its log one batch at a time.",
    TINY_WRITE_BUFFER = "tiny-write-buffer": "A partition makes appends wait once 300 bytes are unwritten.",
    REPEATED_ALTER_PARTITION = "repeated-alter-partition": "A leader discards the AlterPartition response and retries.",
    REPEATED_FETCH = "repeated-fetch": "A follower discards a partition's fetch response and retries.",
    EARLY_GATHERING = "early-gathering": "A partition gathers an append in memory although few partitions use the journal.",
    EARLY_FETCH_TIMEOUT = "early-fetch-timeout": "A node treats a responding quorum leader as unreachable.",
    EARLY_RESIGNATION = "early-resignation": "The quorum leader hands over to another voter.",
}
