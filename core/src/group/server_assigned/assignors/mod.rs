//! Computes a group's target assignment. The algorithms work on indexes: `Problem` translates.

mod balance;
mod range;
mod sharing;
mod standbys;
#[cfg(test)]
mod tests;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec,
    vec::Vec,
};

use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::{
    GroupType, ModernGroup, Settings, Topics,
    member::Member,
    state::Context,
    tasks::{Role, Source, Task, Tasks},
};

/// An assignor for consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Assignor {
    /// Balanced and sticky.
    Uniform,
    /// Gives a member the same partitions of topics with the same partition count.
    Range,
}

impl Assignor {
    pub(super) const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// The name in `group.remote.assignor`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Parses an entry of `group.consumer.assignors`: a name, or Kafka's class.
    #[must_use]
    pub fn configured(entry: &str) -> Option<Self> {
        match entry {
            "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
                Some(Self::Uniform)
            }
            "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => {
                Some(Self::Range)
            }
            _ => None,
        }
    }
}

/// The index of a source, and the index of one of its partitions.
type Unit = (usize, usize);

/// Sources with the same subscribers.
#[derive(Clone, Debug, Default)]
struct Pool {
    sources: Vec<usize>,
    /// Sorted.
    members: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct Problem {
    members: usize,
    /// The partition count of each source.
    sizes: Vec<usize>,
    pools: Vec<Pool>,
    /// Units with a member that should keep them, the strongest claim first.
    previous: Vec<(Unit, usize)>,
}

impl Problem {
    fn units<'a>(&'a self, pool: &'a Pool) -> impl Iterator<Item = Unit> + 'a {
        let sources = pool.sources.iter();
        sources.flat_map(|&source| (0..self.sizes[source]).map(move |index| (source, index)))
    }
}

/// The sources, sorted, each with its sorted partitions.
struct Sources(Vec<(Source, Vec<i32>)>);

impl Sources {
    fn index(&self, source: &Source) -> Option<usize> {
        self.0.binary_search_by(|(it, _)| it.cmp(source)).ok()
    }

    /// The units that members have in a role. The order makes an overloaded member give up
    /// partitions of different sources.
    fn targeted(&self, members: &[&Member], role: Role) -> Vec<(Unit, usize)> {
        let mut all = Vec::new();
        for (member, Member { target, .. }) in members.iter().enumerate() {
            let first = all.len();
            all.extend(
                target
                    .iter()
                    .filter(|task| task.role == role)
                    .filter_map(|task| {
                        let source = self.index(&task.source)?;
                        let index = self.0[source].1.binary_search(&task.partition).ok()?;
                        Some(((source, index), member))
                    }),
            );
            all[first..].sort_unstable_by_key(|&((source, index), _)| (index, source));
        }
        all
    }

    fn tasks<'a>(&'a self, units: &'a [Unit], role: Role) -> impl Iterator<Item = Task> + 'a {
        units.iter().map(move |&(source, index)| {
            let (source, partitions) = &self.0[source];
            Task::new(role, source, partitions[index])
        })
    }
}

impl ModernGroup {
    /// The assignor that most members ask for, or else the broker's default.
    pub(super) fn preferred_assignor(&self, settings: &Settings) -> Assignor {
        let votes = |assignor: &Assignor| {
            let requested = self
                .members
                .values()
                .filter_map(|it| it.profile.subscription.assignor.as_ref());
            requested.filter(|name| *name == assignor.name()).count()
        };
        settings
            .assignors
            .iter()
            .copied()
            .rev()
            .max_by_key(votes)
            .unwrap_or(Assignor::Uniform)
    }

    /// The target of each member, in the order of their ids.
    pub(super) fn compute_targets(&self, context: &Context<'_>) -> Vec<Tasks> {
        let (by_id, order): (Vec<&Member>, _) =
            (self.members.values().collect(), self.assignment_order());
        let members: Vec<&Member> = order.iter().map(|&index| by_id[index]).collect();
        let sources = self.sources(context.topics);
        let mut problem = Problem {
            members: members.len(),
            sizes: sources
                .0
                .iter()
                .map(|(_, partitions)| partitions.len())
                .collect(),
            pools: self.pools(&members, &sources, context.topics),
            previous: sources.targeted(&members, Role::Active),
        };
        // A standby is the best successor of an active task whose owner is gone.
        problem
            .previous
            .extend(sources.targeted(&members, Role::Standby));
        let active = match (self.kind, self.preferred_assignor(context.settings)) {
            (GroupType::Share, _) => sharing::assign(&problem),
            (GroupType::Consumer, Assignor::Range) => range::assign(&problem),
            _ => balance::assign(&problem),
        };
        let mut standby = vec![Vec::new(); members.len()];
        if self.kind == GroupType::Streams {
            let processes: Vec<&Str> = members.iter().map(|it| &it.profile.process.id).collect();
            let stateful = self
                .streams
                .subtopologies()
                .iter()
                .map(|it| !it.state_changelog_topics.is_empty());
            let replicas: Vec<usize> = stateful
                .map(|is| usize::from(is) * context.options.standby_replicas)
                .collect();
            standby = standbys::assign(&problem, &active, &processes, &replicas);
        }
        let mut targets = vec![Tasks::new(); members.len()];
        for (position, index) in order.into_iter().enumerate() {
            let tasks = sources.tasks(&active[position], Role::Active);
            targets[index] = tasks
                .chain(sources.tasks(&standby[position], Role::Standby))
                .collect();
        }
        targets
    }

    /// The order in which assignors prefer members. Static members come first, so that a restart
    /// moves no range. The threads of Streams processes alternate, so that few tasks are spread.
    fn assignment_order(&self) -> Vec<usize> {
        let mut threads: BTreeMap<&Str, usize> = BTreeMap::new();
        let keys = self
            .members
            .values()
            .enumerate()
            .map(|(index, Member { profile, .. })| {
                let thread = threads.entry(&profile.process.id).or_default();
                *thread += 1;
                (
                    profile.instance_id.is_none(),
                    &profile.instance_id,
                    *thread,
                    index,
                )
            });
        keys.collect::<BTreeSet<_>>()
            .into_iter()
            .map(|(.., index)| index)
            .collect()
    }

    fn sources(&self, topics: &Topics) -> Sources {
        if self.kind == GroupType::Streams {
            let sources = self.streams.subtopologies().iter().map(|it| {
                let count = if self.streams.is_ready {
                    self.streams.configured.task_count(it)
                } else {
                    0
                };
                (
                    Source::Subtopology(it.subtopology_id.clone()),
                    (0..count).collect(),
                )
            });
            return Sources(sources.collect());
        }
        let existing = self
            .subscribed_topics()
            .into_iter()
            .filter_map(|name| topics.get(name));
        let sources = existing
            .collect::<BTreeMap<_, _>>()
            .into_iter()
            .map(|(id, count)| {
                let initialized = self.share.initialized.get(&id);
                let is_assignable = |partition: &i32| {
                    self.kind != GroupType::Share
                        || initialized.is_some_and(|(_, all)| all.contains(partition))
                };
                (
                    Source::Topic(id),
                    (0..count).filter(is_assignable).collect(),
                )
            });
        Sources(sources.collect())
    }

    /// Reads each distinct subscription once.
    fn pools(&self, members: &[&Member], sources: &Sources, topics: &Topics) -> Vec<Pool> {
        if self.kind == GroupType::Streams {
            return vec![Pool {
                sources: (0..sources.0.len()).collect(),
                members: (0..members.len()).collect(),
            }];
        }
        let (mut class_of, mut classes) = (BTreeMap::new(), Vec::<Vec<usize>>::new());
        let mut subscribers = vec![Vec::<usize>::new(); sources.0.len()];
        for (index, member) in members.iter().enumerate() {
            let subscription = &member.profile.subscription;
            let class = *class_of
                .entry(subscription.identity())
                .or_insert(classes.len());
            if class == classes.len() {
                classes.push(Vec::new());
                let ids = self
                    .topics_of(subscription)
                    .filter_map(|name| topics.get(name));
                for source in ids.filter_map(|(id, _)| sources.index(&Source::Topic(id))) {
                    if subscribers[source].last() != Some(&class) {
                        subscribers[source].push(class);
                    }
                }
            }
            classes[class].push(index);
        }
        let mut pools: BTreeMap<Vec<usize>, Vec<usize>> = BTreeMap::new();
        for (source, classes) in subscribers.into_iter().enumerate() {
            pools.entry(classes).or_default().push(source);
        }
        let pools = pools.into_iter().map(|(own, sources)| {
            let mut members: Vec<usize> = own
                .iter()
                .flat_map(|&class| &classes[class])
                .copied()
                .collect();
            members.sort_unstable();
            Pool { sources, members }
        });
        pools.collect()
    }
}
