//! What has to happen in some seed, or nothing is known of how loads come through it.

use ottla_sim::app::Mark;

macro_rules! marks {
    ($($name:ident: $says:literal within $seeds:literal,)*) => {
        $(pub(crate) static $name: Mark = Mark::new($says, $seeds);)*

        pub(crate) static ALL: &[&Mark] = &[$(&$name),*];
    };
}

marks! {
    RACE: "two loaders have written one range, and the second one's decision is refused" within 60,
    MADE_UNHEARD: "a decision is made, and its loader does not hear of it" within 200,
    LOST_UNHEARD: "a decision is lost on its way, and its loader does not hear of it" within 200,
    LATE_COUNTS: "a decision arrives after its loader has given it up, and counts" within 1_000,
    LATE_REFUSED: "a decision arrives after its loader has given it up, and another one is there" within 200,
    NAMED_BY_ANOTHER: "files get their names from another loader than wrote them" within 60,
    NAMED_TWICE: "a file that has its name is given it once more" within 20,
    LIST_LAGS: "a list of decisions lacks one" within 20,
    CUT_UPLOAD: "an upload that was cut off is removed" within 20,
    WRONG_LENGTH: "a file has another length than was written" within 60,
    LEASE_ENDED: "the store ends a file whose loader is not heard of any more" within 20,
    LEASE_LOST: "a loader that stood still may not write its file any more" within 1_000,
    GONE_WHILE_WRITTEN: "a file is removed while its loader writes it" within 60,
    STORE_AWAY: "the store is away for longer than a load has patience" within 200,
    DELETED_LOADED: "records are deleted that were loaded before" within 20,
    GAP: "records are deleted before they are loaded, and passed over" within 200,
    LATE_PARTITION: "a partition that the topic got later is loaded" within 60,
    ALL_FILES: "a range ends because it has all the files that it may" within 20,
    TURNS: "a load that goes on has files of more partitions than it may have open at once" within 60,
    STATE_RACE: "two loaders add to a table at once, and the second one's state is refused" within 60,
    STATE_UNHEARD: "a table's next state is put in place, and its loader does not hear of it" within 1_000,
    STATE_TWICE: "a loader is refused its own state of a table, which the store was asked for twice" within 1_000,
    STATE_LATE: "a table's next state arrives after its loader has given it up, and counts" within 1_000,
    STATES_LAG: "a list of a table's states lacks one" within 60,
    MIGRATED: "a directory of format version 1 is migrated" within 60,
    LATE_COLUMNS: "a version 1 loader adds columns after the migration, and they are kept" within 200,
    NAME_AWAITED: "a file is to get into a table before it has its name" within 60,
}
