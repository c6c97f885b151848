//! The unit of assignment: a partition of a topic, or a task of a Streams application.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

/// What a member does with a task. Only streams groups have more than the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Role {
    Active,
    Standby,
    Warmup,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Source {
    Topic(Uuid),
    Subtopology(Str),
}

impl Source {
    pub(super) fn topic_id(&self) -> Uuid {
        match self {
            Self::Topic(id) => *id,
            Self::Subtopology(_) => Uuid::ZERO,
        }
    }

    pub(super) fn subtopology_id(&self) -> Str {
        match self {
            Self::Topic(_) => Str::new(),
            Self::Subtopology(id) => id.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) role: Role,
    pub(super) source: Source,
    pub(super) partition: i32,
}

impl Task {
    pub(super) fn new(role: Role, source: &Source, partition: i32) -> Self {
        Self {
            role,
            source: source.clone(),
            partition,
        }
    }
}

pub(super) type Tasks = BTreeSet<Task>;

/// Tasks, each with the member epoch since which the member has held it (KIP-1251).
pub(super) type Held = BTreeMap<Task, i32>;

/// A view of the tasks that a request or record lists. A client's list may be huge, so it is not
/// copied.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed<'a>(pub(super) Vec<(Role, Source, &'a [i32])>);

impl Listed<'_> {
    pub(super) fn tasks(&self) -> impl Iterator<Item = Task> {
        self.0.iter().flat_map(|(role, source, partitions)| {
            partitions
                .iter()
                .map(|partition| Task::new(*role, source, *partition))
        })
    }

    pub(super) fn equals(&self, held: &Held) -> bool {
        self.tasks().all(|task| held.contains_key(&task)) && self.tasks().count() >= held.len()
    }
}

/// Groups the sorted tasks of one role by their source.
pub(super) fn by_source<'a>(
    tasks: impl IntoIterator<Item = &'a Task>,
    role: Role,
) -> Vec<(&'a Source, Vec<i32>)> {
    let mut sources: Vec<(&Source, Vec<i32>)> = Vec::new();
    for task in tasks.into_iter().filter(|task| task.role == role) {
        match sources.last_mut().filter(|(last, _)| **last == task.source) {
            Some((_, partitions)) => partitions.push(task.partition),
            None => sources.push((&task.source, alloc::vec![task.partition])),
        }
    }
    sources
}

/// Converts tasks to one of the schemas' many structs of a topic id and partitions.
macro_rules! topic_list {
    ($($item:ident)::+, $tasks:expr) => {
        $crate::group::server_assigned::tasks::by_source($tasks, $crate::group::server_assigned::tasks::Role::Active)
            .into_iter()
            .map(|(source, partitions)| $($item)::+ {
                topic_id: source.topic_id(),
                partitions,
                ..Default::default()
            })
            .collect::<alloc::vec::Vec<_>>()
    };
}

/// Like `topic_list`, for a subtopology id and partitions.
macro_rules! task_list {
    ($($item:ident)::+, $tasks:expr, $role:expr) => {
        $crate::group::server_assigned::tasks::by_source($tasks, $role)
            .into_iter()
            .map(|(source, partitions)| $($item)::+ {
                subtopology_id: source.subtopology_id(),
                partitions,
                ..Default::default()
            })
            .collect::<alloc::vec::Vec<_>>()
    };
}

/// The inverse of `topic_list`.
macro_rules! listed_topics {
    ($list:expr) => {{
        use $crate::group::server_assigned::tasks::{Listed, Role, Source};
        let items = $list.iter();
        Listed(
            items
                .map(|it| (Role::Active, Source::Topic(it.topic_id), &it.partitions[..]))
                .collect(),
        )
    }};
}

/// The inverse of `task_list`, from the lists of active, standby and warm-up tasks.
macro_rules! listed_tasks {
    ($lists:expr) => {{
        use $crate::group::server_assigned::tasks::{Listed, Role, Source};
        let roles = [Role::Active, Role::Standby, Role::Warmup]
            .into_iter()
            .zip($lists);
        let items = roles.flat_map(|(role, list)| list.iter().map(move |it| (role, it)));
        Listed(
            items
                .map(|(role, it)| {
                    (
                        role,
                        Source::Subtopology(it.subtopology_id.clone()),
                        &it.partitions[..],
                    )
                })
                .collect(),
        )
    }};
}

pub(super) use {listed_tasks, listed_topics, task_list, topic_list};
