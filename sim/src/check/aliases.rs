//! The released names of renamed invariants.
//!
//! xtask includes this file to read mutant files, so it must not depend on the rest of the crate.

/// Each released name, with the current name.
pub(super) const ALIASES: [(&str, &str); 17] = [
    ("absent_replica", "under_replicated_partition"),
    ("changed_record", "corrupt_record"),
    ("early_end", "stale_end_offset"),
    ("false_index", "invalid_index"),
    ("false_snapshot", "invalid_producer_snapshot"),
    ("misordered_answer", "out_of_order_response"),
    ("misplaced_time", "wrong_timestamp_lookup"),
    ("needless_refusal", "unknown_server_error"),
    ("parted_metadata", "metadata_divergence"),
    ("parted_replica", "replica_divergence"),
    ("restless_group", "spurious_rebalance"),
    ("silent_skip", "undetected_truncation"),
    ("stale_news", "stale_fetch_session"),
    ("uncounted_replica", "incomplete_maximal_isr"),
    ("unseen_record", "unconsumed_record"),
    ("unstable_end", "non_durable_log"),
    ("unwanted_batch", "unrequested_batch"),
];

/// Returns the current name for an alias, and any other name unchanged.
pub(super) fn resolve(name: &str) -> &str {
    let entry = ALIASES.iter().find(|(alias, _)| *alias == name);
    entry.map_or(name, |(_, current)| current)
}
