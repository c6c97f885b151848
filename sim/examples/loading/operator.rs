//! An operator that adds partitions and deletes records.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{Client, IsolationLevel, OffsetSpec, TopicPartition, admin::Admin};
use ottla_io::{Clock, Random};
use ottla_sim::{
    app::{ProcessContext, SimIo},
    random::SimRandom,
};

use crate::{
    marks,
    setting::{PARTITIONS, TOPIC},
    world::{World, client},
};

/// Long enough for a group to start, and short compared with the one-minute metadata refresh.
const CREATE_PARTITIONS_DELAY: Duration = Duration::from_secs(8);

/// The end of a long run, in which the store works. Each of its faults restarts a range, so a
/// loader that has detected the new partition is only then certain to load it.
const FAULT_FREE_TIME: Duration = Duration::from_secs(20);

pub(crate) async fn operate(at: ProcessContext, world: World) {
    let connected = Client::new(at.io.clone(), [&at.bootstrap], client("operator"));
    let Ok(admin) = connected.map(Admin::with_client) else {
        return;
    };
    let mut random = SimRandom::new(at.io.random_u64(), "operator");
    if world.setting.is_followed_for_long() {
        let now = at.io.now().monotonic;
        let faults_end = now.after(world.setting.duration - FAULT_FREE_TIME);
        world.backend.at(now).faults_end = Some(faults_end);
        // Let the loaders see the old partition count first.
        at.io.sleep(CREATE_PARTITIONS_DELAY).await;
    }
    let mut grows = true;
    while !at.is_draining() {
        match grows {
            true => add_partition(&admin).await,
            false => delete_records(&at, &admin, &world, &mut random).await,
        }
        grows = random.chance(1, 8);
        at.io
            .sleep(Duration::from_millis(random.within(50..=1_500)))
            .await;
    }
    admin.close().await;
}

/// Failures are ignored, because a later call tries again.
async fn add_partition(admin: &Admin<SimIo>) {
    let Ok(topic) = admin.describe_topic(TOPIC).await else {
        return;
    };
    let now = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    if now < PARTITIONS[1] {
        let _ = admin.create_partitions(TOPIC, now + 1, None).await;
    }
}

/// Deletes records that are loaded, or with `skip_gaps` sometimes records that are not.
async fn delete_records(
    at: &ProcessContext,
    admin: &Admin<SimIo>,
    world: &World,
    random: &mut SimRandom,
) {
    let index = random.index(PARTITIONS[1] as usize) as i32;
    let partition = TopicPartition::new(TOPIC, index);
    let loaded = world.backend.at(at.io.now().monotonic).loaded(index);
    let mut end = loaded;
    if world.setting.skip_gaps && random.chance(1, 3) {
        let latest = BTreeMap::from([(partition.clone(), OffsetSpec::Latest)]);
        let mut responses = admin
            .list_offsets(&latest, IsolationLevel::ReadUncommitted)
            .await;
        if let Some(Ok(latest)) = responses.remove(&partition) {
            end = latest.offset;
        }
    }
    let before = random.within(0..=u64::try_from(end).unwrap_or(0)) as i64;
    if before == 0 {
        return;
    }
    // Record the deletion first, because it may succeed without a response.
    world.history().deleted.insert((index, before));
    let responses = admin.delete_records(&[(partition, before)].into()).await;
    if before <= loaded && responses.values().any(Result::is_ok) {
        marks::DELETED_LOADED.reach();
    }
}
