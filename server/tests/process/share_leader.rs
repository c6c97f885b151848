//! Share sessions, and share groups and ListOffsets on a leader that may have been deposed.

use std::time::{Duration, Instant};

use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        ApiKey, CreateTopicsRequest, DescribeShareGroupOffsetsRequest,
        InitializeShareGroupStateRequest, ListOffsetsRequest, ShareFetchRequest,
        create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
        describe_share_group_offsets_request::{
            DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
        },
        initialize_share_group_state_request::{InitializeStateData, PartitionData},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        share_fetch_request::{FetchPartition, FetchTopic},
    },
};

use crate::{
    broker::Process,
    cluster::{NODES, Ports, settings, start},
    raw::{Raw, frame},
};

/// Repeats a request until its response has the awaited state.
#[track_caller]
pub(crate) fn wait_for<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(Instant::now() < deadline, "the condition never held");
    }
}

/// Creates a topic with one partition, once its brokers have registered.
pub(crate) fn create(client: &mut Raw, name: &str, replicas: &[i32]) -> Uuid {
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![CreatableReplicaAssignment {
                broker_ids: replicas.to_vec(),
                ..Default::default()
            }],
            ..Default::default()
        }],
        timeout_ms: 30_000,
        ..Default::default()
    };
    wait_for(|| {
        client
            .call(7, &request)
            .topics
            .pop()
            .filter(|it| it.error_code == 0)
    })
    .topic_id
}

/// Initializes a share partition without a start offset, and fetches from it.
fn join(client: &mut Raw, group: &str, topic_id: Uuid) {
    let initialize = InitializeShareGroupStateRequest {
        group_id: group.into(),
        topics: vec![InitializeStateData {
            topic_id,
            partitions: vec![PartitionData {
                start_offset: -1,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    wait_for(|| {
        (client.call(0, &initialize).results[0].partitions[0].error_code == 0).then_some(())
    });
    let fetch = ShareFetchRequest {
        group_id: Some(group.into()),
        member_id: Some("member".into()),
        max_wait_ms: 2_000,
        min_bytes: 1,
        max_records: 1,
        batch_size: 1,
        topics: vec![FetchTopic {
            topic_id,
            partitions: vec![FetchPartition::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    wait_for(|| (client.call(1, &fetch).responses[0].partitions[0].error_code == 0).then_some(()));
}

/// A group's start offset and lag.
fn describe(client: &mut Raw, group: &str) -> Option<(i64, i64)> {
    let request = DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareGroupOffsetsRequestGroup {
            group_id: group.into(),
            topics: Some(vec![DescribeShareGroupOffsetsRequestTopic {
                topic_name: "jobs".into(),
                partitions: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = client.call(1, &request);
    let partition = &response.groups[0].topics.first()?.partitions[0];
    (partition.error_code == 0).then_some((partition.start_offset, partition.lag))
}

#[test]
fn isolated_leader_chooses_no_share_start_offset_and_reports_no_lag() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = Vec::from_iter((0..NODES).map(|index| start(dir.path(), &all, index)));
    let client = &mut Raw::connect(all[0].clients);
    // A coordinator with one replica has no successor, so it keeps working in isolation.
    create(client, "__consumer_offsets", &[1]);
    create(client, "__share_group_state", &[1]);
    let topic_id = create(client, "jobs", &[1, 2, 3]);
    join(client, "early", topic_id);
    wait_for(|| describe(client, "early").filter(|it| *it == (0, 0)));
    nodes[1..].iter().for_each(Process::freeze);
    // The lag becomes unknown when the lease cannot be confirmed.
    wait_for(|| describe(client, "early").filter(|it| *it == (0, -1)));
    join(client, "late", topic_id);
    assert_eq!(describe(client, "late"), Some((-1, -1)));
}

fn latest_offset(client: &mut Raw, topic: &str) -> Option<i64> {
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.into(),
            partitions: vec![ListOffsetsPartition {
                timestamp: -1,
                current_leader_epoch: -1,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = client.call(7, &request);
    let partition = &response.topics[0].partitions[0];
    (partition.error_code == 0).then_some(partition.offset)
}

#[test]
fn quorum_confirms_a_leader_whose_follower_is_paused() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = Vec::from_iter((0..NODES).map(|index| {
        let settings = settings(&all, index);
        let mut settings = Vec::from_iter(settings.iter().map(String::as_str));
        // The paused node stays in every ISR.
        settings.extend([
            "broker.session.timeout.ms=3600000",
            "replica.lag.time.max.ms=3600000",
        ]);
        Process::start(
            &dir.path().join(index.to_string()),
            all[index].clients,
            &settings,
        )
    }));
    let mut clients = [0, 1].map(|index| Raw::connect(all[index].clients));
    for id in 1..=3 {
        // This waits until the broker is unfenced.
        create(&mut clients[0], &format!("on{id}"), &[id]);
    }
    create(&mut clients[0], "one", &[1, 2, 3]);
    create(&mut clients[1], "two", &[2, 1, 3]);
    nodes[2].freeze();
    // One of the two is or becomes the active controller, and must ask the other for its epoch.
    for (client, topic) in clients.iter_mut().zip(["one", "two"]) {
        assert_eq!(wait_for(|| latest_offset(client, topic)), 0);
    }
    nodes[1].freeze();
    wait_for(|| {
        latest_offset(&mut clients[0], "one")
            .is_none()
            .then_some(())
    });
}

#[test]
fn member_that_waits_for_a_session_gets_the_next_one_that_ends() {
    let dir = tempfile::tempdir().unwrap();
    let keys = ["group.share.max.share.sessions=1", "group.share.max.size=1"];
    let broker = Process::start(&dir.path().join("data"), crate::broker::free_port(), &keys);
    let open = |member: &str, max_wait_ms| ShareFetchRequest {
        group_id: Some("workers".into()),
        member_id: Some(member.into()),
        max_wait_ms,
        ..Default::default()
    };
    let (mut first, mut second) = (Raw::connect(broker.port), Raw::connect(broker.port));
    assert_eq!(first.call(1, &open("first", 0)).error_code, 0);
    let limit = ErrorCode::ShareSessionLimitReached as i16;
    assert_eq!(second.call(1, &open("second", 0)).error_code, limit);
    assert!(second.send(&frame(ApiKey::ShareFetch, 1, 1, &open("second", 60_000))));
    assert_eq!(
        Raw::connect(broker.port)
            .call(1, &open("third", 200))
            .error_code,
        limit
    );
    drop(first);
    assert_eq!(second.response::<ShareFetchRequest>(1).error_code, 0);
}
