//! A share consumer of `ottla-client` that also produces the records. It accepts most of them, and
//! releases, rejects, renews or forgets the others.

use std::time::Duration;

use futures_util::future::join;
use ottla_client::{
    Client,
    producer::{Producer, Record, TransactionError},
    share::{Outcome, ShareConsumer, ShareOptions, ShareRecord},
};
use ottla_io::Clock as _;
use tokio::sync::watch;

use super::{GroupClient, ledger, until_stopped};
use crate::{
    ground_truth::{self, Lock, RecordId, WRONG_DELIVERY},
    io::SimIo,
    probes,
    random::SimRandom,
    settings::{LOCK_DURATION, QUEUE, QUEUE_PARTITIONS},
    workload::{
        producer::short_timeouts,
        transactional::{self, IdleSince},
    },
};

pub(crate) const GROUP: &str = "sharers";
/// Every member releases a record with this value.
const POISON: &str = "poison";
/// The value in a transaction that will be aborted.
const ABORTED: &str = "aborted";

pub(crate) async fn run(own: GroupClient, mut random: SimRandom, stop: watch::Receiver<bool>) {
    ledger(|it| it.on_reset(&own.holder));
    let writes = produce(&own, random.branch("writes"));
    let sessions = async {
        while let Ok(client) = Client::new(
            own.client.io.clone(),
            [&own.client.bootstrap],
            short_timeouts("sharer"),
        ) {
            let mut options = ShareOptions::default();
            (options.max_records, options.is_record_limit) =
                (random.pick(&[1, 4, 500]), random.chance(1, 2));
            options.fetch_max_wait = Duration::from_millis(200);
            let mut consumer = ShareConsumer::with_client(client, GROUP, [QUEUE], options);
            let until = own
                .client
                .io
                .now()
                .monotonic
                .after(random.micros(2_000_000..=10_000_000));
            while own.client.io.now().monotonic < until {
                consume(&own, &mut consumer, &mut random).await;
            }
            ledger(|it| it.on_reset(&own.holder));
            consumer.close().await;
        }
    };
    until_stopped(async { _ = join(writes, sessions).await }, stop).await;
}

/// Commits and aborts transactions until the faults end, or the producer is unusable.
async fn transact(
    own: &GroupClient,
    idle: &mut IdleSince,
    random: &mut SimRandom,
) -> Result<(), TransactionError> {
    transactional::register(&own.holder.0);
    let builder = Producer::builder(own.client.io.clone(), [&own.client.bootstrap])
        .client(short_timeouts("sharer"));
    let mut producer = builder
        .transactional(own.holder.0.as_str(), transactional::TIMEOUT)
        .await?;
    while !ledger(|it| it.is_draining) {
        let (value, mut written) = (random.pick(&["job", "job", ABORTED]), Vec::new());
        for _ in 0..random.pick(&[1, 2, 6]) {
            let partition = random.index(QUEUE_PARTITIONS as usize) as i32;
            written.push((
                partition,
                producer
                    .send(Record::to(QUEUE).partition(partition).value(value))
                    .await?
                    .offset,
            ));
        }
        if value == ABORTED {
            producer.abort().await?;
        } else {
            let sent = IdleSince::now(&own.client);
            producer.commit().await?;
            idle.on_commit(&own.client, sent);
            for record in written.into_iter().filter(|it| it.1 >= 0) {
                ledger(|it| it.on_produced(record));
            }
        }
        let longest = random.pick(&[0, 900_000]);
        own.client.io.sleep(random.micros(0..=longest)).await;
    }
    Ok(())
}

async fn produce(own: &GroupClient, mut random: SimRandom) {
    while own.is_transactional && !ledger(|it| it.is_draining) {
        let mut idle = IdleSince::now(&own.client);
        let Err(error) = transact(own, &mut idle, &mut random).await else {
            break;
        };
        idle.check(&own.client, &own.holder.0, &error);
        own.client.io.sleep(Duration::from_millis(100)).await;
    }
    let builder = Producer::builder(own.client.io.clone(), [&own.client.bootstrap]);
    let Ok(producer) = builder.client(short_timeouts("sharer")).build() else {
        return;
    };
    while !ledger(|it| it.is_draining) {
        let (partition, mut deliveries) =
            (random.index(QUEUE_PARTITIONS as usize) as i32, Vec::new());
        for _ in 0..random.pick(&[1, 2, 8]) {
            let value = if random.chance(1, 40) { POISON } else { "job" };
            deliveries.extend(
                producer
                    .queue(Record::to(QUEUE).partition(partition).value(value))
                    .await,
            );
        }
        for delivery in deliveries {
            // A duplicate batch is acknowledged without an offset.
            if let Some(offset) = delivery
                .await
                .ok()
                .map(|it| it.offset)
                .filter(|it| *it >= 0)
            {
                ledger(|it| it.on_produced((partition, offset)));
            }
        }
        own.client.io.sleep(random.micros(0..=600_000)).await;
    }
}

fn id(record: &ShareRecord) -> RecordId {
    (record.record.partition, record.record.offset)
}

/// Polls once, and acknowledges the records.
async fn consume(own: &GroupClient, consumer: &mut ShareConsumer<SimIo>, random: &mut SimRandom) {
    let now = || own.client.io.now().monotonic;
    let (sent, earliest_expiry) = (ledger(|it| it.next_sequence()), now().after(LOCK_DURATION));
    let epoch_of = |index| ground_truth::with(|it| it.agreed_epoch(QUEUE, index))?;
    let (epochs, node) = (
        Vec::from_iter((0..QUEUE_PARTITIONS).map(epoch_of)),
        own.client.io.process().node(),
    );
    let connections = (node, probes::disturbances(|it| it.disconnects(node)));
    probes::disturbances(|it| it.polling.insert(node));
    let polled = consumer.poll(Duration::from_millis(200)).await;
    probes::disturbances(|it| it.polling.remove(&node));
    let Ok(records) = polled else {
        return own.client.io.sleep(Duration::from_millis(200)).await;
    };
    for record in &records {
        let epoch = epoch_of(id(record).0).filter(|it| epochs[id(record).0 as usize] == Some(*it));
        let lock = epoch.map(|leader_epoch| Lock {
            received: now().0,
            until: earliest_expiry.0,
            leader_epoch,
            connections,
        });
        let lock = lock.filter(|it| it.received < it.until && it.is_connected());
        if record.record.value_text() == ABORTED {
            own.check(|_| {
                Some((
                    WRONG_DELIVERY,
                    format!(
                        "{} got the aborted record {:?} of {QUEUE}",
                        own.holder.0,
                        id(record)
                    ),
                ))
            });
        }
        own.check(|it| {
            it.on_delivered(&own.holder, (id(record), record.delivery_count), sent, lock)
        });
    }
    acknowledge(own, consumer, records, random).await;
}

async fn acknowledge(
    own: &GroupClient,
    consumer: &mut ShareConsumer<SimIo>,
    records: Vec<ShareRecord>,
    random: &mut SimRandom,
) {
    own.client.io.sleep(random.micros(0..=30_000)).await;
    if random.chance(1, 20) {
        records
            .iter()
            .for_each(|record| consumer.acknowledge(record, Outcome::Renew));
        consumer.commit().await;
    }
    let mut sent = Vec::new();
    for record in &records {
        let outcome = match random.index(30) {
            _ if record.record.value_text() == POISON => Outcome::Release,
            0 => continue,
            1..=3 => Outcome::Release,
            4 => Outcome::Reject,
            // Enough of them for a short outage to meet one.
            5..=14 if own.has_dead_letters => Outcome::Reject,
            _ => Outcome::Accept,
        };
        let delivery = (id(record), record.delivery_count);
        ledger(|it| it.on_acknowledging(&own.holder, delivery, outcome != Outcome::Release));
        let value = record.record.value_text();
        ledger(|it| it.on_processed(id(record), &value, outcome == Outcome::Reject));
        consumer.acknowledge(record, outcome);
        sent.push((record, outcome));
    }
    // Otherwise the next fetch carries the acknowledgements.
    if random.chance(3, 4) {
        let results = consumer.commit().await;
        for (record, outcome) in sent {
            let is_final = outcome != Outcome::Release;
            if results.get(&record.record.topic_partition()) == Some(&Ok(())) {
                let delivery = (id(record), record.delivery_count);
                ledger(|it| it.on_acknowledged(delivery, is_final));
                if is_final {
                    ledger(|it| it.on_finished(delivery, outcome == Outcome::Reject));
                }
            }
        }
    }
}
