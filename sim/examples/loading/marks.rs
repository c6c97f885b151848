//! Coverage marks: situations that some seed must reach, or their handling is untested.

use ottla_sim::app::CoverageMark;

macro_rules! marks {
    ($($name:ident: $description:literal within $seeds:literal,)*) => {
        $(pub(crate) static $name: CoverageMark = CoverageMark::new($description, $seeds);)*

        pub(crate) static ALL: &[&CoverageMark] = &[$(&$name),*];
    };
}

marks! {
    RACE: "two loaders write one range, and the second commit is rejected" within 60,
    COMMIT_RESPONSE_LOST: "a commit succeeds, but its response is lost" within 200,
    COMMIT_LOST: "a commit request is lost" within 200,
    LATE_COUNTS: "a commit takes effect after it timed out" within 1_000,
    LATE_REFUSED: "a commit arrives after it timed out and is rejected" within 200,
    PUBLISHED_BY_ANOTHER: "a loader publishes another loader's files" within 60,
    PUBLISHED_TWICE: "a file is published twice" within 20,
    LIST_LAGS: "a listing omits a decision" within 20,
    INCOMPLETE_UPLOAD: "an incomplete upload is removed" within 20,
    WRONG_LENGTH: "a file's size differs from the bytes written" within 60,
    LEASE_ENDED: "the store closes a file whose lease expired" within 20,
    LEASE_LOST: "a paused loader has lost its file's lease" within 1_000,
    GONE_WHILE_WRITTEN: "a file is removed while its loader writes it" within 60,
    STORE_OUTAGE: "a store outage outlasts the retry timeout" within 200,
    DELETED_LOADED: "records are deleted that were loaded before" within 20,
    GAP: "records are deleted before they are loaded, and skipped" within 200,
    LATE_PARTITION: "a partition added later is loaded" within 60,
    ALL_FILES: "a range closes at the file limit" within 20,
    TIME_SLICED: "follow mode loads more partitions than it has slots" within 60,
    STATE_RACE: "two table commits race, and the second is rejected" within 60,
    TABLE_RESPONSE_LOST: "a table commit succeeds, but its response is lost" within 1_000,
    STATE_TWICE: "a duplicated table commit conflicts with itself" within 1_000,
    STATE_LATE: "a table commit takes effect after it timed out" within 1_000,
    STATES_LAG: "a listing omits a table version" within 60,
    MIGRATED: "a directory of format version 1 is migrated" within 60,
    LATE_COLUMNS: "a version 1 loader adds columns after the migration, and they are kept" within 200,
    UNPUBLISHED_FILE: "a table update finds an unpublished file" within 60,
}
