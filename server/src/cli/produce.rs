//! `ottla produce`: each line of standard input becomes a record.

use std::{io, process::ExitCode, time::Duration};

use clap::{Args, ValueEnum};
use ottla_client::producer::{
    Acks, Compression, Delivery, Producer, ProducerConfig, Record, SendError,
};
use tokio::sync::{mpsc, oneshot};

use super::{
    connection::Cluster,
    lines::{LineError, Lines, Mode, Warnings, is_blank},
    size_limit::SizeLimit,
    tool::{self, Failure},
};

/// Writes the lines of standard input to a topic, one record per line.
///
/// A line ends at LF, and all other bytes are sent unchanged. A record may be as large as the
/// topic's max.message.bytes allows.
#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// The topic to produce to.
    topic: String,
    #[command(flatten)]
    cluster: Cluster,
    /// Split each line into key and value at this separator. By default the whole line is the
    /// value.
    #[arg(long, short, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Send all records to this partition.
    #[arg(long, short)]
    partition: Option<i32>,
    /// A header for every record, as key=value; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    header: Vec<String>,
    /// The acknowledgements required for a record to count as written.
    #[arg(long, value_enum, default_value = "all")]
    acks: AcksArg,
    /// none, gzip, snappy, lz4 or zstd.
    #[arg(long, default_value = "none")]
    compression: String,
    /// End lines at LF, CRLF or CR, as Kafka's console producer does. Also drop a UTF-8 byte order
    /// mark, reject UTF-16, and skip blank lines if there is a key separator.
    #[arg(long)]
    text: bool,
    /// Send no record for a blank line.
    #[arg(long)]
    skip_blank_lines: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AcksArg {
    /// Wait for all in-sync replicas.
    All,
    /// Wait for the leader only.
    #[value(name = "1")]
    Leader,
    /// Do not wait for an acknowledgement.
    #[value(name = "0")]
    None,
}

/// The most deliveries that may be pending. At this limit, reading waits for the oldest one.
const PENDING_DELIVERIES_MAX: usize = 100_000;

/// How long a record may be unacknowledged before the command prints a warning.
const SLOW_DELIVERY_THRESHOLD: Duration = Duration::from_secs(10);

pub(crate) fn run(args: ProduceArgs) -> ExitCode {
    tool::run(|io| async move {
        let compression: Compression = args.compression.parse().map_err(|_| {
            Failure::new(format!("unknown compression type `{}`", args.compression))
                .hint("use none, gzip, snappy, lz4 or zstd")
        })?;
        let acks = match args.acks {
            AcksArg::All => Acks::All,
            AcksArg::Leader => Acks::Leader,
            AcksArg::None => Acks::None,
        };
        let mut template = Record::to(args.topic.as_str());
        template.partition = args.partition;
        for header in &args.header {
            let invalid = || Failure::new(format!("`{header}` is not key=value"));
            let (key, value) = header.split_once('=').ok_or_else(invalid)?;
            template = template.header(key, value.to_owned());
        }
        // Connect now, to report a wrong address before the first record is read.
        let session = args.cluster.session(&io).await?;
        let admin = session.admin()?;
        let cluster = admin.describe_cluster().await?;
        let broker = cluster.brokers.first().map_or(-1, |broker| broker.id);
        let mut limit = SizeLimit::of(&io, &admin, &args.topic, broker).await;
        admin.close().await;
        if compression != Compression::None {
            limit = limit.before_compression();
        }
        // The producer estimates each header at up to 10 bytes more than it takes.
        let record_bytes = limit.bytes + 10 * template.headers.len();
        let defaults = ProducerConfig::default();
        let producer = Producer::builder(io.clone(), [&session.bootstrap])
            .connector(session.connector.clone())
            .client(session.config(defaults.client.clone())?)
            .acks(acks)
            .compression(compression)
            .batch_size(128 << 10)
            .max_request_size(record_bytes.max(defaults.max_request_size))
            .buffer_memory(record_bytes.max(defaults.buffer_memory))
            .build()?;
        let separator = args.key_separator.as_deref().map(str::as_bytes);
        let input = Input {
            template,
            separator,
            mode: if args.text { Mode::Text } else { Mode::Bytes },
            skips_blank_lines: args.skip_blank_lines || (args.text && separator.is_some()),
            limit,
        };
        let sent = lines(&io, &producer, &input).await;
        producer.close().await;
        sent
    })
}

/// How lines become records.
struct Input<'a> {
    template: Record,
    separator: Option<&'a [u8]>,
    mode: Mode,
    skips_blank_lines: bool,
    limit: SizeLimit,
}

impl Input<'_> {
    fn record(&self, number: u64, line: &[u8]) -> Result<Record, Failure> {
        let mut record = self.template.clone();
        let mut value = line;
        if let Some(separator) = self.separator {
            let at = line.windows(separator.len()).position(|w| w == separator);
            let at = at.ok_or_else(|| no_separator(number, line))?;
            record.key = Some(line[..at].to_vec().into());
            value = &line[at + separator.len()..];
        }
        record.value = Some(value.to_vec().into());
        match self.limit.allows(&record) {
            true => Ok(record),
            false => Err(self.too_long(number)),
        }
    }

    fn too_long(&self, number: u64) -> Failure {
        let SizeLimit { bytes, source } = self.limit;
        Failure::new(format!(
            "line {number} is too long: its record batch exceeds {bytes} bytes ({source})"
        ))
        .hint("this line and those after it are not sent")
    }
}

fn no_separator(number: u64, line: &[u8]) -> Failure {
    if is_blank(line) {
        return Failure::new(format!("line {number} is blank and has no key separator"))
            .hint("--text and --skip-blank-lines skip such lines");
    }
    Failure::new(format!("line {number} has no key separator"))
}

async fn lines<I: ottla_io::Io>(
    io: &I,
    producer: &Producer<I>,
    input: &Input<'_>,
) -> Result<(), Failure> {
    let bar = tool::progress("written");
    let (pending, deliveries) = mpsc::channel(PENDING_DELIVERIES_MAX);
    let (done, all_delivered) = oneshot::channel();
    let task = await_deliveries(io.clone(), producer.clone(), deliveries, done);
    io.spawn_detached("produce-deliveries", Box::pin(task));
    let queued = queue_lines(producer, input, &bar, pending).await;
    // Even if reading failed, send the earlier lines, and report a send failure first.
    producer.flush().await;
    // The task exits the process if any delivery fails.
    let _ = all_delivered.await;
    bar.finish();
    queued
}

/// Awaits the deliveries in line order. The first failure is reported immediately and exits the
/// process, because the main thread may be blocked forever in a read of standard input.
async fn await_deliveries<I: ottla_io::Io>(
    io: I,
    producer: Producer<I>,
    mut deliveries: mpsc::Receiver<(u64, Delivery)>,
    done: oneshot::Sender<()>,
) {
    while let Some((line, mut delivery)) = deliveries.recv().await {
        let result = match io.timeout(SLOW_DELIVERY_THRESHOLD, &mut delivery).await {
            Some(result) => result,
            None => {
                tool::report(&Failure::new(format!(
                    "line {line} is not acknowledged after {} s; still retrying",
                    SLOW_DELIVERY_THRESHOLD.as_secs()
                )));
                delivery.await
            }
        };
        if let Err(error) = result {
            tool::report(&failed(line, &error));
            // Send the lines that have already been read.
            producer.flush().await;
            std::process::exit(1);
        }
    }
    // The receiver may be gone if reading has failed.
    let _ = done.send(());
}

async fn queue_lines<I: ottla_io::Io>(
    producer: &Producer<I>,
    input: &Input<'_>,
    bar: &indicatif::ProgressBar,
    pending: mpsc::Sender<(u64, Delivery)>,
) -> Result<(), Failure> {
    // The producer's task runs on other threads, so this one may block on its input.
    let stdin = io::BufReader::with_capacity(256 << 10, io::stdin().lock());
    let line_bytes_max = input.limit.bytes + input.separator.map_or(0, <[u8]>::len);
    let mut lines = Lines::new(stdin, input.mode, line_bytes_max);
    let mut warnings = Warnings::default();
    let mut line = Vec::new();
    loop {
        match lines.read(&mut line) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(LineError::TooLong) => return Err(input.too_long(lines.number())),
            Err(LineError::Io(error)) => return Err(error.into()),
            Err(error @ LineError::Utf16) => {
                let hint = "convert it with `iconv -f UTF-16 -t UTF-8`";
                return Err(Failure::new(error.to_string()).hint(hint));
            }
        }
        let number = lines.number();
        if input.skips_blank_lines && is_blank(&line) {
            continue;
        }
        // With a key separator a blank line is an error, which `record` reports.
        if input.mode == Mode::Bytes && !(input.separator.is_some() && is_blank(&line)) {
            warnings.check(number, &line, |warning, hint| {
                let warning = Failure::new(format!("warning: {warning}")).hint(hint);
                bar.suspend(|| tool::report(&warning));
            });
        }
        let record = input.record(number, &line)?;
        let queued = producer.queue(record).await;
        let delivery = queued.map_err(|e| failed(number, &e))?;
        // The receiver lives until the process exits.
        let _ = pending.send((number, delivery)).await;
        bar.inc(1);
    }
}

fn failed(line: u64, error: &SendError) -> Failure {
    // The error text states whether the record may have been written anyway.
    let failure = Failure::new(format!("line {line} was not acknowledged: {error}"));
    if line == 1 {
        return failure.hint("later lines may have been written");
    }
    failure.hint("earlier lines were written; later lines may have been written")
}
