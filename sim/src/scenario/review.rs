//! Finds the parts of a well-formed scenario that cannot work, or that test nothing.

use std::collections::BTreeMap;

use ottla_core::{
    config,
    controller::validate_topic_name,
    metadata::features::{SHARE_VERSION, STREAMS_VERSION},
};
use toml::de::{DeTable, DeValue};

use super::{AssignorKind, Fault, FaultKind, Scenario, ScenarioError, Topic};
use crate::settings;

/// A problem with one value of a scenario.
#[derive(Debug)]
pub(crate) struct Remark {
    /// The keys and array indices that lead to the value.
    path: Vec<String>,
    text: String,
}

impl Remark {
    pub(crate) fn new(path: &[&str], text: impl Into<String>) -> Self {
        Self {
            path: path.iter().map(|it| (*it).to_owned()).collect(),
            text: text.into(),
        }
    }

    fn of_error(scenario: &Scenario, error: &ScenarioError) -> Self {
        let fault = |is_meant: &dyn Fn(&Fault) -> bool| {
            let index = scenario.faults.iter().position(is_meant);
            index.map_or(vec!["chaos".into()], |it| {
                vec!["faults".into(), it.to_string()]
            })
        };
        let path = match error {
            ScenarioError::Text(_) | ScenarioError::NoTopics => Vec::new(),
            ScenarioError::Cluster(_) => vec!["cluster".into()],
            ScenarioError::Workload(_) => vec!["workload".into()],
            ScenarioError::Table(name, _) => name.split('.').map(Into::into).collect(),
            ScenarioError::NoSuchNode { got, .. } => {
                fault(&|it| it.node == *got || it.with.peers.contains(got))
            }
            ScenarioError::Fault { .. } => fault(&|it| scenario.check_fault(it).is_err()),
            ScenarioError::Damage(kind) => fault(&|it| it.fault == *kind),
        };
        let text = error.to_string();
        Self { path, text }
    }

    /// The text, after the line of the value in `file`, or of the closest table that `file` has.
    pub(crate) fn located(&self, file: &str) -> String {
        let root = DeTable::parse(file)
            .map(|it| DeValue::Table(it.into_inner()))
            .ok();
        let (mut value, mut start) = (root.as_ref(), None);
        for step in &self.path {
            let next = value.and_then(|it| {
                it.get(step.as_str())
                    .or_else(|| it.get(step.parse::<usize>().ok()?))
            });
            start = next.map(|it| it.span().start).or(start);
            value = next.map(toml::Spanned::get_ref);
        }
        match start.map(|it| file[..it].matches('\n').count() + 1) {
            Some(line) => format!("line {line}: {}", self.text),
            None => self.text.clone(),
        }
    }
}

/// The problems of a scenario.
#[derive(Debug, Default)]
pub(crate) struct Review {
    /// Every run would fail.
    pub(crate) errors: Vec<Remark>,
    /// A run can pass without testing what the author meant.
    pub(crate) warnings: Vec<Remark>,
}

impl Review {
    pub(crate) fn of(scenario: &Scenario) -> Self {
        let mut review = Self::default();
        review.broker_config(scenario, &["cluster", "config"], &scenario.cluster.config);
        for (index, topic) in scenario.topics.iter().enumerate() {
            review.topic(scenario, index, topic);
        }
        for (index, fault) in scenario.faults.iter().enumerate() {
            let index = index.to_string();
            review.broker_config(
                scenario,
                &["faults", &index, "with", "config"],
                &fault.with.config,
            );
            if fault.at > scenario.workload.duration {
                review.warn(
                    &["faults", &index, "at"],
                    "the fault starts after workload.duration, and prolongs the workload; raise that",
                );
            }
            let with = &fault.with;
            if [with.ahead_ms, with.ppm].contains(&Some(0))
                || fault.fault == FaultKind::Reconfigure && with.config.is_empty()
            {
                let text = format!("{} changes nothing; see its `with`", fault.fault);
                review.warn(&["faults", &index, "with"], text);
            }
            if fault.with.peers.contains(&fault.node) {
                let text = format!(
                    "peers has {} itself, which cuts it off from all nodes; expected other nodes",
                    fault.node
                );
                review.warn(&["faults", &index, "with", "peers"], text);
            }
        }
        if let Some(it) = &scenario.buggify
            && (it.points.is_empty() || it.per_10000 == 0)
        {
            review.warn(&["buggify"], "[buggify] forces no choice");
        }
        review.chaos(scenario);
        review.expectations(scenario);
        review.clients(scenario);
        review.groups(scenario);
        if let Err(error) = scenario.clone().checked() {
            review.errors.push(Remark::of_error(scenario, &error));
        }
        review
    }

    fn warn(&mut self, path: &[&str], text: impl Into<String>) {
        self.warnings.push(Remark::new(path, text));
    }

    fn broker_config(
        &mut self,
        scenario: &Scenario,
        table: &[&str],
        own: &BTreeMap<String, String>,
    ) {
        if own.is_empty() {
            return;
        }
        let remark = |key: &str, text: String| Remark::new(&[table, &[key]].concat(), text);
        let mut all = scenario.cluster.config.clone();
        all.extend(own.clone());
        match settings::load(&all) {
            Ok(loaded) => {
                for (keys, problem) in [
                    (loaded.unknown_keys, "is not a broker configuration key"),
                    (loaded.without_effect, "has no effect in Ottla"),
                ] {
                    let keys = keys.iter().filter(|key| own.contains_key(*key));
                    self.warnings
                        .extend(keys.map(|key| remark(key, format!("{key} {problem}"))));
                }
            }
            Err(why) => {
                let named = own.iter().filter(|(key, _)| why.contains(*key));
                let named = named.max_by_key(|(key, _)| key.len());
                let is_invalid =
                    named.and_then(|(key, value)| config::broker_key(key)?.parse(value).err());
                // A rule between several keys may hold for the nodes of a cluster.
                if is_invalid.is_some() || !scenario.is_cluster() {
                    self.errors.push(remark(named.map_or("", |it| it.0), why));
                }
            }
        }
    }

    fn topic(&mut self, scenario: &Scenario, index: usize, topic: &Topic) {
        let added = scenario
            .cluster
            .names()
            .into_iter()
            .skip(1)
            .filter(|it| scenario.schedule.contains_key(it))
            .count();
        let (name, brokers, position) = (
            &topic.name,
            scenario.cluster.brokers.saturating_sub(added as u32),
            index.to_string(),
        );
        let remark = |keys: &[&str], text: String| {
            Remark::new(
                &[&["topics", &*position], keys].concat(),
                format!("topic {name}: {text}"),
            )
        };
        let mut reject = |keys: &[&str], text: String| self.errors.push(remark(keys, text));
        if let Err(why) = validate_topic_name(name) {
            reject(&["name"], why.to_string());
        }
        if scenario.topics[..index].iter().any(|it| it.name == *name) {
            reject(&["name"], "an earlier topic has this name".into());
        }
        // In Kafka, -1 stands for the broker's default.
        let is_possible = |it: &i16| *it == -1 || (1..=i64::from(brokers)).contains(&(*it).into());
        if let Some(replicas) = topic.replicas.filter(|it| !is_possible(it)) {
            reject(
                &["replicas"],
                format!("replicas = {replicas}; expected 1 to {brokers}"),
            );
        }
        let key = super::tiering::SYSTEM_ENABLE;
        if topic.is_tiered()
            && !scenario
                .broker_values(key)
                .any(|it| it.trim().eq_ignore_ascii_case("true"))
        {
            reject(
                &["config"],
                format!("tiered storage needs {key} in [cluster.config]"),
            );
        }
        for (key, value) in &topic.config {
            match config::topic_key(key).map(|it| it.parse(value)) {
                Some(Ok(_)) => {}
                Some(Err(why)) => reject(&["config", key], why.to_string()),
                None => reject(
                    &["config", key],
                    format!("{key} is not a topic configuration key"),
                ),
            }
        }
        let text = format!("partitions = {}; expected at least 1", topic.partitions);
        match topic.partitions {
            1.. => {}
            // The broker creates the topic, but no client writes to it.
            -1 => self.warnings.push(remark(&["partitions"], text)),
            _ => reject(&["partitions"], text),
        }
    }

    fn clients(&mut self, scenario: &Scenario) {
        let workload = &scenario.workload;
        if let Err((node, why)) = scenario.check_schedule() {
            self.errors.push(Remark::new(&["schedule", node], why));
        }
        if let Err((table, why)) = workload.check_client_settings() {
            self.errors.push(Remark::new(
                &Vec::from_iter(table.split('.')),
                format!("{table}: {why}"),
            ));
        }
        let millis =
            |config: &BTreeMap<String, String>, key: &str| config.get(key)?.parse::<u64>().ok();
        let key = "group.min.session.timeout.ms";
        if let Some(least) =
            millis(&scenario.cluster.config, key).or(millis(&settings::base_settings(""), key))
            && millis(&workload.member_config, "session.timeout.ms").is_some_and(|it| it < least)
        {
            self.errors.push(Remark::new(
                &["workload", "member_config"],
                format!("session.timeout.ms is below {key}, which is {least}"),
            ));
        }
        for (key, is_set) in [
            ("transactional_sharers", workload.transactional_sharers),
            ("dead_letters", workload.dead_letters),
        ] {
            if is_set && workload.sharers == 0 {
                let text = format!("{key} has no effect without sharers");
                self.warn(&["workload", key], text);
            }
        }
        if workload.deletes_records && workload.admins == 0 {
            self.warn(
                &["workload", "deletes_records"],
                "deletes_records has no effect without admins",
            );
        }
        if workload.electors > 0 && scenario.cluster.brokers < 2 {
            self.warn(&["workload", "electors"], "electors need a second broker");
        }
        if workload.operators > 0
            && scenario.cluster.brokers < 2
            && scenario.cluster.release.is_none()
            && !scenario.cluster.upgraded
        {
            self.warn(
                &["workload", "operators"],
                "operators need a second broker or an older release",
            );
        }
    }

    fn chaos(&mut self, scenario: &Scenario) {
        let mut kinds = scenario.chaos.iter().flat_map(|it| &it.kinds);
        if let Some(kind) = kinds.find(|it| FaultKind::OF_STORE.contains(it))
            && !scenario.has_tiered_storage()
        {
            let text = format!("{kind} has no effect without tiered storage");
            self.warn(&["chaos", "kinds"], text);
        }
    }

    fn groups(&mut self, scenario: &Scenario) {
        let workload = &scenario.workload;
        for (key, is_set) in [
            ("assignor", workload.assignor != AssignorKind::default()),
            ("group_instance_ids", workload.instances > 0),
        ] {
            if is_set && workload.members == 0 {
                self.warn(
                    &["workload", key],
                    format!("{key} has no effect without members"),
                );
            }
        }
        let levels = scenario.cluster.levels().unwrap_or_default();
        for (key, count, feature) in [
            ("sharers", workload.sharers, SHARE_VERSION),
            ("streamers", workload.streamers, STREAMS_VERSION),
        ] {
            let is_enabled = levels.iter().any(|it| it.0 == feature && it.1 > 0);
            if count > 0 && workload.operators == 0 && !is_enabled {
                let text = format!(
                    "{key} need {feature}, which this release gets only after the faults; add operators"
                );
                self.warn(&["workload", key], text);
            }
        }
        if workload.dead_letters && !levels.iter().any(|it| it == (SHARE_VERSION, 2)) {
            let text = "dead_letters needs share.version 2 from the start; remove cluster.release";
            let remark = Remark::new(&["workload", "dead_letters"], text);
            self.errors.push(remark);
        }
    }

    fn expectations(&mut self, scenario: &Scenario) {
        let (expect, workload) = (&scenario.expect, &scenario.workload);
        let lag_max = expect.metadata_lag_max;
        let has_no_producer = workload.producers == 0 && workload.plain_producers == 0;
        for (key, is_void, need) in [
            (
                "outage_max",
                expect.outage_max.is_some() && has_no_producer,
                "producers",
            ),
            (
                "metadata_lag_max",
                lag_max.is_some() && !scenario.is_cluster(),
                "a second node",
            ),
            (
                "metadata_lag_max",
                lag_max >= Some(workload.duration),
                "a longer workload",
            ),
            (
                "rack_local_percent_min",
                expect.nearby_min.is_some() && scenario.cluster.racks < 2,
                "two racks",
            ),
        ] {
            if is_void {
                self.warn(
                    &["expect", key],
                    format!("{key} measures nothing without {need}"),
                );
            }
        }
    }
}
