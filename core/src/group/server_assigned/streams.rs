//! StreamsGroupHeartbeat (KIP-1071).

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

use ottla_wire::{
    Str,
    group::streams_group_topology_value::Subtopology,
    messages::{
        StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
        streams_group_heartbeat_response::{
            self as response, Endpoint, EndpointToPartitions, TaskIds, TopicPartition,
        },
    },
};
use serde::{Deserialize, Serialize};

use super::{
    GroupType, ModernGroup, Rejection, Reply, Topics,
    heartbeat::Heartbeat,
    member::{JOIN_EPOCH, Member, Process},
    records::Part,
    request::reject,
    state::Context,
    tasks::{Listed, Role, by_source, listed_tasks, task_list},
    topology::{self, Configured, Status, Topology},
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct StreamsState {
    /// Its subtopologies are sorted by id.
    pub(super) topology: Option<Topology>,
    pub(super) configured: Configured,
    /// Whether all topics of the topology exist, with the right partition counts.
    pub(super) is_ready: bool,
    /// The number that the group epoch stands for.
    pub(super) standby_replicas: Option<usize>,
    /// Whether the group is in its initial rebalance delay.
    pub(super) is_delayed: bool,
    /// As in Kafka, this is not stored. It holds until the group is empty.
    pub(super) shutdown_requested_by: Option<Str>,
    endpoint_epoch: i32,
}

impl StreamsState {
    pub(super) fn subtopologies(&self) -> &[Subtopology] {
        self.topology.as_ref().map_or(&[], |it| &it.subtopologies)
    }

    fn subtopology(&self, id: &Str) -> Option<&Subtopology> {
        let all = self.subtopologies();
        all.get(all.binary_search_by(|it| it.subtopology_id.cmp(id)).ok()?)
    }

    /// The source topics and internal topics.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Str> {
        self.subtopologies().iter().flat_map(|it| {
            topology::inputs(it).chain(it.state_changelog_topics.iter().map(|topic| &topic.name))
        })
    }

    /// Applies the topology to the topics. Returns whether that has changed its readiness.
    pub(super) fn configure(&mut self, topics: &Topics) -> bool {
        let Some(topology) = &self.topology else {
            return false;
        };
        self.configured = topology::configure(topology, topics);
        let is_ready = self.configured.problem.is_none();
        core::mem::replace(&mut self.is_ready, is_ready) != is_ready
    }

    pub(super) fn on_endpoints_changed(&mut self) {
        self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1) & i32::MAX;
    }

    fn check_tasks(&self, owned: &Listed<'_>) -> Result<(), Rejection> {
        let mut counts = BTreeMap::new();
        for (_, source, partitions) in &owned.0 {
            let id = source.subtopology_id();
            let Some(subtopology) = self.subtopology(&id) else {
                reject!(
                    InvalidRequest,
                    "Subtopology {id} does not exist in the topology."
                );
            };
            // After a load the count is unknown until the first heartbeat.
            let count = *counts
                .entry(source)
                .or_insert_with(|| self.configured.task_count(subtopology));
            if let Some(task) = partitions
                .iter()
                .find(|it| count > 0 && !(0..count).contains(*it))
            {
                reject!(
                    InvalidRequest,
                    "Task {task} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
                );
            }
        }
        Ok(())
    }
}

/// Checks a request, and extracts its common fields and its topology. The assignor does not use
/// the offsets that a member reports for its tasks.
pub(super) fn parse(
    request: &StreamsGroupHeartbeatRequest,
) -> Result<(Heartbeat<'_>, Option<Topology>), Rejection> {
    let owned = match (
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ) {
        (Some(active), Some(standby), Some(warmup)) => {
            Some(listed_tasks!([active, standby, warmup]))
        }
        (None, None, None) => None,
        _ => reject!(
            InvalidRequest,
            "If one task-type is non-null, all must be non-null."
        ),
    };
    let heartbeat = Heartbeat {
        group_id: &request.group_id,
        member_id: &request.member_id,
        epoch: request.member_epoch,
        instance_id: request.instance_id.as_ref(),
        rack_id: request.rack_id.as_ref(),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        owned,
    };
    heartbeat.validate(GroupType::Streams)?;
    match (&request.topology, heartbeat.epoch == JOIN_EPOCH) {
        (Some(sent), true) => Ok((heartbeat, Some(topology::parse(sent)?))),
        (None, false) => Ok((heartbeat, None)),
        (None, true) => reject!(
            InvalidRequest,
            "Topology must be non-null when (re-)joining."
        ),
        (Some(_), false) => reject!(
            InvalidRequest,
            "Topology can only be provided when (re-)joining."
        ),
    }
}

fn update_process(process: &mut Process, request: &StreamsGroupHeartbeatRequest) {
    if let Some(id) = &request.process_id {
        process.id = id.detach();
    }
    if let Some(topology) = &request.topology {
        process.topology_epoch = topology.epoch;
    }
    if let Some(endpoint) = &request.user_endpoint {
        process.endpoint = Some((endpoint.host.detach(), endpoint.port));
    }
    if let Some(tags) = &request.client_tags {
        process.tags = tags
            .iter()
            .map(|it| (it.key.detach(), it.value.detach()))
            .collect();
        process.tags.sort();
    }
}

impl ModernGroup {
    pub(super) fn streams_heartbeat(
        &mut self,
        (request, heartbeat): (&StreamsGroupHeartbeatRequest, &Heartbeat<'_>),
        topology: Option<Topology>,
        context: &Context<'_>,
    ) -> Result<Reply, Rejection> {
        let (id, mut accepted) = (heartbeat.member_id, self.accept(heartbeat, context)?);
        if let Some(owned) = heartbeat.owned.as_ref().filter(|_| !heartbeat.is_leaving()) {
            self.streams.check_tasks(owned)?;
        }
        match (&self.streams.topology, topology) {
            (Some(known), Some(sent)) if sent.epoch >= known.epoch && sent != *known => {
                reject!(InvalidRequest, "Topology updates are not supported yet.")
            }
            (None, Some(sent)) => {
                self.streams.topology = Some(sent);
                self.changed.insert(Part::Topology);
            }
            _ => {}
        }
        update_process(&mut accepted.profile.process, request);
        if self.is_empty() {
            self.next_assignment = context
                .now
                .monotonic
                .after(context.options.streams_initial_delay);
            self.streams.is_delayed = true;
        }
        if request.shutdown_application {
            self.streams.shutdown_requested_by = Some(id.detach());
        }
        // The endpoint epoch is not stored, so a member's epoch may be another coordinator's.
        let is_first = self.members.get(id).is_none_or(|it| it.connected.is_none());
        let has_assignment = self.apply(heartbeat, accepted, false, context);
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: id.clone(),
            member_epoch: self.epoch_of(id),
            heartbeat_interval_ms: self.heartbeat_interval_ms(heartbeat, context),
            status: Some(Vec::new()),
            ..StreamsGroupHeartbeatResponse::default()
        };
        let Some(member) = self.members.get(id) else {
            return Ok(Reply::StreamsHeartbeat(response, Vec::new()));
        };
        let tasks = |role| {
            has_assignment.then(|| task_list!(TaskIds, member.current.assigned.keys(), role))
        };
        response.active_tasks = tasks(Role::Active);
        response.standby_tasks = tasks(Role::Standby);
        response.warmup_tasks = tasks(Role::Warmup);
        response.status = Some(self.statuses(member));
        let known = request.endpoint_information_epoch;
        response.endpoint_information_epoch = known;
        if is_first || known != self.streams.endpoint_epoch {
            let endpoints = self.endpoints();
            // A member at epoch 0 knows no endpoints.
            if known != 0 || !endpoints.is_empty() {
                response.endpoint_information_epoch = self.streams.endpoint_epoch;
                response.partitions_by_user_endpoint = Some(endpoints);
            }
        }
        Ok(Reply::StreamsHeartbeat(
            response,
            self.streams.configured.missing.clone(),
        ))
    }

    fn statuses(&self, member: &Member) -> Vec<response::Status> {
        let (streams, mut all) = (&self.streams, Vec::<(Status, String)>::new());
        let (own, current) = (
            member.profile.process.topology_epoch,
            streams.topology.as_ref().map_or(0, |it| it.epoch),
        );
        if own < current {
            all.push((Status::StaleTopology, format!("The member's topology epoch {own} is behind the group's topology epoch {current}.")));
        }
        if self.assignment_epoch < self.epoch {
            let reason = if streams.is_delayed {
                "initial rebalance delay"
            } else {
                "assignment interval"
            };
            all.push((
                Status::AssignmentDelayed,
                format!("Assignment delayed due to the configured {reason}."),
            ));
        }
        all.extend(streams.configured.problem.clone());
        if let Some(id) = &streams.shutdown_requested_by {
            all.push((Status::ShutdownApplication, format!("Streams group member {id} encountered a fatal error and requested a shutdown for the entire application.")));
        }
        let status = |(code, detail): (Status, String)| response::Status {
            status_code: code as i8,
            status_detail: detail.into(),
            ..response::Status::default()
        };
        all.into_iter().map(status).collect()
    }

    /// The input partitions of each member that serves interactive queries.
    fn endpoints(&self) -> Vec<EndpointToPartitions> {
        let partitions = |member: &Member, role| {
            let mut all = Vec::new();
            for (source, tasks) in by_source(member.current.assigned.keys(), role) {
                let subtopology = self.streams.subtopology(&source.subtopology_id());
                for topic in subtopology.into_iter().flat_map(topology::inputs) {
                    let count = self
                        .streams
                        .configured
                        .partitions
                        .get(topic)
                        .copied()
                        .unwrap_or(0);
                    let partitions = tasks.iter().copied().filter(|task| *task < count).collect();
                    all.push(TopicPartition {
                        topic: topic.clone(),
                        partitions,
                        ..TopicPartition::default()
                    });
                }
            }
            all
        };
        let entries = self.members.values().filter_map(|member| {
            let (host, port) = member.profile.process.endpoint.clone()?;
            Some(EndpointToPartitions {
                user_endpoint: Endpoint {
                    host,
                    port,
                    ..Endpoint::default()
                },
                active_partitions: partitions(member, Role::Active),
                standby_partitions: partitions(member, Role::Standby),
                ..EndpointToPartitions::default()
            })
        });
        entries.collect()
    }
}
