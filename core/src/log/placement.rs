//! Whether the directory with a replica's name is that replica, and whether it may start empty.
//!
//! A log directory [lists](super::topic_ids) each checkpointed replica under its topic id. The
//! checkpoints of Kafka and of earlier releases have no ids, so their entries may be any topic's.
//! A [marker](super::ownership) that contradicts the directory takes precedence over this table.
//!
//! | the replica has | listed under the current or an unknown id | under another id, or not at all |
//! | --- | --- | --- |
//! | a directory with the current id | it opens | it opens |
//! | a directory with another id | it is missing | that one is stray; the replica is new |
//! | a directory without an id | it is missing, unless it was closed empty | it is missing, unless it never had records |
//! | only a directory that is being deleted | it is missing | it is new |
//! | no directory | it is missing | it is missing, if a checkpoint has it |

use ottla_wire::Uuid;

use super::{FileName, FileSuffix, Listed, ownership::Marking};

/// Listed for an entry whose topic is unknown, until the metadata confirms its directory.
pub const UNKNOWN_TOPIC: Uuid = Uuid([0; 16]);

/// What a log directory's checkpoints say about a replica.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// Whether there is a valid `ottla-topics`. A deletion removes its entry there first.
    pub has_ids: bool,
    /// The replica's id in that file.
    pub id: Option<Uuid>,
    /// The highest checkpointed offset. After a crash it may be zero although there were records.
    pub end: Option<i64>,
    /// Whether the log directory was shut down cleanly.
    pub was_clean: bool,
}

impl Entry {
    fn may_have_records(self) -> bool {
        self.end.is_some_and(|end| end > 0 || !self.was_clean)
    }

    /// The id under which the replica is listed.
    #[must_use]
    pub fn listed(self) -> Option<Uuid> {
        self.id
            .or((!self.has_ids && self.may_have_records()).then_some(UNKNOWN_TOPIC))
    }

    /// Whether a directory with the `stored` id has come here from the log directory with the
    /// `other` entry. That one's checkpoints then apply, so that an outdated copy is recognised.
    #[must_use]
    pub fn was_moved_from(self, other: Self, stored: Uuid) -> bool {
        // After a crash, an entry without an id may be left from an earlier topic.
        let is_only_entry =
            self.end.is_none() && other.was_clean && other.listed() == Some(UNKNOWN_TOPIC);
        self.id.is_none()
            && self.end.unwrap_or(0) == 0
            && (other.id == Some(stored) || is_only_entry)
    }

    /// Whether a directory that has moved here may lack records of its former journal. The broker's
    /// own moves are checkpointed in their target first.
    #[must_use]
    pub fn needs_former_journal(self, is_former_guarded: bool) -> bool {
        self.end.is_none() && is_former_guarded
    }

    /// Whether records may be lost if the replica has no directory, or one that `is_deleted`.
    #[must_use]
    pub fn is_missed(self, is_deleted: bool) -> bool {
        self.may_have_records() && (self.listed().is_some() || !is_deleted)
    }

    /// Whether a directory with the `stored` id counts as the replica's, in a tool that has no
    /// metadata.
    #[must_use]
    pub fn accepts(self, stored: Option<Uuid>, is_deleted: bool) -> bool {
        match self.listed() {
            Some(listed) if listed == UNKNOWN_TOPIC => !is_deleted,
            listed => listed.zip(stored).is_none_or(|(listed, it)| listed == it),
        }
    }
}

/// Whether an entry with the `listed` id may be that of `topic`.
#[must_use]
pub fn may_list(listed: Uuid, topic: Uuid) -> bool {
    listed == topic || listed == UNKNOWN_TOPIC
}

/// Whether a directory with only these files is left from an interrupted creation. It has no topic
/// id and no data, so it is deleted, while any other directory in a new replica's place is stray.
#[must_use]
pub fn is_partly_created(files: &[Listed], was_used: bool) -> bool {
    let is_blank = |file: &Listed| match FileName::parse(&file.name) {
        Some(
            (FileName::PartitionMetadata, Some(FileSuffix::Unfinished))
            | (FileName::LeaderEpochCheckpoint, _),
        ) => true,
        _ => file.len == 0,
    };
    !was_used && files.iter().all(is_blank)
}

/// A directory that has a replica's name.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// The id under which the replica is listed.
    pub listed: Option<Uuid>,
    /// The id in `partition.metadata`.
    pub stored: Option<Uuid>,
    /// What the markers say about that id.
    pub marking: Marking,
}

/// Why a replica can neither use its directory nor start empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The files are another partition's.
    OtherPartition,
    /// `partition.metadata` has changed.
    DamagedId,
    /// An earlier topic's directory has taken the replica's place.
    EarlierTopic,
}

/// Whether a directory has had records.
#[derive(Clone, Copy, Debug)]
pub enum Records {
    /// According to its recovered log.
    Recovered(bool),
    /// According to its listing, because recovery failed. That misses removed segments.
    InFiles(bool),
    /// It cannot be listed either.
    Unknown,
}

impl Found {
    /// Whether the journal must be kept, because it may have the records of a listed replica that
    /// is not this one.
    #[must_use]
    pub fn keeps_journal(self, was_clean: bool) -> bool {
        self.displaces_listed() || self.listed == Some(UNKNOWN_TOPIC) && !was_clean
    }

    fn displaces_listed(self) -> bool {
        self.listed
            .is_some_and(|it| it != UNKNOWN_TOPIC && self.stored != Some(it))
    }

    /// Whether another file contradicts the stored id, which makes the broker's restart unclean.
    #[must_use]
    pub fn is_contradicted(self) -> bool {
        self.displaces_listed() || !self.marking.is_consistent()
    }

    /// The stored id, if it alone may decide that the directory is stray.
    #[must_use]
    pub fn credible_id(self) -> Option<Uuid> {
        self.stored
            .filter(|_| !self.is_contradicted() && self.listed != Some(UNKNOWN_TOPIC))
    }

    /// Whether a directory without `partition.metadata` is more than an interrupted creation.
    #[must_use]
    pub fn was_in_use(self, was_clean: bool, records: Records) -> bool {
        match records {
            Records::Recovered(has_any) => has_any || !was_clean && self.listed.is_some(),
            Records::InFiles(has_any) => has_any || self.listed.is_some(),
            Records::Unknown => true,
        }
    }

    /// Checks a directory that has an id against the current `topic`.
    #[must_use]
    pub fn mismatch(self, topic: Uuid) -> Option<Mismatch> {
        let stored = self.stored?;
        if !self.marking.may_recover() {
            Some(Mismatch::OtherPartition)
        } else if self.marking.is_missing(topic, stored) {
            Some(Mismatch::DamagedId)
        } else {
            (stored != topic && may_list(self.listed?, topic)).then_some(Mismatch::EarlierTopic)
        }
    }
}

/// The topic id in a directory's `partition.metadata`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredTopicId {
    /// The file is valid.
    Topic(Uuid),
    /// The file is missing, as after an interrupted creation.
    Missing,
    /// The file cannot be read or parsed.
    Unreadable,
}

impl StoredTopicId {
    /// The id in a valid file.
    #[must_use]
    pub fn id(self) -> Option<Uuid> {
        match self {
            Self::Topic(id) => Some(id),
            Self::Missing | Self::Unreadable => None,
        }
    }
}

/// What becomes of a directory whose name is in several log directories. The replica is offline
/// while more than one stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicate {
    /// It may be the replica, and no other is left.
    Stays,
    /// It is stray if it never had records. A failed disk may hold a partly created replica that
    /// was then created on another disk.
    StaysIfUsed,
    /// It belongs to an earlier topic.
    Stray,
}

impl Duplicate {
    /// `is_last` says that all other directories of that name were stray.
    #[must_use]
    pub fn of(stored: StoredTopicId, marking: Marking, topic: Uuid, is_last: bool) -> Self {
        match stored {
            StoredTopicId::Topic(id) if id != topic && !marking.is_missing(topic, id) => {
                Self::Stray
            }
            StoredTopicId::Topic(_) | StoredTopicId::Unreadable if is_last => Self::Stays,
            _ => Self::StaysIfUsed,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::sample::select;

    use super::*;

    const MARKINGS: &[Marking] = &[
        Marking::Own,
        Marking::Absent,
        Marking::OtherId,
        Marking::OtherPartition,
    ];

    fn id(byte: u8) -> Uuid {
        Uuid([byte; 16])
    }

    proptest::proptest! {
        #[test]
        fn used_duplicate_is_stray_only_with_the_credible_id_of_another_topic(
            marking in select(MARKINGS),
            is_last: bool,
        ) {
            let of = |stored| Duplicate::of(stored, marking, id(1), is_last);
            let own = if is_last { Duplicate::Stays } else { Duplicate::StaysIfUsed };
            let other = if marking.is_consistent() { Duplicate::Stray } else { own };
            assert_eq!(of(StoredTopicId::Topic(id(1))), own);
            assert_eq!(of(StoredTopicId::Unreadable), own);
            assert_eq!(of(StoredTopicId::Missing), Duplicate::StaysIfUsed);
            assert_eq!(of(StoredTopicId::Topic(id(2))), other);
        }

        #[test]
        fn replica_that_may_have_had_records_never_starts_empty(
            end in 0..2_i64,
            [has_ids, was_clean, is_deleted] in proptest::array::uniform3(proptest::bool::ANY),
            marking in select(MARKINGS),
        ) {
            let end = Some(end + i64::from(was_clean));
            let entry = Entry { has_ids, id: has_ids.then_some(id(1)), end, was_clean };
            assert!(entry.is_missed(is_deleted) && !entry.accepts(Some(id(2)), true));
            assert!(may_list(entry.listed().unwrap(), id(1)));
            let found = Found { listed: entry.listed(), stored: Some(id(2)), marking };
            assert!(found.mismatch(id(1)).is_some() && found.credible_id().is_none());
            assert!(was_clean || found.keeps_journal(was_clean));
            let found = Found { stored: None, ..found };
            let all = [Records::Recovered(was_clean), Records::InFiles(false), Records::Unknown];
            assert!(all.iter().all(|it| found.was_in_use(was_clean, *it)));
        }

        #[test]
        fn untouched_directory_opens_cleanly_and_yields_to_a_later_topic(
            has_ids in proptest::bool::ANY,
            end in 0..2_i64,
            marking in select(&MARKINGS[..2]),
        ) {
            let listed = has_ids.then_some(id(1));
            let entry = Entry { has_ids, id: listed, end: Some(end), was_clean: true };
            let found = Found { listed: entry.listed(), stored: Some(id(1)), marking };
            assert!(found.mismatch(id(1)).is_none() && !found.is_contradicted());
            assert!(entry.accepts(found.stored, false) && !found.keeps_journal(true));
            assert_eq!(found.mismatch(id(2)).is_none(), has_ids || end == 0);
        }
    }

    #[test]
    fn only_a_move_by_the_operator_after_a_crash_needs_the_former_journal() {
        let entry = |end| Entry {
            has_ids: true,
            id: None,
            end,
            was_clean: false,
        };
        assert!(entry(None).needs_former_journal(true));
        assert!(!entry(None).needs_former_journal(false));
        assert!(!entry(Some(0)).needs_former_journal(true));
    }

    #[test]
    fn interrupted_deletion_and_empty_log_are_not_missed() {
        let entry = |end, was_clean| Entry {
            has_ids: true,
            id: None,
            end: Some(end),
            was_clean,
        };
        assert!(!entry(7, false).is_missed(true) && entry(7, true).is_missed(false));
        assert!(!entry(0, true).is_missed(false) && entry(0, false).is_missed(false));
    }
}
