//! Checks that each table version contains exactly the files of the decisions up to its offsets.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::load::Decision;
use serde_json::Value;

use crate::{
    setting::{PARTITIONS, TOPIC},
    store::StoreState,
};

/// The store's root URL in table metadata.
pub(crate) const LAKE: &str = "sim://lake";

/// The decisions of each partition.
type Decided = BTreeMap<i32, Vec<Decision>>;

pub(crate) fn check(stored: &StoreState) -> Result<(), String> {
    let mut decided = Decided::new();
    for partition in 0..PARTITIONS[1] {
        decided.insert(partition, stored.chain(partition)?);
    }
    let mut recorded = BTreeMap::new();
    let prefix = format!("{TOPIC}/_iceberg/metadata/v");
    let version = |name: &String| {
        let name = name.strip_prefix(&prefix)?.strip_suffix(".metadata.json")?;
        name.parse::<u64>().ok()
    };
    // Old versions have been removed.
    let versions: BTreeSet<u64> = stored.files.keys().filter_map(version).collect();
    for version in versions {
        let name = format!("{prefix}{version}.metadata.json");
        let file = &stored.files[&name];
        let state = serde_json::from_slice(&file.contents);
        let state: Value = state.map_err(|error| format!("{name}: {error}"))?;
        recorded = offsets(&state["properties"])?;
        compare(stored, &state, &decided).map_err(|why| format!("{name}: {why}"))?;
    }
    // Without files there is no table.
    let mut decisions = decided.values().flatten();
    if decisions.all(|decision| decision.files.is_empty()) {
        return Ok(());
    }
    let end = |(partition, chain): (&i32, &Vec<Decision>)| Some((*partition, chain.last()?.end));
    let ends: BTreeMap<i32, i64> = decided.iter().filter_map(end).collect();
    match recorded == ends {
        true => Ok(()),
        false => Err(format!(
            "the table goes up to {recorded:?}, the load to {ends:?}"
        )),
    }
}

/// Parses the per-partition offsets from table properties or a snapshot summary.
fn offsets(recorded: &Value) -> Result<BTreeMap<i32, i64>, String> {
    let recorded = recorded["ottla.offsets"].as_str().unwrap_or_default();
    serde_json::from_str(recorded).map_err(|error| format!("offsets {recorded:?}: {error}"))
}

/// Compares a version's files with the decisions up to its snapshot's offsets.
fn compare(stored: &StoreState, state: &Value, decided: &Decided) -> Result<(), String> {
    let current = &state["current-snapshot-id"];
    let mut snapshots = state["snapshots"].as_array().into_iter().flatten();
    let snapshot = snapshots.find(|snapshot| snapshot["snapshot-id"] == *current);
    let snapshot = snapshot.ok_or("the current snapshot is missing")?;
    let mut wanted = BTreeSet::new();
    for (partition, end) in offsets(&snapshot["summary"])? {
        let chain = decided.get(&partition).map_or(&[][..], Vec::as_slice);
        let count = chain.partition_point(|decision| decision.end <= end);
        if chain[..count].last().is_none_or(|last| last.end != end) {
            return Err(format!("no decision ends at {end} of {partition}"));
        }
        let files = chain[..count].iter().flat_map(|decision| &decision.files);
        wanted.extend(files.map(|file| format!("{LAKE}/{TOPIC}/{}", file.path)));
    }
    for manifest in lines(
        stored,
        snapshot["manifest-list"].as_str().unwrap_or_default(),
    )? {
        for file in lines(stored, &manifest)? {
            if !wanted.remove(&file) {
                return Err(format!("{file} is duplicated or not committed"));
            }
        }
    }
    match wanted.first() {
        Some(file) => Err(format!("{file} is missing from the table")),
        None => Ok(()),
    }
}

/// The lines of a manifest or a manifest list.
fn lines(stored: &StoreState, url: &str) -> Result<Vec<String>, String> {
    let name = url.strip_prefix(LAKE).unwrap_or_default();
    let file = stored.files.get(name.trim_start_matches('/'));
    let file = file.ok_or_else(|| format!("{url} is missing"))?;
    let text = String::from_utf8_lossy(&file.contents);
    Ok(text.lines().map(str::to_owned).collect())
}
