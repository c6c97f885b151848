//! What loads have done, and what one would do.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{FutureExt as _, TryFutureExt as _};
use ottla_core::load::{Decision, decision_name, lost_name};
use ottla_io::Io;
use ottla_wire::Str;

use super::{Format, LoadError, LoadOptions, Store, settings, store::run_concurrently, topic};
use crate::OffsetSpec;

/// What is loaded of a partition, and what is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionPlan {
    /// The partition.
    pub partition: i32,
    /// Everything below this offset is loaded, from the first decision on; `None` if no load has begun.
    pub loaded: Option<i64>,
    /// The first offset that can be read.
    pub log_start: i64,
    /// Where a load that has not begun would begin.
    pub origin: i64,
    /// The offset at which the partition ends now.
    pub end: i64,
}

impl PartitionPlan {
    /// The offset at which the next load begins.
    #[must_use]
    pub fn next(&self) -> i64 {
        self.loaded.unwrap_or(self.origin.max(self.log_start))
    }

    /// How many offsets are left to load.
    #[must_use]
    pub fn left(&self) -> u64 {
        u64::try_from(self.end - self.next().max(self.log_start)).unwrap_or(0)
    }
}

/// Says what is loaded of a topic, and what is left. Changes nothing.
///
/// # Errors
/// If the brokers or the store do not answer, or if a load with these options would be refused.
pub async fn plan_topic<I: Io, S: Store, F: Format>(
    io: &I,
    topic: &str,
    store: &S,
    format: &F,
    options: &LoadOptions,
) -> Result<Vec<PartitionPlan>, LoadError> {
    let topic = Str::from(topic);
    let described = topic::describe(io, &topic, options).await?;
    let wanted = topic::wanted(&described, options)?;
    settings::compare(store, &described, format, options).await?;
    let first = settings::known_partitions(store, &described).await?;
    let first = first.unwrap_or(i32::MAX);
    partitions(io, &topic, &wanted, first, store, options).await
}

/// The same of these partitions, of which there were `first` when the topic was loaded first.
pub(super) async fn partitions<I: Io, S: Store>(
    io: &I,
    topic: &Str,
    wanted: &BTreeSet<i32>,
    first: i32,
    store: &S,
    options: &LoadOptions,
) -> Result<Vec<PartitionPlan>, LoadError> {
    let ends = |end| topic::ends(io, topic, wanted, end, options);
    let starts = ends(OffsetSpec::Earliest).await?;
    let origins = ends(options.origin).await?;
    let ends = ends(OffsetSpec::Latest).await?;
    let mut asked = Vec::new();
    for &partition in wanted {
        let loaded = loaded(store, topic, partition);
        asked.push(loaded.map_ok(move |loaded| (partition, loaded)).boxed());
    }
    let loaded: BTreeMap<_, _> = run_concurrently(asked).await?.into_iter().collect();
    let mut plans = Vec::new();
    for &partition in wanted {
        let of = |offsets: &BTreeMap<i32, i64>| offsets.get(&partition).copied();
        let end = of(&ends).unwrap_or(0);
        let begins_at = match settings::origin(options.origin, first, partition) {
            OffsetSpec::Earliest => of(&starts),
            _ => of(&origins),
        };
        plans.push(PartitionPlan {
            partition,
            loaded: loaded.get(&partition).copied().flatten(),
            log_start: of(&starts).unwrap_or(0),
            // No record is as young as was asked for.
            origin: begins_at.filter(|origin| *origin >= 0).unwrap_or(end),
            end,
        });
    }
    Ok(plans)
}

/// Gives the decisions about each partition of a topic that loads have begun, by their offsets: those from `known` on for
/// whoever has seen the others, and else all, of which the first says where the load begins.
///
/// # Errors
/// If the store does not answer, or has a decision that cannot be read.
pub async fn decided<S: Store>(
    store: &S,
    topic: &str,
    known: &BTreeMap<i32, i64>,
) -> Result<BTreeMap<i32, Vec<Decision>>, LoadError> {
    let mut decided = BTreeMap::new();
    for partition in begun(store, topic).await? {
        let mut chain = Vec::new();
        let mut next = known.get(&partition).copied().unwrap_or(Decision::ORIGIN);
        while let Some(decision) = read(store, topic, partition, next).await? {
            next = decision.end;
            chain.push(decision);
        }
        decided.insert(partition, chain);
    }
    Ok(decided)
}

/// Gives what the log of a topic's partitions has lost after it was loaded, as gaps. What it has at their offsets since then is in no
/// file.
///
/// # Errors
/// If the store does not answer, or has something else there.
pub async fn lost<S: Store>(
    store: &S,
    topic: &str,
) -> Result<BTreeMap<i32, Vec<Decision>>, LoadError> {
    let name = lost_name(0, 0);
    let folder = name.split("/00000/").next().unwrap_or_default();
    let mut names = store.list(&format!("{topic}/{folder}")).await?;
    names.sort_unstable();
    let mut lost = BTreeMap::<i32, Vec<Decision>>::new();
    for name in names {
        let numbers = name.split_once('/');
        let numbers = numbers.and_then(|(of, to)| Some((of.parse().ok()?, to.parse().ok()?)));
        // What a killed loader has left half written has another name.
        let Some((partition, to)) = numbers else {
            continue;
        };
        let name = format!("{topic}/{}", lost_name(partition, to));
        lost.entry(partition)
            .or_default()
            .extend(read_named(store, name).await?);
    }
    Ok(lost)
}

/// The partitions of a topic that loads have begun. The list that says so names every decision that was ever made.
pub(super) async fn begun<S: Store>(store: &S, topic: &str) -> Result<BTreeSet<i32>, LoadError> {
    let name = decision_name(0, Decision::ORIGIN);
    let folder = name.split("/00000/").next().unwrap_or_default();
    let names = store.list(&format!("{topic}/{folder}")).await?;
    let begun = names.iter().filter_map(|name| name.strip_suffix("/origin"));
    let partitions = begun.filter_map(|partition| partition.parse().ok());
    Ok(partitions.collect())
}

/// Where the chain of decisions ends.
async fn loaded<S: Store>(
    store: &S,
    topic: &Str,
    partition: i32,
) -> Result<Option<i64>, LoadError> {
    let mut loaded = None;
    let mut next = newest(store, topic, partition)
        .await?
        .unwrap_or(Decision::ORIGIN);
    while let Some(decision) = read(store, topic, partition, next).await? {
        next = decision.end;
        loaded = Some(next);
    }
    Ok(loaded)
}

/// The largest offset under which a list has a decision. A list that lacks some costs time, no more.
pub(super) async fn newest<S: Store>(
    store: &S,
    topic: &Str,
    partition: i32,
) -> Result<Option<i64>, LoadError> {
    let name = decision_name(partition, Decision::ORIGIN);
    let folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
    let names = store.list(&format!("{topic}/{folder}")).await?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).max())
}

/// The decision under an offset, if there is one.
pub(super) async fn read<S: Store>(
    store: &S,
    topic: &str,
    partition: i32,
    start: i64,
) -> Result<Option<Decision>, LoadError> {
    let name = format!("{topic}/{}", decision_name(partition, start));
    read_named(store, name).await
}

async fn read_named<S: Store>(store: &S, name: String) -> Result<Option<Decision>, LoadError> {
    let Some(text) = store.read(&name).await? else {
        return Ok(None);
    };
    match Decision::parse(&String::from_utf8_lossy(&text)) {
        Ok(decision) => Ok(Some(decision)),
        Err(why) => Err(LoadError::Decision { name, why }),
    }
}
