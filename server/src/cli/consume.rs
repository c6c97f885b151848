//! `ottla consume`: writes records to standard output.
//!
//! A pipe or a file gets the bytes unchanged. A terminal gets control characters escaped.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write},
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use ottla_client::{
    OffsetSpec, TopicPartition,
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerError, ConsumerRecord},
    text::escape,
};
use ottla_io::real::RealIo;
use serde_json::json;

use super::{
    connection::Cluster,
    tool::{self, Failure},
};

/// Writes a topic's records to standard output, one per line, until stopped.
///
/// A pipe or a file gets the bytes unchanged. On a terminal, control characters are escaped.
#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// The topic to consume.
    topic: String,
    #[command(flatten)]
    cluster: Cluster,
    /// Start at the earliest offset instead of the latest. With --group, this applies only to
    /// partitions without a committed offset.
    #[arg(long)]
    from_beginning: bool,
    /// Join this consumer group and commit its offsets.
    #[arg(long, short)]
    group: Option<String>,
    /// Stop after this many records.
    #[arg(long, short = 'n')]
    max_messages: Option<u64>,
    /// Consume only this partition.
    #[arg(long, short, conflicts_with = "group")]
    partition: Option<i32>,
    /// Start at this offset; requires --partition.
    #[arg(long, short, requires = "partition", conflicts_with = "from_beginning")]
    offset: Option<i64>,
    /// Stop at the end offsets that the partitions have when the command starts.
    #[arg(long, short = 'e', conflicts_with = "group")]
    exit: bool,
    /// Print the key and a tab before the value.
    #[arg(long)]
    print_key: bool,
    /// Print the headers and a tab before the key and value.
    #[arg(long)]
    print_headers: bool,
    /// Print the timestamp and a tab at the start of the line.
    #[arg(long)]
    timestamp: bool,
    /// Print each record as a line of JSON; invalid UTF-8 is replaced.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: ConsumeArgs) -> ExitCode {
    tool::run(|io| async move {
        let session = args.cluster.session(&io).await?;
        let admin = session.admin()?;
        let topic = admin.describe_topic(args.topic.as_str()).await;
        admin.close().await;
        let topic = topic.map_err(|e| tool::named(&format!("topic {}", args.topic), e))?;
        let reset = if args.offset.is_some() {
            // An explicit offset that is out of range is an error, not a reason to reset.
            AutoOffsetReset::None
        } else if args.from_beginning {
            AutoOffsetReset::Earliest
        } else {
            AutoOffsetReset::Latest
        };
        let mut config = ConsumerConfig {
            group_id: args.group.as_deref().map(Into::into),
            auto_offset_reset: reset,
            max_poll_records: 10_000,
            ..ConsumerConfig::default()
        };
        config.client.allow_auto_create_topics = false;
        // From here on, a signal must let the consumer commit its offsets and leave the group.
        let mut termination = io.termination()?;
        let mut consumer = Consumer::with_client(session.client(config.client.clone())?, config);
        if args.group.is_some() {
            consumer.subscribe([args.topic.as_str()]).map_err(failure)?;
        } else {
            let all = topic.partitions.iter().map(|p| p.index);
            let partitions = all.filter(|p| args.partition.is_none_or(|only| only == *p));
            let partitions: Vec<_> = partitions
                .map(|p| TopicPartition::new(args.topic.as_str(), p))
                .collect();
            if partitions.is_empty() {
                return Err(Failure::new(format!(
                    "topic {} has no partition {}, only 0 to {}",
                    args.topic,
                    args.partition.unwrap_or_default(),
                    topic.partitions.len().saturating_sub(1)
                )));
            }
            consumer.assign(partitions.clone());
            if let (Some(offset), [only]) = (args.offset, &partitions[..]) {
                consumer.seek(only, offset).map_err(failure)?;
            }
        }
        let read = tokio::select! {
            biased;
            () = termination.requested() => Ok(()),
            read = read(&mut consumer, &args) => read,
        };
        let closed = consumer.close().await.map_err(failure);
        read.and(closed)
    })
}

fn failure(error: ConsumerError) -> Failure {
    Failure::new(error.to_string())
}

async fn read(consumer: &mut Consumer<RealIo>, args: &ConsumeArgs) -> Result<(), Failure> {
    let bar = tool::progress("read");
    let mut remaining = args.max_messages.unwrap_or(u64::MAX);
    let mut ends = BTreeMap::new();
    if args.exit {
        let partitions = consumer
            .assignment()
            .into_iter()
            .map(|p| (p, OffsetSpec::Latest))
            .collect();
        for (partition, end) in consumer.list_offsets(&partitions).await {
            let end = end.map_err(|e| Failure::new(format!("{partition}: {e}")))?;
            ends.insert(partition, end.offset);
        }
    }
    // The first offset of the last poll, for each partition.
    let mut poll_start = BTreeMap::new();
    while remaining > 0 {
        if tool::is_stdout_closed() {
            return rewind(consumer, &poll_start);
        }
        if args.exit {
            let reached = |(p, end): (&TopicPartition, &i64)| {
                consumer
                    .position(p)
                    .ok()
                    .flatten()
                    .is_some_and(|position| position >= *end)
            };
            if ends.iter().all(reached) {
                break;
            }
        }
        let records = consumer
            .poll(Duration::from_secs(1))
            .await
            .map_err(failure)?;
        poll_start.clear();
        for record in &records {
            poll_start
                .entry(record.topic_partition())
                .or_insert(record.offset);
        }
        let take = records
            .len()
            .min(usize::try_from(remaining).unwrap_or(usize::MAX));
        match write(&records[..take], args) {
            Ok(()) => {}
            Err(error) if tool::is_broken_pipe(&error) => return rewind(consumer, &poll_start),
            Err(error) => return Err(error.into()),
        }
        if take < records.len() {
            // Seek back, so that unprinted records are not committed.
            for skipped in records[take..].iter().rev() {
                consumer
                    .seek(&skipped.topic_partition(), skipped.offset)
                    .map_err(failure)?;
            }
        }
        remaining -= take as u64;
        bar.inc(take as u64);
    }
    bar.finish();
    Ok(())
}

/// Seeks back to the start of the last poll after standard output was closed. We cannot know how
/// much of that poll the downstream process read, so the group must consume it again.
fn rewind(
    consumer: &mut Consumer<RealIo>,
    poll_start: &BTreeMap<TopicPartition, i64>,
) -> Result<(), Failure> {
    for (partition, offset) in poll_start {
        // A partition that has been revoked since the poll belongs to another member.
        match consumer.seek(partition, *offset) {
            Ok(()) | Err(ConsumerError::NotAssigned(_)) => {}
            Err(error) => return Err(failure(error)),
        }
    }
    Ok(())
}

/// Writes all records of a poll before the next poll, so that a slow downstream process applies
/// backpressure.
fn write(records: &[ConsumerRecord], args: &ConsumeArgs) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(256 << 10, io::stdout().lock());
    let is_terminal = io::stdout().is_terminal();
    let put = |out: &mut io::BufWriter<_>, bytes: Option<&[u8]>| match bytes {
        Some(bytes) if is_terminal => write_escaped(out, bytes),
        bytes => out.write_all(bytes.unwrap_or(b"null")),
    };
    for record in records {
        if args.json {
            writeln!(out, "{}", tool::escape_json(as_json(record).to_string()))?;
            continue;
        }
        if args.timestamp {
            write!(out, "{}\t", record.timestamp)?;
        }
        if args.print_headers {
            for (i, header) in record.headers.iter().enumerate() {
                out.write_all(if i > 0 { b"," } else { b"" })?;
                put(&mut out, Some(header.key.as_bytes()))?;
                out.write_all(b":")?;
                put(&mut out, header.value.as_deref())?;
            }
            out.write_all(b"\t")?;
        }
        if args.print_key {
            put(&mut out, record.key.as_deref())?;
            out.write_all(b"\t")?;
        }
        put(&mut out, record.value.as_deref())?;
        out.write_all(b"\n")?;
    }
    out.flush()
}

/// Writes bytes for a terminal. Bytes that are not UTF-8 become `\xff`.
fn write_escaped(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    bytes.utf8_chunks().try_for_each(|chunk| {
        let (text, invalid) = (escape(chunk.valid()), chunk.invalid().escape_ascii());
        write!(out, "{text}{invalid}")
    })
}

fn as_json(record: &ConsumerRecord) -> serde_json::Value {
    let text = |bytes: &Option<_>| {
        bytes
            .as_ref()
            .map(|b: &bytes::Bytes| String::from_utf8_lossy(b).into_owned())
    };
    let headers: Vec<_> = record
        .headers
        .iter()
        .map(|h| json!([h.key.as_str(), text(&h.value)]))
        .collect();
    json!({"topic": record.topic.as_str(), "partition": record.partition, "offset": record.offset,
           "timestamp": record.timestamp, "key": text(&record.key), "value": text(&record.value),
           "headers": headers})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_control_characters_and_invalid_bytes_escaped() {
        let mut out = Vec::new();
        write_escaped(&mut out, b"\xc3\xa4\x1b[2J\n\x9b\xc2\x9b").unwrap();
        assert_eq!(out, r"ä\u{1b}[2J\n\x9b\u{9b}".as_bytes());
    }
}
