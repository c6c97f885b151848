//! A Streams topology: its validation, and the partition counts of its internal topics.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};

use ottla_wire::{
    Str,
    group::streams_group_topology_value::{
        CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicConfig, TopicInfo,
    },
    messages::{
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        streams_group_heartbeat_request as sent,
    },
};
use serde::{Deserialize, Serialize};

use super::{Rejection, Topics, request::reject};
use crate::limits::{
    GROUP_SUBTOPOLOGIES_MAX, GROUP_SUBTOPOLOGY_ID_BYTES_MAX, GROUP_TASK_INPUTS_MAX, GROUP_TASKS_MAX,
};

pub(super) type Topology = StreamsGroupTopologyValue;

/// The status codes of a heartbeat response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Status {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
}

/// A topology applied to the existing topics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Configured {
    /// The partition count of each source and internal topic.
    pub(super) partitions: BTreeMap<Str, i32>,
    /// The internal topics that do not exist.
    pub(super) missing: Vec<CreatableTopic>,
    /// Why no task can be assigned.
    pub(super) problem: Option<(Status, String)>,
}

impl Configured {
    pub(super) fn task_count(&self, subtopology: &Subtopology) -> i32 {
        widest(subtopology, &self.partitions).unwrap_or(0)
    }
}

/// The topics that a subtopology consumes.
pub(super) fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &Str> {
    let repartition = subtopology
        .repartition_source_topics
        .iter()
        .map(|it| &it.name);
    subtopology.source_topics.iter().chain(repartition)
}

fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology
        .repartition_source_topics
        .iter()
        .chain(&subtopology.state_changelog_topics)
}

fn widest(subtopology: &Subtopology, partitions: &BTreeMap<Str, i32>) -> Option<i32> {
    inputs(subtopology)
        .filter_map(|name| partitions.get(name))
        .max()
        .copied()
}

fn check_size(topology: &sent::Topology) -> Result<(), Rejection> {
    if topology.subtopologies.len() > GROUP_SUBTOPOLOGIES_MAX {
        reject!(
            StreamsInvalidTopology,
            "A topology can have at most {GROUP_SUBTOPOLOGIES_MAX} subtopologies."
        );
    }
    let mut ids = topology.subtopologies.iter().map(|it| &it.subtopology_id);
    if ids.any(|id| id.len() > GROUP_SUBTOPOLOGY_ID_BYTES_MAX) {
        reject!(
            StreamsInvalidTopology,
            "A subtopology id can have at most {GROUP_SUBTOPOLOGY_ID_BYTES_MAX} bytes."
        );
    }
    Ok(())
}

/// Copies a topology out of a request, and checks everything that does not depend on the topics.
pub(super) fn parse(topology: &sent::Topology) -> Result<Topology, Rejection> {
    check_size(topology)?;
    let mut subtopologies: Vec<_> = topology.subtopologies.iter().map(copy).collect();
    subtopologies.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
    let mut ids = BTreeSet::new();
    for subtopology in &subtopologies {
        let id = &subtopology.subtopology_id;
        if !subtopology.source_topic_regex.is_empty() {
            reject!(
                InvalidRequest,
                "Regular expressions for source topics are not supported yet."
            );
        }
        if let Some(topic) = subtopology
            .state_changelog_topics
            .iter()
            .find(|it| it.partitions != 0)
        {
            reject!(
                StreamsInvalidTopology,
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name,
                topic.partitions
            );
        }
        let is_valid = ids.insert(id)
            && inputs(subtopology).next().is_some()
            && internal_topics(subtopology).all(|it| it.partitions >= 0)
            && subtopology
                .copartition_groups
                .iter()
                .all(|it| copartitioned(subtopology, it).is_some());
        if !is_valid {
            reject!(
                StreamsInvalidTopology,
                "Subtopology {id} is repeated, has no source topic, or has an invalid partition count or copartition group."
            );
        }
    }
    let topology = Topology {
        epoch: topology.epoch,
        subtopologies,
        ..Topology::default()
    };
    let sources = topology
        .subtopologies
        .iter()
        .flat_map(|it| &it.source_topics);
    let mut partitions = sources.map(|name| (name.clone(), 1)).collect();
    size_repartition_topics(&topology, &mut partitions);
    if let Some(name) = topology
        .subtopologies
        .iter()
        .flat_map(inputs)
        .find(|name| !partitions.contains_key(*name))
    {
        reject!(
            StreamsInvalidTopology,
            "The partition count of repartition topic {name} cannot be computed: no subtopology outside a loop writes it."
        );
    }
    Ok(topology)
}

fn copy(subtopology: &sent::Subtopology) -> Subtopology {
    let names = |names: &[Str]| names.iter().map(Str::detach).collect();
    let config = |it: &sent::KeyValue| TopicConfig {
        key: it.key.detach(),
        value: it.value.detach(),
        ..TopicConfig::default()
    };
    let topic = |it: &sent::TopicInfo| TopicInfo {
        name: it.name.detach(),
        partitions: it.partitions,
        replication_factor: it.replication_factor,
        topic_configs: it.topic_configs.iter().map(config).collect(),
        ..TopicInfo::default()
    };
    let group = |it: &sent::CopartitionGroup| CopartitionGroup {
        source_topics: it.source_topics.clone(),
        source_topic_regex: it.source_topic_regex.clone(),
        repartition_source_topics: it.repartition_source_topics.clone(),
        ..CopartitionGroup::default()
    };
    Subtopology {
        subtopology_id: subtopology.subtopology_id.detach(),
        source_topics: names(&subtopology.source_topics),
        source_topic_regex: names(&subtopology.source_topic_regex),
        state_changelog_topics: subtopology
            .state_changelog_topics
            .iter()
            .map(topic)
            .collect(),
        repartition_sink_topics: names(&subtopology.repartition_sink_topics),
        repartition_source_topics: subtopology
            .repartition_source_topics
            .iter()
            .map(topic)
            .collect(),
        copartition_groups: subtopology.copartition_groups.iter().map(group).collect(),
        ..Subtopology::default()
    }
}

/// The source topics and the repartition topics of a group. `None` for an invalid index.
fn copartitioned<'a>(
    subtopology: &'a Subtopology,
    group: &CopartitionGroup,
) -> Option<(Vec<&'a Str>, Vec<&'a TopicInfo>)> {
    fn select<'a, T>(all: &'a [T], indexes: &[i16]) -> Option<Vec<&'a T>> {
        indexes
            .iter()
            .map(|index| all.get(usize::try_from(*index).ok()?))
            .collect()
    }
    select(&subtopology.source_topics, &group.source_topics).zip(select(
        &subtopology.repartition_source_topics,
        &group.repartition_source_topics,
    ))
}

/// A repartition topic without a fixed count gets that of the widest input of its first writer.
fn size_repartition_topics(topology: &Topology, partitions: &mut BTreeMap<Str, i32>) {
    let all = topology
        .subtopologies
        .iter()
        .flat_map(|it| &it.repartition_source_topics);
    partitions.extend(
        all.filter(|it| it.partitions > 0)
            .map(|it| (it.name.clone(), it.partitions)),
    );
    // Subtopologies are numbered in the order of their creation.
    let mut ordered: Vec<&Subtopology> = topology.subtopologies.iter().collect();
    ordered.sort_by_key(|it| (it.subtopology_id.len(), &it.subtopology_id));
    // Passes in that order. A subtopology without a sized input waits until one is written.
    let mut due: BTreeSet<(usize, usize)> = (0..ordered.len()).map(|at| (0, at)).collect();
    let (mut waiting, mut readers) = (BTreeSet::new(), BTreeMap::<&Str, Vec<usize>>::new());
    while let Some((pass, at)) = due.pop_first() {
        let Some(count) = widest(ordered[at], partitions) else {
            waiting.insert(at);
            inputs(ordered[at]).for_each(|name| readers.entry(name).or_default().push(at));
            continue;
        };
        for sink in &ordered[at].repartition_sink_topics {
            partitions.entry(sink.clone()).or_insert(count);
            let woken = readers
                .remove(sink)
                .into_iter()
                .flatten()
                .filter(|it| waiting.remove(it));
            due.extend(woken.map(|reader| (pass + usize::from(reader < at), reader)));
        }
    }
}

/// Tasks are subtopologies times partitions, so the size of a request does not bound them.
fn check_task_count(topology: &Topology, partitions: &BTreeMap<Str, i32>) -> Result<(), String> {
    let (mut tasks, mut task_inputs) = (0, 0);
    for subtopology in &topology.subtopologies {
        let count = widest(subtopology, partitions).unwrap_or(0).unsigned_abs() as usize;
        tasks += count;
        task_inputs += count * inputs(subtopology).count();
    }
    if tasks > GROUP_TASKS_MAX || task_inputs > GROUP_TASK_INPUTS_MAX {
        return Err(format!(
            "The topology has {tasks} tasks with {task_inputs} inputs, and the limits are \
             {GROUP_TASKS_MAX} and {GROUP_TASK_INPUTS_MAX}."
        ));
    }
    Ok(())
}

/// Gives the flexible topics of each copartition group the count of the others.
fn copartition(topology: &Topology, partitions: &mut BTreeMap<Str, i32>) -> Result<(), String> {
    let groups = topology.subtopologies.iter().flat_map(|subtopology| {
        subtopology
            .copartition_groups
            .iter()
            .filter_map(|it| copartitioned(subtopology, it))
    });
    for (sources, repartition) in groups {
        let count = |name: &Str| partitions.get(name).copied().unwrap_or(0);
        let fixed = repartition
            .iter()
            .filter(|it| it.partitions > 0)
            .map(|it| &it.name);
        let fixed: BTreeMap<&Str, i32> = sources
            .into_iter()
            .chain(fixed)
            .map(|name| (name, count(name)))
            .collect();
        if fixed.values().min() != fixed.values().max() {
            let counts: Vec<String> = fixed
                .iter()
                .map(|(name, count)| format!("{name}={count}"))
                .collect();
            return Err(format!(
                "Following topics do not have the same number of partitions: [{{{}}}]",
                counts.join(", ")
            ));
        }
        let common = fixed
            .into_values()
            .next()
            .or_else(|| repartition.iter().map(|it| count(&it.name)).max());
        partitions.extend(
            repartition
                .iter()
                .filter_map(|it| Some((it.name.clone(), common?))),
        );
    }
    Ok(())
}

pub(super) fn configure(topology: &Topology, topics: &Topics) -> Configured {
    let failed = |status, detail| Configured {
        problem: Some((status, detail)),
        ..Configured::default()
    };
    let sources: BTreeSet<&Str> = topology
        .subtopologies
        .iter()
        .flat_map(|it| &it.source_topics)
        .collect();
    let absent: Vec<&Str> = sources
        .iter()
        .copied()
        .filter(|name| topics.get(name).is_none())
        .collect();
    if !absent.is_empty() {
        return failed(
            Status::MissingSourceTopics,
            format!("Source topics {} are missing.", summarize(&absent)),
        );
    }
    let counts = sources
        .into_iter()
        .filter_map(|name| Some((name.clone(), topics.get(name)?.1)));
    let mut partitions = counts.collect();
    size_repartition_topics(topology, &mut partitions);
    if let Err(detail) = copartition(topology, &mut partitions)
        .and_then(|()| check_task_count(topology, &partitions))
    {
        return failed(Status::IncorrectlyPartitionedTopics, detail);
    }
    let mut missing = BTreeMap::new();
    for subtopology in &topology.subtopologies {
        let tasks = widest(subtopology, &partitions).unwrap_or(0);
        for topic in internal_topics(subtopology) {
            let (name, expected) = (
                &topic.name,
                *partitions.entry(topic.name.clone()).or_insert(tasks),
            );
            match topics.get(name) {
                None => drop(missing.insert(name, creatable(topic, expected))),
                Some((_, found)) if found == expected => {}
                Some((_, found)) => {
                    let detail = format!(
                        "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
                    );
                    return failed(Status::IncorrectlyPartitionedTopics, detail);
                }
            }
        }
    }
    let names: Vec<&Str> = missing.keys().copied().collect();
    let detail = || format!("Internal topics are missing: {}", summarize(&names));
    Configured {
        partitions,
        problem: (!names.is_empty()).then(|| (Status::MissingInternalTopics, detail())),
        missing: missing.into_values().collect(),
    }
}

fn creatable(topic: &TopicInfo, num_partitions: i32) -> CreatableTopic {
    let config = |it: &TopicConfig| CreatableTopicConfig {
        name: it.key.clone(),
        value: Some(it.value.clone()),
        ..CreatableTopicConfig::default()
    };
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions,
        replication_factor: if topic.replication_factor == 0 {
            -1
        } else {
            topic.replication_factor
        },
        configs: topic.topic_configs.iter().map(config).collect(),
        ..CreatableTopic::default()
    }
}

fn summarize(names: &[&Str]) -> String {
    let first: Vec<&str> = names.iter().take(3).map(|name| name.as_str()).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} additional topics", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use ottla_wire::Uuid;

    use super::*;

    fn reading(id: usize, inputs: usize) -> sent::Subtopology {
        sent::Subtopology {
            subtopology_id: format!("{id}").into(),
            source_topics: vec!["wide".into(); inputs],
            ..Default::default()
        }
    }

    fn configured(subtopologies: Vec<sent::Subtopology>, partitions: i32) -> Configured {
        let mut topics = Topics::default();
        topics.insert(&"wide".into(), Uuid::ONE, partitions);
        configure(
            &parse(&sent::Topology {
                subtopologies,
                ..Default::default()
            })
            .unwrap(),
            &topics,
        )
    }

    #[test]
    fn topology_with_too_many_tasks_or_inputs_is_not_ready() {
        for (count, inputs, is_ready) in [(100, 5, true), (101, 1, false), (1, 501, false)] {
            let all = (0..count).map(|id| reading(id, inputs)).collect();
            assert_eq!(configured(all, 1000).problem.is_none(), is_ready);
        }
    }

    #[test]
    fn partition_count_passes_through_the_longest_chain_against_its_order() {
        let last = GROUP_SUBTOPOLOGIES_MAX - 1;
        let link = |id| {
            let input = sent::TopicInfo {
                name: format!("r{}", id + 1).into(),
                ..Default::default()
            };
            sent::Subtopology {
                repartition_source_topics: Vec::from_iter((id < last).then_some(input)),
                repartition_sink_topics: vec![format!("r{id}").into()],
                ..reading(id, usize::from(id == last))
            }
        };
        let missing = configured((0..=last).map(link).collect(), 3).missing;
        assert_eq!(
            missing.iter().filter(|it| it.num_partitions == 3).count(),
            last
        );
    }
}
