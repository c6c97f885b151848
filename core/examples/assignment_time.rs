//! Times the heartbeat that computes a consumer group's target assignment, with the encoding of its
//! records. Run it with `cargo run --release -p ottla-core --example assignment_time`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "this program measures real time, and prints it"
)]

use std::time::{Duration, Instant};

use ottla_core::{
    group::{Client, GroupConfig, GroupShard, Input, Output, Request, Ticket, server_assigned},
    time::Now,
};
use ottla_wire::{Uuid, messages::ConsumerGroupHeartbeatRequest};

const MEMBERS: usize = 1000;
const TOPICS: u64 = 100;

/// Lets a member join, and commits the records.
fn join(
    shard: &mut GroupShard,
    now: Now,
    topics: &server_assigned::Topics,
    member: usize,
    assignor: &str,
) {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "group".into(),
        member_id: format!("member-{member}").into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(topics.names().cloned().collect()),
        server_assignor: Some(assignor.into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let request =
        Request::Modern(server_assigned::Request::ConsumerHeartbeat(request, None).into());
    let mut inputs = vec![Input::Request {
        ticket: Ticket(0),
        client: Client::default(),
        request,
    }];
    while let Some(input) = inputs.pop() {
        let mut out = Vec::new();
        shard.step_with(now, input, topics, &mut out);
        inputs.extend(out.iter().filter_map(|output| match *output {
            Output::Append { sequence, .. } => Some(Input::Committed {
                sequence,
                offset: 0,
            }),
            _ => None,
        }));
    }
}

fn main() {
    for (assignor, partitions) in [
        ("uniform", 100),
        ("uniform", 1000),
        ("range", 100),
        ("range", 1000),
    ] {
        let (mut shard, mut now, mut topics) = (
            GroupShard::new(GroupConfig::default()),
            Now::default(),
            server_assigned::Topics::default(),
        );
        for topic in 0..TOPICS {
            topics.insert(
                &format!("topic-{topic}").into(),
                Uuid::from_parts(1, topic),
                partitions,
            );
        }
        shard.step(now, Input::LoadDone, &mut Vec::new());
        // The first member gets everything. The others join within one assignment interval.
        (0..MEMBERS - 1).for_each(|member| join(&mut shard, now, &topics, member, assignor));
        now.monotonic = now.monotonic.after(Duration::from_secs(1));
        let start = Instant::now();
        join(&mut shard, now, &topics, MEMBERS, assignor);
        let (partitions, millis) = (
            TOPICS * partitions as u64,
            start.elapsed().as_secs_f64() * 1e3,
        );
        println!("{assignor}: {partitions} partitions to {MEMBERS} members in {millis:.1} ms");
    }
}
