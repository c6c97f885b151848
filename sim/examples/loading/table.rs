//! Whether each state of the table has the files of all decisions up to its offsets, each once.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::load::Decision;
use serde_json::Value;

use crate::{
    store::StoreState,
    world::{PARTITIONS, TOPIC},
};

/// Where readers of the table find the topics' folders.
pub(crate) const LAKE: &str = "sim://lake";

/// The decisions about each partition.
type Decided = BTreeMap<i32, Vec<Decision>>;

pub(crate) fn judge(stored: &StoreState) -> Result<(), String> {
    let mut decided = Decided::new();
    for partition in 0..PARTITIONS[1] {
        decided.insert(partition, stored.chain(partition)?);
    }
    let mut told = BTreeMap::new();
    let folder = format!("{TOPIC}/_iceberg/metadata/v");
    let version = |name: &String| {
        let name = name.strip_prefix(&folder)?.strip_suffix(".metadata.json")?;
        name.parse::<u64>().ok()
    };
    // Those that are too old are removed.
    let versions: BTreeSet<u64> = stored.files.keys().filter_map(version).collect();
    for version in versions {
        let name = format!("{folder}{version}.metadata.json");
        let file = &stored.files[&name];
        let state = serde_json::from_slice(&file.contents);
        let state: Value = state.map_err(|error| format!("{name}: {error}"))?;
        told = offsets(&state["properties"])?;
        compare(stored, &state, &decided).map_err(|why| format!("{name}: {why}"))?;
    }
    // Without files there is no table.
    let mut decisions = decided.values().flatten();
    if decisions.all(|decision| decision.files.is_empty()) {
        return Ok(());
    }
    let end = |(partition, chain): (&i32, &Vec<Decision>)| Some((*partition, chain.last()?.end));
    let ends: BTreeMap<i32, i64> = decided.iter().filter_map(end).collect();
    match told == ends {
        true => Ok(()),
        false => Err(format!(
            "the table goes up to {told:?}, the load to {ends:?}"
        )),
    }
}

/// Up to where each partition is in the table.
fn offsets(told: &Value) -> Result<BTreeMap<i32, i64>, String> {
    let told = told["ottla.offsets"].as_str().unwrap_or_default();
    serde_json::from_str(told).map_err(|error| format!("offsets {told:?}: {error}"))
}

/// Holds the files of a state against the decisions up to the offsets that its snapshot tells.
fn compare(stored: &StoreState, state: &Value, decided: &Decided) -> Result<(), String> {
    let current = &state["current-snapshot-id"];
    let mut snapshots = state["snapshots"].as_array().into_iter().flatten();
    let snapshot = snapshots.find(|snapshot| snapshot["snapshot-id"] == *current);
    let snapshot = snapshot.ok_or("its snapshot is not there")?;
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
    for manifest in lines(stored, snapshot["manifest-list"].as_str().unwrap_or_default())? {
        for file in lines(stored, &manifest)? {
            if !wanted.remove(&file) {
                return Err(format!("{file} is in it twice, or was not decided on"));
            }
        }
    }
    match wanted.first() {
        Some(file) => Err(format!("{file} is not in it")),
        None => Ok(()),
    }
}

/// The lines of a manifest, or of a list of them.
fn lines(stored: &StoreState, url: &str) -> Result<Vec<String>, String> {
    let name = url.strip_prefix(LAKE).unwrap_or_default();
    let file = stored.files.get(name.trim_start_matches('/'));
    let file = file.ok_or_else(|| format!("{url} is not there"))?;
    let text = String::from_utf8_lossy(&file.contents);
    Ok(text.lines().map(str::to_owned).collect())
}
