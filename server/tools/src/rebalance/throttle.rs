//! Sets and removes the replication throttle (KIP-73).
//!
//! A throttle has two parts: each topic's lists of throttled replicas, and the brokers' rates. The
//! rates are set cluster-wide, which needs no request to a broker that may be down.
//! [`ottla_core::rebalance::throttle`] separates these values from the operator's.

use std::collections::BTreeMap;

use ottla_balancer::OWN_RATE;
use ottla_client::{
    ErrorCode, Str, TopicPartition,
    admin::{ConfigAlteration, ConfigResource, ConfigSource, ResourceType},
};
use ottla_core::rebalance::throttle::{ClusterRate, Configs, ReplicaList, SIDES, rate_key};

use super::{plan::Move, view::View};
use crate::tool::{self, Failure};

/// In the order of [`SIDES`].
const LIST_KEYS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

type Lists = BTreeMap<Str, [ReplicaList; 2]>;

/// The throttle as it was read. It is read again for each change.
pub(super) struct Throttle<'a> {
    view: &'a View,
    lists: Lists,
    rates: [ClusterRate; 2],
    /// Whether self-balancing has set a rate. It is restored like the operator's, but silently.
    has_balancers_rate: bool,
}

fn cluster() -> ConfigResource {
    ConfigResource {
        kind: ResourceType::Broker,
        name: Str::default(),
    }
}

fn alteration(key: &str, value: Option<String>) -> ConfigAlteration {
    match value {
        Some(value) => ConfigAlteration::set(key, value),
        None => ConfigAlteration::delete(key),
    }
}

impl<'a> Throttle<'a> {
    pub(super) async fn read(view: &'a View) -> Result<Self, Failure> {
        let topics: Vec<Str> = view.topics.iter().map(|it| it.name.clone()).collect();
        let keys = LIST_KEYS.map(Str::from);
        let mut lists = Lists::new();
        for (topic, entries) in view.admin.describe_topic_configs(&topics, &keys).await? {
            let entries = match entries {
                Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => Vec::new(),
                // This matters only if the topic moves.
                Err(_) => continue,
                Ok(entries) => entries,
            };
            let list = |key: &str| {
                let entry = entries.iter().find(|entry| entry.name == key);
                ReplicaList::parse(entry.and_then(|it| it.value.as_deref()).unwrap_or(""))
            };
            lists.insert(topic, LIST_KEYS.map(list));
        }
        let entries = view.admin.describe_configs(&cluster(), None).await;
        let entries = entries.map_err(|error| tool::named("the throttle", error))?;
        let configs: Configs = entries
            .iter()
            .map(|it| (it.name.to_string(), it.value.as_ref().map(Str::to_string)))
            .collect();
        let rates = SIDES.map(|side| ClusterRate::read(side, &configs));
        Ok(Self {
            view,
            lists,
            rates,
            has_balancers_rate: configs.keys().any(|it| it.starts_with(OWN_RATE)),
        })
    }

    fn operators_rates(&self) -> impl Iterator<Item = (String, &String)> {
        let sides = SIDES.into_iter().zip(&self.rates);
        let sides = sides.filter(|_| !self.has_balancers_rate);
        sides.filter_map(|(side, rate)| Some((rate_key(side), rate.operators.as_ref()?)))
    }

    /// Whether a run has set the rates, and none has restored them.
    pub(super) fn has_rates(&self) -> bool {
        self.rates.iter().any(ClusterRate::is_replaced)
    }

    /// Sets the rates. Warns of the operator's rates, which they replace or cannot replace.
    pub(super) async fn set_rates(&self, rate: u64) -> Result<(), Failure> {
        let keys = SIDES.map(|side| Str::from(rate_key(side)));
        for (key, rate) in self.operators_rates() {
            tool::warn(&format!("{key}={rate} is replaced until the moves end"));
        }
        self.alter_rates(Some(rate)).await?;
        for id in self.view.log_dirs.keys() {
            let resource = ConfigResource::broker(*id);
            let entries = self
                .view
                .admin
                .describe_configs(&resource, Some(&keys))
                .await;
            let entries = entries.into_iter().flatten();
            for entry in entries.filter(|it| it.source == ConfigSource::DynamicBroker) {
                let key = entry.name;
                tool::warn(&format!(
                    "broker {id} has its own {key}, which overrides --throttle"
                ));
            }
        }
        Ok(())
    }

    /// Lists the replicas that `moves` copy, in place of those of finished moves.
    pub(super) async fn add(self, moves: &[Move]) -> Result<(), Failure> {
        let mut lists = self.lists_of_moving(|name| moves.iter().all(|one| one.name != *name));
        for one in moves.iter().filter(|one| one.added().next().is_some()) {
            let Some([leader, follower]) = lists.get_mut(&one.name.topic) else {
                let message = format!("cannot read the throttle of topic {}", one.name.topic);
                return Err(Failure::new(message));
            };
            let entry = |id| (one.name.partition, id);
            // Any replica may become the leader during the move.
            let sources = one.from.iter().copied().chain(one.added());
            leader.own.extend(sources.map(entry));
            follower.own.extend(one.added().map(entry));
        }
        self.alter_lists(&lists).await
    }

    /// Removes the throttle, except for the moving partitions that `keeps` selects. Returns whether
    /// this has removed the last of it.
    pub(super) async fn remove(
        self,
        keeps: impl Fn(&TopicPartition) -> bool,
    ) -> Result<bool, Failure> {
        let lists = self.lists_of_moving(&keeps);
        let needs_rates = self.view.moving.keys().any(|name| {
            let mut sides = lists.get(&name.topic).into_iter().flatten();
            keeps(name) && sides.any(|list| list.covers(name.partition))
        });
        self.alter_lists(&lists).await?;
        if self.has_rates() && !needs_rates {
            self.alter_rates(None).await?;
            for (key, rate) in self.operators_rates() {
                tool::print(&format!("your {key}={rate} is in effect"))?;
            }
        }
        Ok(!needs_rates && (self.has_rates() || lists != self.lists))
    }

    /// The moving partitions that a run has listed.
    pub(super) fn listed(&self) -> impl Iterator<Item = &TopicPartition> {
        self.view.moving.keys().filter(|name| {
            let sides = self.lists.get(&name.topic).into_iter().flatten();
            sides
                .flat_map(|list| &list.own)
                .any(|(index, _)| *index == name.partition)
        })
    }

    /// The lists with the operator's entries, and those of the moves that `keeps` selects.
    fn lists_of_moving(&self, keeps: impl Fn(&TopicPartition) -> bool) -> Lists {
        let mut lists = self.lists.clone();
        for (topic, sides) in &mut lists {
            for list in sides {
                list.own.retain(|(index, _)| {
                    let name = TopicPartition::new(topic.clone(), *index);
                    self.view.moving.contains_key(&name) && keeps(&name)
                });
            }
        }
        lists
    }

    async fn alter_rates(&self, rate: Option<u64>) -> Result<(), Failure> {
        let changes = self.rates.iter().flat_map(|side| side.change(rate));
        let changes: Vec<_> = changes
            .map(|(key, value)| alteration(&key, value))
            .collect();
        let altered = self
            .view
            .admin
            .alter_configs(&cluster(), &changes, false)
            .await;
        altered.map_err(|error| tool::named("the throttle", error))
    }

    async fn alter_lists(&self, lists: &Lists) -> Result<(), Failure> {
        let mut changes: BTreeMap<Str, Vec<ConfigAlteration>> = BTreeMap::new();
        for ((topic, after), before) in lists.iter().zip(self.lists.values()) {
            for ((key, after), before) in LIST_KEYS.into_iter().zip(after).zip(before) {
                if after.value() != before.value() {
                    let change = alteration(key, after.value());
                    changes.entry(topic.clone()).or_default().push(change);
                }
            }
        }
        for (topic, result) in self.view.admin.alter_topic_configs(&changes).await? {
            // A topic may be deleted at any time.
            if let Err(error) = result
                && error.code != ErrorCode::UnknownTopicOrPartition
            {
                let what = format!("the throttle of topic {topic}");
                return Err(tool::named(&what, error.into()));
            }
        }
        Ok(())
    }
}
