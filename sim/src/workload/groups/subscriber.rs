//! A consumer of `ottla-client` that keeps rejoining its group, each time with either protocol. The
//! group therefore migrates in both directions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_client::{
    OffsetAndMetadata, TopicPartition,
    consumer::{
        Assignor, AutoOffsetReset, Consumer, ConsumerConfig, ConsumerError, GroupProtocol,
        RebalanceListener,
    },
};
use ottla_io::Clock as _;
use ottla_wire::ErrorCode;
use tokio::sync::watch;

use super::{GroupClient, ledger, until_stopped};
use crate::{
    ground_truth::Holder,
    io::SimIo,
    random::SimRandom,
    settings::{QUEUE, QUEUE_PARTITIONS},
    workload::producer::short_timeouts,
};

const GROUP: &str = "subscribers";
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// Members add this topic to their subscription, and remove it again. It never exists.
const ABSENT_TOPIC: &str = "absent";

/// The names of the partitions in the ledger.
pub(crate) fn tasks() -> impl Iterator<Item = String> {
    (0..QUEUE_PARTITIONS).map(|index| TopicPartition::new(QUEUE, index).to_string())
}

struct Listener(Holder);

impl RebalanceListener for Listener {
    fn revoked(
        &mut self,
        partitions: &BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, OffsetAndMetadata> {
        self.lost(partitions);
        BTreeMap::new()
    }

    fn lost(&mut self, partitions: &BTreeSet<TopicPartition>) {
        partitions
            .iter()
            .for_each(|it| ledger(|ledger| ledger.on_revoked(&self.0, &it.to_string())));
    }

    fn assigned(&mut self, partitions: &BTreeSet<TopicPartition>) {
        partitions
            .iter()
            .for_each(|it| ledger(|ledger| ledger.on_assigned(&self.0, &it.to_string())));
    }
}

pub(crate) async fn run(own: GroupClient, mut random: SimRandom, stop: watch::Receiver<bool>) {
    let sessions = async {
        loop {
            ledger(|it| it.on_reset(&own.holder));
            if let Some((mut consumer, is_classic)) = join(&own, &mut random) {
                consume(&own, &mut consumer, is_classic, &mut random).await;
                ledger(|it| it.on_reset(&own.holder));
                drop(consumer.close().await);
            }
            own.client.io.sleep(random.micros(10_000..=500_000)).await;
        }
    };
    until_stopped(sessions, stop).await;
}

/// Also returns whether the member uses the classic protocol.
fn join(own: &GroupClient, random: &mut SimRandom) -> Option<(Consumer<SimIo>, bool)> {
    let config = ConsumerConfig {
        client: short_timeouts("subscriber"),
        group_id: Some(GROUP.into()),
        group_instance_id: random.chance(1, 4).then(|| own.holder.0.as_str().into()),
        // All classic members support the last one.
        assignors: random
            .pick(&[
                &[Assignor::CooperativeSticky][..],
                &[Assignor::Range, Assignor::CooperativeSticky],
            ])
            .to_vec(),
        session_timeout: SESSION_TIMEOUT,
        heartbeat_interval: Duration::from_millis(300),
        max_poll_interval: Duration::from_secs(3),
        auto_offset_reset: AutoOffsetReset::Earliest,
        auto_commit: false,
        ..ConsumerConfig::default()
    };
    let is_classic = random.chance(2, 5);
    let protocol = match is_classic {
        true => GroupProtocol::Classic,
        false => GroupProtocol::Consumer(random.pick(&[None, None, Some("range")]).map(Into::into)),
    };
    let mut consumer = Consumer::new(own.client.io.clone(), [&own.client.bootstrap], config)
        .ok()?
        .with_group_protocol(protocol);
    consumer.set_rebalance_listener(Listener(own.holder.clone()));
    consumer
        .subscribe([QUEUE])
        .ok()
        .map(|()| (consumer, is_classic))
}

/// Polls for a while. Each commit shows whether the coordinator still accepts the member.
async fn consume(
    own: &GroupClient,
    consumer: &mut Consumer<SimIo>,
    is_classic: bool,
    random: &mut SimRandom,
) {
    let io = &own.client.io;
    let mut session_end = io.now().monotonic.after(SESSION_TIMEOUT);
    let until = io.now().monotonic.after(random.micros(500_000..=6_000_000));
    while io.now().monotonic < until || ledger(|it| it.is_draining) {
        if consumer.poll(Duration::from_millis(50)).await.is_err() {
            return;
        }
        if random.chance(1, 15) && !ledger(|it| it.is_draining) {
            let topics = random.pick(&[&[QUEUE][..], &[QUEUE, ABSENT_TOPIC]]);
            drop(consumer.subscribe(topics.iter().copied()));
        }
        // A slow member is late with its revocations.
        let mut may_have_rejoined = false;
        for _ in 0..random.pick(&[1, 1, 1, 1, 1, 6]) {
            let owned = consumer.assignment().into_iter();
            let offsets: BTreeMap<_, _> = owned
                .map(|it| {
                    (
                        it.clone(),
                        OffsetAndMetadata::new(consumer.position(&it).ok().flatten().unwrap_or(0)),
                    )
                })
                .collect();
            let (sent, sent_at) = (ledger(|it| it.next_sequence()), io.now().monotonic);
            let outcome = match offsets.is_empty() {
                true => None,
                false => Some(consumer.commit_offsets(offsets).await),
            };
            match outcome {
                Some(Ok(())) => {
                    // As in Kafka, a consumer group readmits an expired classic member under its
                    // old id. Only its next poll tells the member what it has lost.
                    may_have_rejoined |= is_classic && io.now().monotonic >= session_end;
                    session_end = sent_at.after(SESSION_TIMEOUT);
                    if !may_have_rejoined {
                        own.check(|it| it.on_committed(&own.holder, sent));
                    }
                }
                Some(Err(ConsumerError::CommitFenced(error)))
                    if error.code == ErrorCode::UnknownMemberId =>
                {
                    session_end = sent_at;
                }
                _ => {}
            }
            io.sleep(random.micros(50_000..=250_000)).await;
        }
    }
}
