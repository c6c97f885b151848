//! A shop that takes orders, and a mailer that confirms each order by mail. Two examples share this
//! code: one commits offsets before sending, the other after.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_client::{
    ClientConfig,
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig},
    producer::{Producer, Record},
};
use ottla_io::Clock;
use ottla_sim::app::{FaultKind, Outcome, ProcessContext, SimIo, Simulation};

/// Effects on the outside world. They survive process crashes.
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    /// Orders that the shop has confirmed to its customers.
    taken: Arc<Mutex<BTreeSet<u64>>>,
    /// Orders whose mail was sent.
    mailed: Arc<Mutex<BTreeSet<u64>>>,
}

/// When the mailer commits.
#[expect(dead_code, reason = "each of the two examples uses one")]
#[derive(Clone, Copy)]
pub(crate) enum Commit {
    /// Right after the poll.
    BeforeSending,
    /// After the mails for the polled records are sent.
    AfterSending,
}

pub(crate) fn simulation(seed: u64, commit: Commit) -> Outcome {
    let ledger = Ledger::default();
    let (shop, mailer) = (ledger.clone(), ledger.clone());
    Simulation::new()
        .topic("orders", 2)
        .process("shop", move |context| take_orders(context, shop.clone()))
        .process("mailer", move |context| {
            send_mails(context, mailer.clone(), commit)
        })
        .chaos(
            &[FaultKind::Kill, FaultKind::PowerLoss, FaultKind::Cut],
            Duration::from_secs(2),
        )
        .run(seed, move || {
            let (taken, mailed) = (lock(&ledger.taken), lock(&ledger.mailed));
            let unconfirmed: Vec<&u64> = taken.difference(&mailed).collect();
            match unconfirmed.as_slice() {
                [] => Ok(()),
                [first, ..] => Err(format!(
                    "{} of {} orders were never confirmed by mail, the first is {first}",
                    unconfirmed.len(),
                    taken.len()
                )),
            }
        })
}

/// The shop. An order counts as taken once the broker has acknowledged it.
async fn take_orders(context: ProcessContext, ledger: Ledger) {
    let producer = Producer::builder(context.io.clone(), [&context.bootstrap])
        .client(client("shop"))
        .build();
    let Ok(producer) = producer else { return };
    while !context.is_draining() {
        let order = context.io.now().monotonic.0;
        let sent = producer
            .send(Record::to("orders").value(order.to_be_bytes().to_vec()))
            .await;
        if sent.is_ok() {
            lock(&ledger.taken).insert(order);
        }
        context.io.sleep(Duration::from_millis(20)).await;
    }
    producer.close().await;
}

/// The mailer. It consumes orders as the only member of its group and sends a mail for each.
async fn send_mails(context: ProcessContext, ledger: Ledger, commit: Commit) {
    let config = ConsumerConfig {
        client: client("mailer"),
        group_id: Some("mailers".into()),
        auto_commit: false,
        auto_offset_reset: AutoOffsetReset::Earliest,
        session_timeout: Duration::from_secs(3),
        heartbeat_interval: Duration::from_secs(1),
        // If the broker loses power during a JoinGroup, the consumer notices only after this
        // timeout.
        max_poll_interval: Duration::from_secs(5),
        ..ConsumerConfig::default()
    };
    let Ok(mut consumer) = Consumer::new(context.io.clone(), [&context.bootstrap], config) else {
        return;
    };
    if consumer.subscribe(["orders"]).is_err() {
        return;
    }
    while !context.should_stop() {
        let Ok(records) = consumer.poll(Duration::from_millis(200)).await else {
            context.io.sleep(Duration::from_millis(200)).await;
            continue;
        };
        if matches!(commit, Commit::BeforeSending) && consumer.commit().await.is_err() {
            continue;
        }
        for record in &records {
            let Some(order) = record.value.as_deref().and_then(|v| v.try_into().ok()) else {
                continue;
            };
            send_mail(&context.io, &ledger, u64::from_be_bytes(order)).await;
        }
        if matches!(commit, Commit::AfterSending) {
            // If the commit fails, the mails are sent again. A duplicate is better than a loss.
            let _ = consumer.commit().await;
        }
    }
    let _ = consumer.close().await;
}

/// Sending takes time, so a fault can interrupt it.
async fn send_mail(io: &SimIo, ledger: &Ledger, order: u64) {
    io.sleep(Duration::from_millis(5)).await;
    lock(&ledger.mailed).insert(order);
}

fn client(id: &str) -> ClientConfig {
    ClientConfig {
        client_id: id.to_owned(),
        request_timeout: Duration::from_secs(4),
        connect_timeout: Duration::from_secs(3),
        ..ClientConfig::default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
