//! Requests for which a broker needs the controller, from a client that never retries.

use ottla_wire::ErrorCode;
use ottla_wire::messages::{
    DescribeQuorumRequest, DescribeTransactionsRequest, InitProducerIdRequest,
    ListPartitionReassignmentsRequest, UnregisterBrokerRequest,
    describe_quorum_request::{PartitionData, TopicData},
};

use crate::{
    broker::Process,
    cluster::{NODES, Ports, start},
    raw::Raw,
    share_leader::{create, wait_for},
};

#[test]
fn admin_requests_succeed_right_after_the_active_controller_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let mut nodes = Vec::from_iter((0..NODES).map(|index| start(dir.path(), &all, index)));
    let mut clients = Vec::from_iter(all.iter().map(|it| Raw::connect(it.clients)));
    let list = |clients: &mut [Raw]| {
        for client in clients {
            let response = client.call(0, &ListPartitionReassignmentsRequest::default());
            assert_eq!(response.error_code, 0);
        }
    };
    list(&mut clients);
    let describe = DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![PartitionData::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    let leader = clients[0].call(0, &describe).topics[0].partitions[0].leader_id;
    let index = usize::try_from(leader - 1).unwrap();
    clients.remove(index);
    nodes.remove(index).kill();
    list(&mut clients);
    // The controller defers this until the live broker has given up its lease.
    let unregister = UnregisterBrokerRequest {
        broker_id: leader % 3 + 1,
        ..Default::default()
    };
    assert_eq!(clients[0].call(0, &unregister).error_code, 0);
}

#[test]
fn new_transactional_id_that_waits_for_a_producer_id_has_no_concurrent_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = Vec::from_iter((0..NODES).map(|index| start(dir.path(), &all, index)));
    let client = &mut Raw::connect(all[0].clients);
    create(client, "__transaction_state", &[1]);
    let describe = DescribeTransactionsRequest {
        transactional_ids: vec!["new".into()],
        ..Default::default()
    };
    wait_for(|| {
        let code = client.call(0, &describe).transaction_states[0].error_code;
        (code == ErrorCode::TransactionalIdNotFound as i16).then_some(())
    });
    nodes[1..].iter().for_each(Process::freeze);
    let init = InitProducerIdRequest {
        transactional_id: Some("new".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let code = ErrorCode::from(client.call(1, &init).error_code);
    assert_eq!(code, ErrorCode::CoordinatorLoadInProgress);
}
