//! Drives [`Assignments`]: reports to the controller which log directory holds each replica, and
//! which replicas are offline (AssignReplicasToDirs, KIP-858).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_core::{
    controller::{ReportOrder, Request, Response},
    metadata::MetadataImage,
    partition::TopicPartition,
    replica::assignments::{Assignments, Input, LocalReplica, Output},
};
use ottla_io::Io;
use ottla_wire::{
    Uuid,
    messages::{AssignReplicasToDirsRequest, assign_replicas_to_dirs_request::DirectoryData},
};
use tokio::sync::watch;

use super::{
    Shared, is_metadata,
    lease_suspensions::{Suspension, Suspensions, end_when_current},
    recovery_election::request_election,
};

/// Reports assignments until the storage is closed.
pub(super) async fn run<I: Io>(shared: Arc<Shared<I>>) {
    let mut machine = Assignments::new(shared.metadata.cache.node_id());
    let reported = watch::Sender::new(Suspensions::new());
    let report = async {
        let (mut suspended, mut number) = (Suspensions::new(), 0);
        while let Some(mut input) = next_input(&shared, &machine).await {
            while let Some(directories) =
                step(&shared, &mut machine, input, &mut suspended, &reported)
            {
                number += 1;
                input = send(&shared, directories, number).await;
            }
            if !suspended.is_empty() && !machine.is_in_doubt() {
                reported.send_modify(|it| it.append(&mut suspended));
            }
        }
    };
    tokio::select! {
        biased;
        () = report => {}
        () = end_when_current(&shared, &reported) => {}
    }
}

/// Waits for changed replicas or the machine's timer. Returns `None` when the storage is closed.
async fn next_input<I: Io>(shared: &Shared<I>, machine: &Assignments) -> Option<Input> {
    let dirty = async {
        shared
            .storage
            .outbox()
            .placing
            .next()
            .await
            .map(Input::Dirty)
    };
    let Some(due) = machine.next_timer() else {
        return dirty.await;
    };
    let timeout = due.since(shared.io.now().monotonic);
    let input = shared.io.timeout(timeout, dirty).await;
    input.unwrap_or(Some(Input::Timer))
}

/// Steps the machine and executes its outputs, except for a request, which it returns.
fn step<I: Io>(
    shared: &Arc<Shared<I>>,
    machine: &mut Assignments,
    input: Input,
    suspended: &mut Suspensions<I>,
    reported: &watch::Sender<Suspensions<I>>,
) -> Option<Vec<DirectoryData>> {
    // The image stays locked, so that a confirmation cannot overwrite one from newer metadata.
    let image = shared.metadata.cache.image();
    let (mut next, mut outputs, mut request) = (Some(input), Vec::new(), None);
    while let Some(input) = next.take() {
        machine.step(shared.io.now().monotonic, &image, input, &mut outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Inspect(names) => {
                    next = Some(Input::Inspected(inspect(shared, &image, names)));
                }
                Output::ConfirmDirectory(name, directory) => {
                    shared.storage.confirm_move_target(&name, directory);
                }
                Output::Send(directories) => request = Some(directories),
                Output::Reregister => shared.metadata.status.request_reregistration(),
                Output::StartElection(election) => {
                    let election = Box::pin(request_election(Arc::clone(shared), election));
                    shared.io.spawn_detached("recovery-election", election);
                }
                Output::SuspendLease(name) => {
                    suspended.extend(
                        shared
                            .storage
                            .get(&name)
                            .map(|it| (name, Suspension::begin(it))),
                    );
                }
                Output::ResumeLease(name) => {
                    suspended.remove(&name);
                    reported.send_modify(|it| drop(it.remove(&name)));
                }
                Output::Resign(name) => {
                    if let Some(replica) = shared.storage.get(&name) {
                        replica.resign();
                    }
                }
            }
        }
    }
    request
}

fn inspect<I: Io>(
    shared: &Shared<I>,
    image: &MetadataImage,
    names: BTreeSet<TopicPartition>,
) -> BTreeMap<TopicPartition, LocalReplica> {
    let storage = &shared.storage;
    let names = names.into_iter().filter(|name| !is_metadata(name));
    let replicas = names.map(|name| {
        let partition = image.partition(&name.topic, name.partition);
        let me = shared.metadata.cache.node_id();
        let assigned = partition.and_then(|it| it.directory(me));
        let last = partition.and_then(|it| it.last_directory(me));
        let local = LocalReplica {
            hosted: storage.get(&name).map(|replica| replica.status()),
            directory: storage.directory_of(&name),
            never_created: last.is_some_and(|id| storage.was_never_created(&name, id)),
            is_moving: assigned.is_some_and(|id| storage.is_moving_from(&name, id)),
        };
        (name, local)
    });
    replicas.collect()
}

async fn send<I: Io>(shared: &Shared<I>, directories: Vec<DirectoryData>, number: u64) -> Input {
    for DirectoryData { id, topics, .. } in &directories {
        let replicas: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        if *id == Uuid::LOST_DIR {
            tracing::info!(replicas, "reporting offline replicas to the controller");
        } else {
            tracing::info!(replicas, directory = %id, "reporting directory assignments to the controller");
        }
    }
    let epoch = (shared.metadata.raft.quorum()).map(|it| it.leader().borrow().epoch);
    let request = Request::AssignReplicas(AssignReplicasToDirsRequest {
        broker_id: shared.metadata.cache.node_id(),
        broker_epoch: shared.metadata.cache.broker_epoch(),
        directories,
        unknown_tagged_fields: Vec::from_iter(epoch.map(|it| ReportOrder::field(it, number))),
    });
    match shared.metadata.controller.submit(request).await {
        Ok(Response::AssignReplicas(response)) => Input::Response(response),
        _ => Input::RequestFailed,
    }
}
