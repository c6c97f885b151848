//! Builds the report and the timeline page from the observer, the logs and the coordinators.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use ottla::storage::{self, Isolation};
use ottla_client::{TopicPartition, admin::AdminError};
use ottla_io::Clock;
use ottla_wire::{Str, records::batches};

use super::{
    cluster::Cluster,
    fault_state::State,
    lock,
    message::{Fingerprint, for_each_plain_record},
    observer::{ENTRIES_MAX, EarlyCommit, Redelivery, Retried},
    report::{Duplicate, Offsets, OpenTransaction, Report, TransactionState, millis},
    timeline::{Finding, Lane},
};

/// Bounds each part of the report, because a node may be paused.
const TIMEOUT: Duration = Duration::from_secs(30);

const READ_BYTES: usize = 1 << 20;

/// Enough of a key or value to recognize the record.
const PREVIEW_BYTES: usize = 200;

/// An application may send very many equal records on purpose.
const OFFSETS_MAX: usize = 16;

/// The page lists this many findings of each kind.
const PAGE_FINDINGS_MAX: usize = 200;

fn preview(bytes: Option<&[u8]>) -> Option<String> {
    bytes.map(|it| String::from_utf8_lossy(&it[..it.len().min(PREVIEW_BYTES)]).into_owned())
}

fn offsets(at: Duration, group: &Str, name: &TopicPartition, range: &Range<i64>) -> Offsets {
    Offsets {
        at_ms: millis(at),
        group: group.to_string(),
        topic: name.topic.to_string(),
        partition: name.partition,
        from: range.start,
        to: range.end,
    }
}

impl Cluster {
    pub(super) async fn report(&self) -> Report {
        let mut report = Report {
            seed: self.seed,
            elapsed_ms: millis(self.elapsed()),
            ..Report::default()
        };
        for entry in &lock(&self.injector).history {
            if matches!(entry.state, State::Active | State::Done) {
                *report.faults.entry(entry.fault.to_string()).or_default() += 1;
            }
        }
        let retried = self.add_observations(&mut report);
        let timed_out = || format!("no response within {TIMEOUT:?}");
        for (name, retried) in &retried {
            let found = self
                .io
                .timeout(TIMEOUT, self.duplicates(name, retried))
                .await;
            match found.unwrap_or_else(|| Err(timed_out())) {
                Ok(duplicates) => report.duplicates.extend(duplicates),
                Err(reason) => (report.incomplete).push(format!("duplicates in {name}: {reason}")),
            }
        }
        let open = self.io.timeout(TIMEOUT, self.open_transactions()).await;
        match open.map_or_else(|| Err(timed_out()), |it| it.map_err(|it| it.to_string())) {
            Ok(open) => report.open_transactions.extend(open),
            Err(reason) => (report.incomplete).push(format!("open transactions: {reason}")),
        }
        report
    }

    /// Adds what the observer knows by itself, and returns the records that were retried.
    fn add_observations(
        &self,
        report: &mut Report,
    ) -> BTreeMap<TopicPartition, BTreeMap<Fingerprint, Retried>> {
        let observer = lock(&self.observer);
        let reads = &observer.reads;
        let early = |it: &EarlyCommit| offsets(it.at, &it.group, &it.partition, &it.skipped);
        let again = |it: &Redelivery| offsets(it.at, &it.group, &it.partition, &it.offsets);
        let replaced = observer.replaced_transactions.iter();
        let replaced = replaced.map(|(id, at)| OpenTransaction {
            at_ms: millis(*at),
            transactional_id: id.to_string(),
            state: TransactionState::Replaced,
            partitions: Vec::new(),
        });
        report.records_acknowledged = observer.acknowledged;
        report.records_delivered = reads.delivered;
        report.commits_beyond_fetched = reads.early_commits.iter().map(early).collect();
        report.redeliveries = reads.redeliveries.iter().map(again).collect();
        report.open_transactions = replaced.collect();
        let longest = reads.early_commits.len().max(reads.redeliveries.len());
        if observer.retries.has_overflowed || longest >= ENTRIES_MAX {
            (report.incomplete).push(format!("findings after the first {ENTRIES_MAX} of a kind"));
        }
        observer.retries.by_partition()
    }

    /// Searches the leader's log for the copies of retried records.
    async fn duplicates(
        &self,
        name: &TopicPartition,
        retried: &BTreeMap<Fingerprint, Retried>,
    ) -> Result<Vec<Duplicate>, String> {
        let current = self.most_current().ok_or("no node is running")?;
        let leader = match current
            .broker
            .metadata
            .cache
            .image()
            .partition(&name.topic, name.partition)
        {
            Some(partition) => partition.leader(),
            None => return Ok(Vec::new()),
        };
        let stored = storage::TopicPartition::new(name.topic.as_str(), name.partition);
        let log = leader.and_then(|id| self.node(id).running()?.broker.storage.get(&stored));
        let log = log.ok_or("the partition has no leader")?;
        let (mut offset, end) = (log.log_start(), log.high_watermark());
        let mut copies = BTreeMap::<Fingerprint, (u32, Duplicate)>::new();
        while offset < end {
            let read = log
                .read_from(offset, READ_BYTES, Isolation::ReadUncommitted)
                .await;
            let before = offset;
            for batch in batches(read.map_err(|error| error.to_string())?).map_while(Result::ok) {
                for_each_plain_record(name, &batch, |id, record| {
                    let Some(retried) = retried.get(&id) else {
                        return;
                    };
                    let (count, duplicate) = copies.entry(id).or_insert_with(|| {
                        let duplicate = Duplicate {
                            at_ms: millis(retried.at),
                            client_id: retried.client_id.to_string(),
                            topic: name.topic.to_string(),
                            partition: name.partition,
                            key: preview(record.key),
                            value: preview(record.value),
                            offsets: Vec::new(),
                            extra_copies: 0,
                        };
                        (0, duplicate)
                    });
                    *count += 1;
                    duplicate.extra_copies = retried.duplicates(*count);
                    if duplicate.offsets.len() < OFFSETS_MAX {
                        duplicate.offsets.push(record.offset);
                    }
                });
                offset = batch.next_offset();
            }
            if offset == before {
                break;
            }
        }
        let found = copies.into_values().map(|(_, duplicate)| duplicate);
        let mut found: Vec<_> = found.filter(|it| it.extra_copies > 0).collect();
        found.sort_by_key(|it| it.offsets.first().copied());
        Ok(found)
    }

    /// The transactions that are open, or that the coordinator has aborted by itself.
    async fn open_transactions(&self) -> Result<Vec<OpenTransaction>, AdminError> {
        let mut found = Vec::new();
        let unended = lock(&self.observer).transactions.clone();
        for listing in self.admin.list_transactions(&[]).await? {
            let (id, mut partitions) = (listing.transactional_id, Vec::new());
            let state = match listing.state.as_str() {
                "Ongoing" => TransactionState::Open,
                "PrepareAbort" | "CompleteAbort" if unended.contains_key(&id) => {
                    TransactionState::Aborted
                }
                _ => continue,
            };
            if state == TransactionState::Open {
                let description = self.admin.describe_transaction(&id).await?;
                partitions.extend(description.partitions.iter().map(ToString::to_string));
            }
            found.push(OpenTransaction {
                at_ms: millis(unended.get(&id).copied().unwrap_or_else(|| self.elapsed())),
                transactional_id: id.to_string(),
                state,
                partitions,
            });
        }
        Ok(found)
    }

    /// The timeline as a self-contained HTML page.
    pub(super) async fn timeline_page(&self) -> String {
        let report = self.report().await;
        let findings = findings(&report);
        let mut data = lock(&self.observer)
            .timeline
            .to_json(self.elapsed(), &findings);
        let title = format!("ottla dev --seed {}", self.seed);
        data["command"] = title.as_str().into();
        data["facts"] = report.summary().into();
        (self.page)(&title, &data.to_string())
    }
}

fn findings(report: &Report) -> Vec<Finding> {
    let mut all = Vec::new();
    let mut add = |name, expected, found: &mut dyn Iterator<Item = (u64, Lane, String)>| {
        all.extend(
            found
                .take(PAGE_FINDINGS_MAX)
                .map(|(at_ms, lane, text)| Finding {
                    name,
                    expected,
                    text,
                    at: Duration::from_millis(at_ms),
                    lane,
                }),
        );
    };
    let partition = |it: &Duplicate| Lane::Partition(TopicPartition::new(&*it.topic, it.partition));
    let group = |it: &Offsets| Lane::Group(it.group.as_str().into());
    add(
        "duplicate",
        "A retry stores a record only once if the producer sets enable.idempotence=true.",
        &mut (report.duplicates.iter()).map(|it| (it.at_ms, partition(it), it.sentence())),
    );
    add(
        "commit beyond what was fetched",
        "A group commits only the offsets of records that it has fetched and processed.",
        &mut (report.commits_beyond_fetched.iter()).map(|it| (it.at_ms, group(it), it.as_commit())),
    );
    add(
        "redelivery",
        "Kafka delivers at least once, so processing must be idempotent or transactional.",
        &mut (report.redeliveries.iter()).map(|it| (it.at_ms, group(it), it.as_redelivery())),
    );
    add(
        "open transaction",
        "A producer commits or aborts each transaction, so that read_committed consumers advance.",
        &mut (report.open_transactions.iter()).map(|it| (it.at_ms, Lane::Cluster, it.sentence())),
    );
    all
}
