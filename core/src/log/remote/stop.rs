//! The states in which a leader changes nothing in the store, and deletes no local record.

/// Why tiering has stopped. The text names the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stop {
    /// The store has no valid `owner` object.
    #[error(
        "this is not the store that the cluster has written to, or its `owner` object is lost: \
         check ottla.remote.storage.url, and that the store is mounted. If both are right, run \
         `ottla tiered take-over`"
    )]
    WrongStore,
    /// An unrelated cluster with the same id owns the store.
    #[error(
        "the store belongs to another cluster with the same id. If this one was restored from \
         it or replaces it, run `ottla tiered take-over`; otherwise choose another prefix in \
         ottla.remote.storage.url"
    )]
    OtherCluster,
    /// The controllers run on copied files.
    #[error(
        "this cluster was copied or restored, so it only reads the store, and rejects writes at \
         offsets that the store may have. If the original no longer exists, run \
         `ottla tiered take-over`; otherwise give this one its own store with `ottla tiered copy`"
    )]
    CopiedCluster,
    /// The store's owner or a manifest is from another history of this cluster.
    #[error(
        "the store was written by another copy of this cluster, or one of the two was restored. \
         If no other copy needs the store, run `ottla tiered take-over`; otherwise give this \
         cluster its own with `ottla tiered copy`"
    )]
    OtherCopy,
    /// The store has other records than the leader from this offset on.
    #[error(
        "from offset {0} on, the store's records may differ from this leader's: elect a replica \
         that has them, or run `ottla tiered take-over` with --keep-store to give up this leader's \
         records from there on (if the store's log is longer), or with --accept-loss to give up \
         the store's"
    )]
    Diverged(i64),
    /// The store lacks uploaded records, from the first offset up to the second.
    #[error(
        "the store lacks the uploaded records from offset {0} up to {1}: check \
         ottla.remote.storage.url, and restore their objects. If they are lost, run \
         `ottla tiered take-over --accept-loss`"
    )]
    Missing(i64, i64),
    /// A store that had no `owner` object of this cluster has nothing of the partition either.
    #[error(
        "the store has nothing of this partition, and may be the wrong one: correct \
         ottla.remote.storage.url, and run `ottla tiered take-over` again. If the earlier store is \
         lost, run it with --accept-loss"
    )]
    EmptyStore,
    /// The manifest cannot be decoded.
    #[error("the partition's manifest is unreadable: restore it, or delete it to have it rebuilt")]
    DamagedManifest,
    /// This cluster has disabled tiered storage for the topic, and another copy has used it since.
    #[error(
        "another copy of this cluster has uploaded records, but this one has disabled the topic's \
         tiered storage: set remote.storage.enable=true, or run \
         `ottla tiered take-over --accept-loss` to delete them"
    )]
    Disabled,
    /// The object with these offsets is missing or damaged, and the leader has records of it.
    #[error(
        "the object from offset {0} up to {1} is missing or damaged: restore it. If it is lost, \
         save those records from this leader with a consumer. Then run `ottla tiered take-over` \
         with --keep-store if the store's log is longer, and otherwise with --accept-loss"
    )]
    Unreadable(i64, i64),
    /// The cluster's uploads are in one store, and this one has another history.
    #[error(
        "this cluster has uploaded to another store, and this one may have other records at those \
         offsets: set ottla.remote.storage.url back. To give up the cluster's records for this \
         store's, run `ottla tiered take-over --keep-store`"
    )]
    OtherStore,
    /// The object with these offsets is missing or damaged, and an empty log needs its producers.
    #[error(
        "the object from offset {0} up to {1} is missing or damaged, and this replica needs its \
         producers: restore it. If it is lost, run `ottla tiered take-over --accept-loss`"
    )]
    Producers(i64, i64),
}
