//! In some seeds the topic's directory starts at format version 1, and the loaders migrate it.

use std::time::Duration;

use bytes::Bytes;
use ottla_client::{
    Client,
    admin::Admin,
    load::{ColumnHistory, Store},
};
use ottla_io::{Clock, Random};
use ottla_sim::app::ProcessContext;

use crate::{
    marks,
    setting::{STORE_TIMEOUT, TOPIC},
    store::{
        StoreState,
        layout::{SETTINGS, contents, is_format_1},
    },
    world::{World, client},
};

const COLUMNS: [&str; 2] = ["a", "a b"];
/// The columns that a version 1 loader adds while it runs alongside the others.
const LATE_COLUMNS: &str = "a b c";
/// Uses a partition that the topic never has, so that no decision needs to list the file.
const DEAD_LETTERS: &str = "_dead/00009-00000000000000000000";
const DEAD_LETTER: &str = "a dead letter\n";

fn columns_name(number: usize, extension: &str) -> String {
    format!("_ottla/value-columns/{number:05}.{extension}")
}

/// Creates the version 1 directory, once per seed and before any load.
pub(crate) async fn prepare(at: &ProcessContext, world: &World, store: &impl Store) {
    while world.setting.format_1 && !world.history().has_format_1 && !at.should_stop() {
        if create(at, world, store).await.is_none() {
            at.io.sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn create(at: &ProcessContext, world: &World, store: &impl Store) -> Option<()> {
    let client = Client::new(at.io.clone(), [&at.bootstrap], client("old-loader"));
    let admin = Admin::with_client(client.ok()?);
    let described = admin.describe_topic(TOPIC).await;
    admin.close().await;
    let (id, folders) = (described.ok()?.id, world.setting.layout_name());
    let settings = format!("ottla-load 1\ntopic {id}\nformat json-lines\nfolders {folders}\n");
    let files = [
        (SETTINGS.to_owned(), settings),
        (columns_name(0, "parquet"), COLUMNS[0].to_owned()),
        (columns_name(1, "parquet"), COLUMNS[1].to_owned()),
        (format!("{DEAD_LETTERS}.jsonl"), DEAD_LETTER.to_owned()),
    ];
    if world.history().has_format_1 {
        return Some(());
    }
    for (name, text) in files {
        let (name, contents) = (format!("{TOPIC}/{name}"), Bytes::from(text));
        match world.setting.local_store {
            true => store.replace(&name, contents).await.ok()?,
            // Without an await, so that no other loader sees a part of the directory.
            false => world.backend.insert(name, contents, at.io.now().monotonic),
        }
    }
    world.history().has_format_1 = true;
    Some(())
}

/// Before a load: checks that a reader finds the columns in any phase of the migration, and
/// sometimes acts as a version 1 loader that is still running.
pub(crate) async fn before_load(at: &ProcessContext, world: &World, store: &impl Store) {
    if !world.history().has_format_1 {
        return;
    }
    let history = ColumnHistory::new(store.clone(), TOPIC, "value");
    if let Some(Ok(found)) = at.io.timeout(STORE_TIMEOUT, history.read(1)).await
        && found.as_deref() != Some(COLUMNS[1].as_bytes())
    {
        let mut stored = world.backend.at(at.io.now().monotonic);
        stored.report_violation(format!("version 1 of the columns reads as {found:?}"));
    }
    let adds =
        !world.setting.local_store && !at.is_draining() && at.io.random_u64().is_multiple_of(4);
    if adds && !std::mem::replace(&mut world.history().has_late_columns, true) {
        let name = format!("{TOPIC}/{}", columns_name(COLUMNS.len(), "parquet"));
        let now = at.io.now().monotonic;
        world.backend.insert(name, LATE_COLUMNS.into(), now);
    }
}

/// Checks that the migration is complete and has lost nothing.
pub(crate) fn check(stored: &StoreState, has_late_columns: bool) -> Result<(), String> {
    let has = |name: &str, text: &str| contents(stored, name) == Some(text.as_bytes());
    if is_format_1(stored) {
        return Err("the directory still has format version 1".to_owned());
    }
    for (name, text) in [
        (columns_name(0, "columns"), COLUMNS[0]),
        (columns_name(1, "columns"), COLUMNS[1]),
        (format!("{DEAD_LETTERS}.dead"), DEAD_LETTER),
    ] {
        if !has(&name, text) {
            return Err(format!("the migration has lost {name}"));
        }
    }
    if has(&columns_name(0, "late"), LATE_COLUMNS) {
        marks::LATE_COLUMNS.reach();
    } else if has_late_columns && !has(&columns_name(COLUMNS.len(), "columns"), LATE_COLUMNS) {
        return Err("the migration has lost the columns of a running old loader".to_owned());
    }
    let looks_like_data = |name: &&String| {
        name.contains("/_") && (name.ends_with(".parquet") || name.ends_with(".jsonl"))
    };
    if let Some(name) = stored.files.keys().find(looks_like_data) {
        return Err(format!("{name} is no data, but has a data extension"));
    }
    marks::MIGRATED.reach();
    Ok(())
}
