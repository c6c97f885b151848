//! Reassigns a partition twice: unthrottled, and then with a replication throttle (KIP-73) on
//! either the leader or the new replica. Run it with `cargo sim example throttled_move --seeds 20`.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::app::main(world::simulation)
}

#[cfg(not(madsim))]
fn main() {}

#[cfg(madsim)]
mod world {
    use std::{
        error::Error,
        sync::{Arc, Mutex, PoisonError},
        time::Duration,
    };

    use ottla_client::{
        TopicPartition,
        admin::{Admin, ConfigAlteration, ConfigResource, NewTopic},
        producer::{Producer, Record},
    };
    use ottla_io::Clock;
    use ottla_sim::app::{Outcome, ProcessContext, Simulation};

    const TOPIC: &str = "moved";

    /// The partition's size. `RATE` is the throttle in bytes per second.
    const BYTES: usize = 8 << 20;
    const RATE: usize = 512 << 10;

    const RECORD_BYTES: usize = 64 << 10;

    /// The duration of each reassignment.
    #[derive(Clone, Copy, Debug)]
    struct Durations {
        unthrottled: Duration,
        throttled: Duration,
    }

    pub(super) fn simulation(seed: u64) -> Outcome {
        let side = if seed.is_multiple_of(2) {
            "leader"
        } else {
            "follower"
        };
        let durations = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&durations);
        Simulation::new()
            .brokers(3)
            .duration(Duration::from_secs(60))
            .process("operator", move |context| {
                let shared = Arc::clone(&shared);
                async move {
                    let found = operate(context, side)
                        .await
                        .map_err(|error| error.to_string());
                    *shared.lock().unwrap_or_else(PoisonError::into_inner) = Some(found);
                }
            })
            .run(seed, move || {
                let durations = durations.lock().unwrap_or_else(PoisonError::into_inner);
                check(durations.clone().ok_or("the operator did not finish")??)
            })
    }

    /// The throttled reassignment must take as long as its rate implies. The tolerance allows for
    /// one fetch response that arrives ahead of the quota.
    fn check(durations: Durations) -> Result<(), String> {
        let expected = Duration::from_secs((BYTES / RATE) as u64);
        let is_throttled = (expected * 3 / 4..expected * 5 / 4).contains(&durations.throttled);
        let is_fast = durations.unthrottled < expected / 4;
        match is_throttled && is_fast {
            true => Ok(()),
            false => Err(format!(
                "the reassignment took {:.1} s unthrottled and {:.1} s throttled; the throttle implies {} s",
                durations.unthrottled.as_secs_f64(),
                durations.throttled.as_secs_f64(),
                expected.as_secs()
            )),
        }
    }

    async fn operate(
        context: ProcessContext,
        side: &str,
    ) -> Result<Durations, Box<dyn Error + Send + Sync>> {
        let admin = Admin::new(context.io.clone(), [&context.bootstrap])?;
        admin.create_topic(NewTopic::new(TOPIC, 1, 1)).await?;
        let producer = Producer::builder(context.io.clone(), [&context.bootstrap]).build()?;
        for _ in 0..BYTES / RECORD_BYTES {
            let record = Record::to(TOPIC).value(vec![b'x'; RECORD_BYTES]);
            producer.send(record).await?;
        }
        producer.close().await;
        let unthrottled = reassign(&context, &admin).await?;

        let all = [ConfigAlteration::set(
            format!("{side}.replication.throttled.replicas"),
            "*",
        )];
        let topic = ConfigResource::topic(TOPIC);
        admin.alter_configs(&topic, &all, false).await?;
        let key = format!("{side}.replication.throttled.rate");
        let rate = [ConfigAlteration::set(key, RATE.to_string())];
        for broker in 1..=3 {
            let broker = ConfigResource::broker(broker);
            admin.alter_configs(&broker, &rate, false).await?;
        }
        let throttled = reassign(&context, &admin).await?;
        admin.close().await;
        Ok(Durations {
            unthrottled,
            throttled,
        })
    }

    /// Reassigns the partition to the next broker and returns the time until completion.
    async fn reassign(
        context: &ProcessContext,
        admin: &Admin<ottla_sim::app::SimIo>,
    ) -> Result<Duration, Box<dyn Error + Send + Sync>> {
        let topic = admin.describe_topic(TOPIC).await?;
        let from = topic.partitions[0].replicas[0];
        let name = TopicPartition::new(TOPIC, 0);
        let to = Some(vec![from % 3 + 1]);
        let start = context.io.now().monotonic;
        let results = admin.reassign_partitions(&[(name, to)].into()).await?;
        for (_, result) in results {
            result?;
        }
        while !admin.list_reassignments().await?.is_empty() {
            context.io.sleep(Duration::from_millis(50)).await;
        }
        Ok(context.io.now().monotonic.since(start))
    }
}
