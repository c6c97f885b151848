//! A monitoring client. It sends every kind of ListOffsets request for the partitions of any topic,
//! and compares the responses with the model. It also describes groups and transactions.

use std::collections::BTreeMap;

use futures_util::future::select;
use ottla_client::{IsolationLevel, OffsetAndTimestamp, OffsetSpec, TopicPartition, admin::Admin};
use ottla_io::Clock as _;
use tokio::sync::watch;

use super::{
    consumer,
    model_reader::{ModelClient, served_history},
};
use crate::{
    comparisons,
    ground_truth::{self, CommittedLog, Tier},
    io::SimIo,
    random::SimRandom,
    settings::OFFSETS,
};

const WRONG_OFFSET: &str = "wrong_listed_offset";

pub(crate) const INVARIANT: (&str, &str) = (
    WRONG_OFFSET,
    "Every ListOffsets response agrees with the committed batches at some time between the request and the response.",
);

/// The timestamps that select the offsets of tiered storage.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

const INTERNAL_TOPICS: [&str; 3] = [OFFSETS, "__transaction_state", "__share_group_state"];

/// Runs until `stop` is set.
pub(crate) async fn run(
    client: ModelClient,
    mut random: SimRandom,
    mut stop: watch::Receiver<bool>,
) {
    let Some(admin) = consumer::admin(client.io.clone(), &client.bootstrap) else {
        return;
    };
    let inspect = async {
        loop {
            match random.index(6) {
                0 => describe(&admin).await,
                1 => _ = list_tier_offset(&client, &admin, &mut random).await,
                _ => list_offsets(&client, &admin, &mut random).await,
            }
            client.io.sleep(random.micros(0..=500_000)).await;
        }
    };
    select(Box::pin(inspect), Box::pin(stop.wait_for(|stop| *stop))).await;
}

/// These requests only exercise the coordinators, in whatever state they are.
async fn describe(admin: &Admin<SimIo>) {
    for group in admin.list_groups().await.unwrap_or_default() {
        drop(admin.describe_group(group.group_id.clone()).await);
        drop(admin.list_group_offsets(group.group_id.clone(), None).await);
        drop(admin.list_share_offsets(group.group_id).await);
    }
    for transaction in admin.list_transactions(&[]).await.unwrap_or_default() {
        drop(
            admin
                .describe_transaction(&transaction.transactional_id)
                .await,
        );
    }
}

fn with_log<T>(
    partition: &TopicPartition,
    history: Option<i32>,
    read: impl FnOnce(&CommittedLog) -> T,
) -> Option<T> {
    ground_truth::with(|it| it.committed_log(&partition.to_string(), history?).map(read))?
}

/// A partition of the workload, or one of an internal topic that exists.
fn any_partition(client: &ModelClient, random: &mut SimRandom) -> TopicPartition {
    let internal = TopicPartition::new(random.pick(&INTERNAL_TOPICS), random.pick(&[0, 1]));
    if random.chance(1, 5) && with_log(&internal, Some(0), |_| ()).is_some() {
        return internal;
    }
    let partition = &client.partitions[random.index(client.partitions.len())];
    TopicPartition::new(partition.name(), partition.partition)
}

/// The leader epoch, and the earliest offset of the leader.
fn leader_start(partition: &TopicPartition) -> Option<(i32, i64)> {
    ground_truth::with(|it| it.leader_start(&partition.topic, partition.partition))?
}

async fn list_offsets(client: &ModelClient, admin: &Admin<SimIo>, random: &mut SimRandom) {
    let isolation = random.pick(&[
        IsolationLevel::ReadCommitted,
        IsolationLevel::ReadUncommitted,
    ]);
    let end_of = |log: &CommittedLog| match isolation {
        IsolationLevel::ReadCommitted => log.last_stable(log.end),
        IsolationLevel::ReadUncommitted => log.end,
    };
    let (mut request, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for _ in 0..random.within(1..=4) {
        let partition = any_partition(client, random);
        let (history, start) = (served_history(&partition), leader_start(&partition));
        // A wrong bound shows next to a batch's timestamp.
        let time = with_log(&partition, history, |log| {
            ends.insert(partition.clone(), (history, start, end_of(log)));
            log.batch_at(random.within(0..=log.end.unsigned_abs()).cast_signed())
                .map(|it| it.max_timestamp)
        });
        let at = OffsetSpec::AtTimestamp(
            (time.flatten().unwrap_or(0) + random.pick(&[-1, 0, 1])).max(0),
        );
        request.insert(
            partition,
            random.pick(&[
                OffsetSpec::Earliest,
                OffsetSpec::Latest,
                OffsetSpec::MaxTimestamp,
                at,
                at,
            ]),
        );
    }
    for (partition, found) in admin.list_offsets(&request, isolation).await {
        let (Ok(found), Some(&(history, start, before)), spec) =
            (found, ends.get(&partition), request[&partition])
        else {
            continue;
        };
        // Another leader may have deleted less.
        let epoch = leader_start(&partition).map(|it| it.0);
        let start = start.filter(|it| Some(it.0) == epoch).map_or(0, |it| it.1);
        let error = with_log(&partition, history, |log| {
            comparisons::count(WRONG_OFFSET);
            find_error(log, spec, (start, before, end_of(log)), found)
                .or_else(|| find_wrong_epoch(log, found))
        });
        if let Some(error) = error.flatten() {
            client.report(
                WRONG_OFFSET,
                format!(
                    "{spec:?} of {partition} with {isolation:?} returned {found:?}, but {error}"
                ),
            );
        }
    }
}

/// `start` and `before` bound the visible log at the request. It ends at `after` at the response.
fn find_error(
    log: &CommittedLog,
    spec: OffsetSpec,
    (start, before, after): (i64, i64, i64),
    found: OffsetAndTimestamp,
) -> Option<String> {
    let (offset, timestamp) = (found.offset, found.timestamp);
    let (least, earlier) = match spec {
        OffsetSpec::Earliest => {
            return (!(start..=log.start).contains(&offset))
                .then(|| format!("the start went from {start} to at most {}", log.start));
        }
        OffsetSpec::Latest => {
            return (!(before..=after.max(log.start)).contains(&offset))
                .then(|| format!("the end went from {before} to {after}"));
        }
        // As in Kafka, there is no result if the largest timestamp is not visible yet.
        OffsetSpec::MaxTimestamp if offset < 0 => return None,
        OffsetSpec::MaxTimestamp => (timestamp + 1, before),
        OffsetSpec::AtTimestamp(time) if offset < 0 => (time, before),
        OffsetSpec::AtTimestamp(time) if timestamp < time => {
            return Some("that is too early".to_owned());
        }
        OffsetSpec::AtTimestamp(time) => (time, offset),
    };
    if offset >= 0
        && log
            .batch_at(offset)
            .is_none_or(|it| offset >= after || it.max_timestamp < timestamp)
    {
        return Some(format!("no such record is visible below offset {after}"));
    }
    let mut skipped = log
        .within(log.start..earlier)
        .iter()
        .filter(|_| !log.is_compacted);
    let better = skipped.find(|it| it.max_timestamp >= least)?;
    Some(format!(
        "the batch at offset {} has timestamp {}",
        better.base_offset, better.max_timestamp
    ))
}

/// Checks the leader epoch of a lookup by time. A leader may not know that of a record which was
/// deleted meanwhile.
fn find_wrong_epoch(log: &CommittedLog, found: OffsetAndTimestamp) -> Option<String> {
    let batch = log
        .batch_at(found.offset)
        .filter(|_| found.timestamp >= 0)?;
    let (epoch, is_deleted) = (batch.partition_leader_epoch, found.offset < log.start);
    (found.leader_epoch != epoch && !(found.leader_epoch == -1 && is_deleted))
        .then(|| format!("that record has leader epoch {epoch}"))
}

async fn list_tier_offset(
    client: &ModelClient,
    admin: &Admin<SimIo>,
    random: &mut SimRandom,
) -> Option<()> {
    let partition = &client.partitions[random.index(client.partitions.len())];
    let (dir, partition) = (
        partition.to_string(),
        TopicPartition::new(partition.name(), partition.partition),
    );
    let kind = random.pick(&[EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD]);
    let tier = || ground_truth::with(|it| it.tier(&dir))?;
    let (before, history) = (tier(), served_history(&partition));
    let request = [(partition.clone(), OffsetSpec::AtTimestamp(kind))].into();
    let mut found = admin
        .list_offsets(&request, IsolationLevel::ReadUncommitted)
        .await;
    let offset = found.remove(&partition)?.ok()?.offset;
    let is_valid = match ground_truth::with(|it| it.is_tiered(&dir))? {
        true => is_valid_in_tier(kind, offset, (&before?, &tier()?))?,
        false if kind == EARLIEST_LOCAL => {
            with_log(&partition, history, |log| (0..=log.start).contains(&offset))?
        }
        false => offset == -1,
    };
    comparisons::count(WRONG_OFFSET);
    if !is_valid {
        let detail = format!(
            "timestamp {kind} of {dir} returned offset {offset}; the log is {:?}",
            tier()
        );
        client.report(WRONG_OFFSET, detail);
    }
    Some(())
}

/// `None` if the leader has changed between the request and the response.
fn is_valid_in_tier(kind: i64, offset: i64, (before, after): (&Tier, &Tier)) -> Option<bool> {
    if before.leader_epoch != after.leader_epoch || before.local_start > after.local_start {
        return None;
    }
    let local_starts = before.local_start..=after.local_start;
    let remote_start = after.manifest.as_ref().map_or(0, |it| it.log_start());
    let segments = after.manifest.iter().flat_map(|it| it.segments());
    let mut ends = segments.map(|it| it.offsets().end);
    // The leader knows at least of the uploads whose local copies it has deleted.
    let mut is_upload_end =
        |end| end >= before.local_start && (end <= remote_start || ends.any(|it| it == end));
    Some(match kind {
        EARLIEST_LOCAL => local_starts.contains(&offset),
        _ if offset == -1 => before.local_start <= remote_start,
        LATEST_TIERED => is_upload_end(offset + 1),
        _ => is_upload_end(offset) || local_starts.contains(&offset),
    })
}
