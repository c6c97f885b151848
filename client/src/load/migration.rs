//! Migrates a topic's directory from format version 1 to 2.
//!
//! Version 1 gave the data's extension to files that are not data, so `**/*.parquet` matched the
//! column history and `**/*.jsonl` matched dead letters. Decisions and data files are the same in
//! both versions, so the migration cannot duplicate or lose a record.
//!
//! | step | after a crash in it |
//! | --- | --- |
//! | 1. Copy the column history to its new names | The version is 1, and its files are intact. |
//! | 2. Replace the version in `_ottla/load` | It is 1 or 2. Old loaders reject 2 at start. |
//! | 3. Remove the old history, rename dead letters | The next load finishes the step. |
//!
//! Every step is idempotent and has the same result in every loader, so there is no lock. Every
//! load runs step 3, which also covers files from an old loader that was running during step 2.

use futures_util::{FutureExt as _, future::try_join3};
use ottla_core::load::{DEAD_LETTER_DIR, migrated_dead_letter_name};

use super::{ColumnHistory, Store, StoreError, settings, store::run_concurrently};

/// Brings a topic's directory to the current format version. The caller has checked its settings.
pub(super) async fn migrate<S: Store>(
    store: &S,
    topic: &str,
    data_extension: &str,
) -> Result<(), StoreError> {
    let [keys, values] =
        ["key", "value"].map(|part| ColumnHistory::new(store.clone(), topic, part));
    let mut copied = [0; 2];
    if let Some(upgraded) = settings::pending_upgrade(store, topic).await? {
        copied = [keys.copy_legacy().await?, values.copy_legacy().await?];
        settings::upgrade(store, topic, upgraded).await?;
    }
    try_join3(
        keys.remove_legacy(copied[0]),
        values.remove_legacy(copied[1]),
        rename_dead_letters(store, topic, data_extension),
    )
    .await?;
    Ok(())
}

async fn rename_dead_letters<S: Store>(
    store: &S,
    topic: &str,
    data_extension: &str,
) -> Result<(), StoreError> {
    let migrated = |name: &str| {
        let path = format!("{DEAD_LETTER_DIR}{name}");
        let to = migrated_dead_letter_name(&path, data_extension)?;
        Some((format!("{topic}/{path}"), format!("{topic}/{to}")))
    };
    // Most formats keep the names, and the list can be long.
    if migrated("any.jsonl").is_none() {
        return Ok(());
    }
    let directory = format!("{topic}/{}", DEAD_LETTER_DIR.trim_end_matches('/'));
    let mut renames = Vec::new();
    for name in store.list(&directory).await? {
        if let Some((from, to)) = migrated(&name) {
            renames.push(async move { store.rename(&from, &to).await }.boxed());
        }
    }
    run_concurrently(renames).await.map(drop)
}
