//! A client that reorganizes the cluster under load. It reassigns the partitions of any topic,
//! replaces and cancels those reassignments, elects preferred leaders, changes
//! `min.insync.replicas`, and upgrades features. Failed requests are ignored, because the ground
//! truth checks whatever the controller did.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{
    TopicPartition,
    admin::{Admin, ConfigAlteration, ConfigResource, ElectionType},
};
use ottla_core::metadata::features::FINALIZED;
use ottla_io::Clock as _;
use tokio::sync::watch;

use super::{consumer, model_reader::ModelClient, raw::RawClient};
use crate::{ground_truth, io::SimIo, random::SimRandom, scenario::Topic};

const MIN_ISR: &str = "min.insync.replicas";

/// How long the operator follows the progress of a move.
const WATCH_TIME: Duration = Duration::from_secs(1);

/// How long an elector waits for a broker before it tries another.
const ATTEMPT_TIME: Duration = Duration::from_millis(500);

/// Runs until `stop` is set.
pub(crate) async fn run(
    client: ModelClient,
    topics: Vec<Topic>,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let Some(admin) = consumer::admin(client.io.clone(), &client.bootstrap) else {
        return;
    };
    let mut raw = RawClient::new(client.io.clone(), client.bootstrap.clone());
    while !*stop.borrow() {
        match random.index(7) {
            0 => drop(admin.elect_leaders(ElectionType::Preferred, None).await),
            1 if random.chance(2, 3) => _ = upgrade_all(&mut raw).await,
            1 | 2 => drop(upgrade(&mut raw, &mut random).await),
            3 if !topics.is_empty() => {
                let topic = &topics[random.index(topics.len())];
                raise_min_isr(&client, &admin, topic, &mut random).await;
            }
            4 | 5 if brokers(&client) > 3 && !topics.is_empty() => {
                let topic = &topics[random.index(topics.len())];
                interrupt_move(&client, &admin, &topic.name, &mut random).await;
            }
            _ => reassign(&client, &admin, &mut random).await,
        }
        client.io.sleep(random.micros(10_000..=600_000)).await;
    }
}

/// Forces an unclean election for each partition of `topic` that it sees without a leader.
pub(crate) async fn force_elections(
    client: ModelClient,
    topic: String,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let addresses = Vec::from_iter(client.bootstrap.split(','));
    while !*stop.borrow() {
        // Like a command, each attempt has its own connections.
        if let Some(admin) = consumer::admin(client.io.clone(), random.pick(&addresses)) {
            let attempt = Box::pin(force_election(&admin, &topic));
            client.io.timeout(ATTEMPT_TIME, attempt).await;
        }
        client.io.sleep(random.micros(10_000..=600_000)).await;
    }
}

async fn force_election(admin: &Admin<SimIo>, topic: &str) {
    let described = admin.describe_topic(topic).await;
    let partitions = described.iter().flat_map(|it| &it.partitions);
    let leaderless = partitions.filter(|it| it.leader.is_none());
    let names = Vec::from_iter(leaderless.map(|it| TopicPartition::new(topic, it.index)));
    if !names.is_empty() {
        drop(
            admin
                .elect_leaders(ElectionType::Unclean, Some(&names))
                .await,
        );
    }
}

/// Makes a topic require all its replicas for a while, and then restores its setting.
async fn raise_min_isr(
    client: &ModelClient,
    admin: &Admin<SimIo>,
    topic: &Topic,
    random: &mut SimRandom,
) {
    let all = brokers(client).to_string();
    let original = match topic.config.get(MIN_ISR) {
        Some(value) => ConfigAlteration::set(MIN_ISR, value.as_str()),
        None => ConfigAlteration::delete(MIN_ISR),
    };
    let resource = ConfigResource::topic(topic.name.as_str());
    let raised = ConfigAlteration::set(MIN_ISR, all.as_str());
    ground_truth::with(|it| it.min_isr_requests.insert(topic.name.clone()));
    drop(admin.alter_configs(&resource, &[raised], false).await);
    client.io.sleep(random.micros(0..=2_000_000)).await;
    drop(admin.alter_configs(&resource, &[original], false).await);
}

/// Raises every feature to its latest level. Returns false if a request fails.
pub(crate) async fn upgrade_all(raw: &mut RawClient) -> bool {
    let Ok(levels) = raw.feature_levels().await else {
        return false;
    };
    let level = |name: &str| levels.get(name).copied().unwrap_or(0);
    for feature in FINALIZED
        .iter()
        .filter(|it| level(it.name) < it.default_level)
    {
        let upgraded = raw.upgrade_feature(feature.name, feature.default_level);
        if upgraded.await.is_err() {
            return false;
        }
    }
    true
}

/// Raises one feature that is below its latest level.
async fn upgrade(raw: &mut RawClient, random: &mut SimRandom) -> Option<()> {
    let finalized = raw.feature_levels().await.ok()?;
    let level = |name: &str| finalized.get(name).copied().unwrap_or(0);
    let outdated = Vec::from_iter(
        FINALIZED
            .iter()
            .filter(|it| level(it.name) < it.default_level),
    );
    // The first is `metadata.version`, on which others depend.
    let any = random.index(outdated.len().max(1));
    let feature = outdated.get(random.pick(&[0, any]))?;
    let next = random.pick(&[
        level(feature.name) + 1,
        feature.default_level,
        feature.default_level,
    ]);
    raw.upgrade_feature(feature.name, next).await.ok()
}

async fn reassign(client: &ModelClient, admin: &Admin<SimIo>, random: &mut SimRandom) {
    let topics = admin.list_topics().await.unwrap_or_default();
    let Some(topic) = topics
        .get(random.index(topics.len().max(1)))
        .filter(|it| !it.partitions.is_empty())
    else {
        return;
    };
    let mut any = || {
        TopicPartition::new(
            topic.name.clone(),
            topic.partitions[random.index(topic.partitions.len())].index,
        )
    };
    let (partitions, brokers) = ([any(), any(), any()], brokers(client));
    for step in 0..random.within(1..=4) {
        let cancels = step > 0 && random.chance(1, 2);
        let moves = BTreeMap::from(
            partitions
                .clone()
                .map(|it| (it, (!cancels).then(|| random_replicas(brokers, random)))),
        );
        submit(admin, moves).await;
        let longest = random.pick(&[20_000, 200_000, 1_000_000]);
        client.io.sleep(random.micros(0..=longest)).await;
    }
}

/// Moves partitions to two new brokers, and cancels or replaces each move that it sees half done.
async fn interrupt_move(
    client: &ModelClient,
    admin: &Admin<SimIo>,
    topic: &str,
    random: &mut SimRandom,
) {
    let all = Vec::from_iter((1..).take(brokers(client)));
    let mut adding = BTreeMap::<TopicPartition, [i32; 2]>::new();
    let until = client.io.now().monotonic.after(WATCH_TIME);
    while client.io.now().monotonic < until {
        let Ok(topics) = admin.list_topics().await else {
            return;
        };
        let found = topics.iter().filter(|it| *it.name == *topic);
        let mut moves = BTreeMap::new();
        for partition in found.flat_map(|it| &it.partitions).take(3) {
            let name = TopicPartition::new(topic, partition.index);
            let is_new = |id: &i32| !partition.replicas.contains(id);
            let spare = Vec::from_iter(all.iter().copied().filter(is_new));
            let is_in_sync = |id| partition.isr.contains(&id);
            let to = match (adding.get(&name).copied(), &spare[..], &partition.isr[..]) {
                (None, &[one, other, ..], &[kept, ..]) => {
                    adding.insert(name.clone(), [one, other]);
                    Some(vec![kept, one, other])
                }
                (None, _, &[one, other, ..]) => Some(vec![one, other]),
                (Some([one, other]), ..) if is_in_sync(one) != is_in_sync(other) => random
                    .chance(1, 3)
                    .then(|| random_replicas(all.len(), random)),
                _ => continue,
            };
            moves.insert(name, to);
        }
        if !moves.is_empty() {
            submit(admin, moves).await;
        }
        client.io.sleep(random.micros(0..=60_000)).await;
    }
}

async fn submit(admin: &Admin<SimIo>, moves: BTreeMap<TopicPartition, Option<Vec<i32>>>) {
    for (partition, to) in moves.clone() {
        ground_truth::with(|it| it.reassignments.on_request(partition.to_string(), to));
    }
    drop(admin.reassign_partitions(&moves).await);
}

fn brokers(client: &ModelClient) -> usize {
    client.bootstrap.split(',').count()
}

/// Two to four brokers, which may be down.
fn random_replicas(brokers: usize, random: &mut SimRandom) -> Vec<i32> {
    let mut ids = Vec::from_iter((1..).take(brokers));
    (0..brokers.min(random.pick(&[2, 3, 3, 4])))
        .map(|_| ids.swap_remove(random.index(ids.len())))
        .collect()
}
