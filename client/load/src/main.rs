//! `ottla-load`: moves topics into Hadoop, or into folders, in parallel and exactly once.
//!
//! How a load works, and what it survives: `ottla_core::load` and `ottla_client::load`. Here are the parts that others need
//! not build: Parquet, Avro, HDFS, object stores, and what people see.

mod args;
mod avro;
mod progress_bars;
mod batches;
mod decode;
mod encoding;
mod field_partitioning;
mod formats;
mod hdfs;
mod iceberg;
mod lines;
mod metrics;
mod objects;
mod parquet;
mod sparse_file;
mod stores;
mod terminal;
#[cfg(test)]
mod testing;
mod verify;

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::{CommandFactory as _, ValueEnum as _};
use clap_complete::Shell;
use futures_util::future::{join, join_all};
use ottla_client::{
    IsolationLevel,
    consumer::ConsumerConfig,
    load::{LoadConfig, LoadError, LoadOptions, Progress, Stop, Table, load_topic, plan_topic},
};
use ottla_io::{
    Clock as _, Disk as _, Io as _,
    real::{self, RealIo},
};

use crate::{
    args::{Cli, Command, Folders, FormatName, LoadArgs, OnGap, TargetArgs},
    avro::Avro,
    batches::Batches,
    decode::{Catalog, Decoder, Kind},
    field_partitioning::FieldPartitioned,
    formats::AnyFormat,
    iceberg::AvroManifests,
    lines::JsonLines,
    parquet::Parquet,
    stores::AnyStore,
};

/// How long the store may take for one step: a data node that hangs is not told from a slow one before.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a load that ends goes on trying what fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a load may take to remove what others have left: it is of no use to it.
const TIDY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first comparison of a schema file with the stored columns may take.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(10);
/// With `--follow`, how often new files get into a table at the latest.
const TABLE_INTERVAL: Duration = Duration::from_secs(60);
/// Files that a range may have: a month of hours, so that records that come late do not end them all. Most are small, and not open in
/// the store before they are whole.
const FILES_MAX: usize = 744;
/// What the files have as columns: a folder's name would hide it.
const COLUMNS: [&str; 8] = [
    "key",
    "value",
    "topic",
    "partition",
    "offset",
    "timestamp",
    "timestamptype",
    "headers",
];

/// Follows the error about an invalid record.
const INVALID_RECORD_HINT: &str = ". The partition is loaded up to this record; \
    --on-unfit set-aside writes such records to _dead and continues";

/// As in the broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

fn main() -> ExitCode {
    let cli = terminal::parse_arguments::<Cli>();
    terminal::init_log();
    objects::prepare_tls();
    let ended = real::run(|io| async move {
        match (cli.command, cli.target) {
            (Some(Command::Verify(target)), _) => {
                verify::verify(&io, &AnyStore::open(&io, &target.to)?, &target).await
            }
            (Some(Command::HelpFiles { folder }), _) => Ok(help_files(&folder)?),
            (None, Some(target)) => {
                load(&io, AnyStore::open(&io, &target.to)?, &target, &cli.load).await
            }
            // The command line asks for one of them.
            (None, None) => Ok(()),
        }
    });
    match ended.map_err(Into::into).and_then(|outcome| outcome) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let hint = match error.downcast_ref() {
                Some(LoadError::Unfit { .. }) => INVALID_RECORD_HINT,
                _ => "",
            };
            terminal::print_error(&format!("{error}{hint}"));
            ExitCode::FAILURE
        }
    }
}

fn help_files(folder: &Path) -> io::Result<()> {
    clap_mangen::generate_to(Cli::command(), folder)?;
    for shell in Shell::value_variants() {
        clap_complete::generate_to(*shell, &mut Cli::command(), "ottla-load", folder)?;
    }
    Ok(())
}

fn options(target: &TargetArgs, args: &LoadArgs) -> LoadOptions {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    LoadOptions {
        bootstrap: target.bootstrap_server.clone(),
        consumer: ConsumerConfig {
            group_id: args.group.as_deref().map(Into::into),
            // A poll's records are encoded together.
            max_poll_records: 10_000,
            // What a transaction took back is no record.
            isolation_level: IsolationLevel::ReadCommitted,
            ..ConsumerConfig::default()
        },
        target: target.to.clone(),
        follow: args.follow,
        partitions: args.partition.iter().copied().collect(),
        origin: args.from,
        ranges: LoadConfig {
            file_bytes: args.file_size,
            file_age: match args.follow {
                true => args.file_age,
                // Files of a load that ends are as large as they may be.
                false => Duration::from_secs(24 * 3600),
            },
            files: FILES_MAX,
            skip_gaps: args.on_gap == OnGap::Skip,
        },
        layout: args.folders.layout(args.utc_offset),
        parallel: args.parallel.unwrap_or(2 * processors),
        store_timeout: STORE_TIMEOUT,
        patience: args.patience.or((!args.follow).then_some(RETRY_TIMEOUT)),
        encode_error: args.on_invalid.into(),
    }
}

/// Whether folders can be named for a field, by the last of its names.
fn can_name_folders(field: &str, folders: Folders) -> bool {
    let name = field.rsplit('.').next().unwrap_or_default().to_lowercase();
    let is_taken =
        COLUMNS.contains(&&*name) || folders != Folders::None && matches!(&*name, "date" | "hour");
    // Whoever reads tables leaves out folders that begin so.
    !is_taken && !name.starts_with(['_', '.']) && !field.split('.').any(str::is_empty)
}

/// A topic's files.
async fn format(
    io: &RealIo,
    store: &AnyStore,
    topic: &str,
    args: &LoadArgs,
) -> Result<FieldPartitioned<AnyFormat>, Box<dyn Error + Send + Sync>> {
    let decoder = async |kind, what, schema: &Option<PathBuf>| {
        let registry = args.schema_registry.as_ref().map(|address| (io, address));
        let decoder = Decoder::new(kind, what, topic, registry)?;
        let decoder = match args.format {
            // What has no columns has none to agree on.
            FormatName::Parquet | FormatName::Avro => {
                decoder.with_catalog(Catalog::new(store.clone(), topic, what))
            }
            _ => decoder,
        };
        let Some(file) = schema else {
            return Ok(decoder);
        };
        let told = |why: &dyn ToString| format!("{}: {}", file.display(), why.to_string());
        let text = io.disk().read(file).await.map_err(|error| told(&error))?;
        let decoder = decoder.with_schema(&text).map_err(|why| told(&why))?;
        // Reports a conflict even if there is nothing to load. The load itself checks again.
        match io.timeout(SCHEMA_TIMEOUT, decoder.schema_conflict()).await {
            Some(Ok(Some(conflict))) => Err(told(&conflict)),
            _ => Ok(decoder),
        }
    };
    let keys = decoder(args.keys, "key", &args.key_schema).await?;
    let values = decoder(args.values, "value", &args.value_schema).await?;
    let plain = |kind: Kind| matches!(kind, Kind::Bytes | Kind::Text);
    let shows = |kind| match args.format {
        FormatName::Parquet | FormatName::JsonLines => true,
        // Names of JSON may be none that Avro takes.
        FormatName::Avro => kind != Kind::Json,
        FormatName::Log => plain(kind),
    };
    if !(shows(args.keys) && shows(args.values)) {
        let why = "parquet and json-lines show what is in keys and values, avro what is of Avro (--format)";
        return Err(why.into());
    }
    if let Some(field) = &args.folder_field {
        if plain(args.values) {
            return Err("--folder-field needs values that have fields (--values)".into());
        }
        if !can_name_folders(field, args.folders) {
            return Err(format!("no folders can be named for {field} (--folder-field)").into());
        }
    }
    if args.format != FormatName::Parquet
        && (args.key_schema.is_some() || args.value_schema.is_some())
    {
        return Err(
            "a schema says what columns there are, which only parquet has (--format)".into(),
        );
    }
    if args.format != FormatName::Parquet && args.table.is_some() {
        return Err("a table needs files of Parquet (--format)".into());
    }
    let fields = values.clone();
    let format = match args.format {
        FormatName::Parquet => AnyFormat::Parquet(Parquet::new(keys, values, args.compression)),
        FormatName::Avro => AnyFormat::Avro(Avro::new(keys, values, args.compression)?),
        FormatName::JsonLines => AnyFormat::Lines(JsonLines::new(keys, values)),
        FormatName::Log => AnyFormat::Batches(Batches(args.compression)),
    };
    let field = args.folder_field.as_deref();
    Ok(FieldPartitioned::new(format, fields, field))
}

async fn load(io: &RealIo, store: AnyStore, target: &TargetArgs, args: &LoadArgs) -> Outcome {
    let options = Arc::new(options(target, args));
    if args.dry_run {
        return plan(io, &store, args, &options, target).await;
    }
    let (progress, stop) = (Progress::default(), Stop::default());
    let mut termination = io.termination()?;
    if let Some(address) = &args.metrics {
        let served = metrics::serve(io, address, progress.clone()).await;
        served.map_err(|error| format!("--metrics {address}: {error}"))?;
    }
    let bars = progress_bars::ProgressBars::new(&target.topic, progress.clone());
    let mut formats = Vec::new();
    for topic in &target.topic {
        formats.push((topic, format(io, &store, topic, args).await?));
    }
    let is_alone = formats.len() == 1;
    let loads = formats.iter().map(|(topic, format)| {
        let (store, options, progress, stop) = (&store, &options, &progress, &stop);
        async move {
            let loaded = load_topic(io, topic, store, format, options, progress, stop);
            let tidied = io.timeout(TIDY_TIMEOUT, store.remove_abandoned_files(topic, io.now().wall));
            let (loaded, _) = join(loaded, tidied).await;
            if let Err(error) = &loaded
                && !is_alone
                && !error.is_of_one_partition()
            {
                // The others go on, perhaps for ever. What is wrong with a partition was told before.
                tracing::error!(%topic, %error, "a topic is loaded no further");
            }
            loaded
        }
    });
    let loads = join_all(loads);
    let tables = tables(io, &store, target, args)?;
    let every = args.file_age.min(TABLE_INTERVAL);
    let following = Table::follow(io, &tables, every);
    tokio::pin!(loads, following);
    let mut stopped = false;
    let loaded = loop {
        tokio::select! {
            biased;
            loaded = &mut loads => break loaded,
            () = termination.requested(), if !stopped => {
                stopped = true;
                bars.say("stopping: what was read is written first; a second signal ends it at once");
                stop.stop();
            }
            () = &mut following, if args.follow => {}
            () = bars.turn(io) => {}
        }
    };
    bars.finish(stopped);
    let mut ended = Outcome::Ok(());
    for (at, loaded) in loaded.into_iter().enumerate() {
        // A table gets what is loaded, though a partition was left out.
        let is_there = match &loaded {
            Ok(()) => true,
            Err(error) => error.is_of_one_partition(),
        };
        ended = ended.and(loaded.map_err(Into::into));
        if let Some(table) = tables.get(at).filter(|_| is_there) {
            let settled = settle(table, args.patience.unwrap_or(RETRY_TIMEOUT)).await;
            if let (Err(_), Err(error)) = (&ended, &settled) {
                tracing::error!(topic = table.topic(), %error, "new files are not in the table");
            }
            ended = ended.and(settled);
        }
    }
    ended
}

/// Has what is loaded in a topic's table, and says how much that is.
async fn settle(table: &Table<RealIo, AnyStore, AvroManifests>, patience: Duration) -> Outcome {
    let added = table.settle(patience).await?;
    let added = indicatif::HumanCount(added);
    terminal::print(&format!(
        "{}: {added} records more in its table",
        table.topic()
    ));
    Ok(())
}

/// The tables that are kept over the topics' files.
fn tables(
    io: &RealIo,
    store: &AnyStore,
    target: &TargetArgs,
    args: &LoadArgs,
) -> io::Result<Vec<Table<RealIo, AnyStore, AvroManifests>>> {
    if args.table.is_none() {
        return Ok(Vec::new());
    }
    let url = iceberg::url(&target.to)?;
    let table = |topic: &String| {
        let (io, store) = (io.clone(), store.clone());
        let table = Table::new(io, store, STORE_TIMEOUT, AvroManifests, topic, &url);
        table.skipping_gaps(args.on_gap == OnGap::Skip)
    };
    Ok(target.topic.iter().map(table).collect())
}

/// Tells what a load would do.
async fn plan(
    io: &RealIo,
    store: &AnyStore,
    args: &LoadArgs,
    options: &LoadOptions,
    target: &TargetArgs,
) -> Outcome {
    let mut lines = vec![format!(
        "{:<40} {:>16} {:>16} {:>16}",
        "partition", "loaded up to", "ends at", "left"
    )];
    for topic in &target.topic {
        let format = format(io, store, topic, args).await?;
        for plan in plan_topic(io, topic, store, &format, options).await? {
            let loaded = match plan.loaded {
                Some(loaded) => loaded.to_string(),
                None => "nothing".into(),
            };
            let name = format!("{topic}-{}", plan.partition);
            lines.push(format!(
                "{name:<40} {loaded:>16} {:>16} {:>16}",
                plan.end,
                plan.left()
            ));
            if plan.next() < plan.log_start {
                lines.push(format!(
                    "  offsets {} to {} were deleted before they were loaded (--on-gap)",
                    plan.next(),
                    plan.log_start
                ));
            }
        }
    }
    lines.push(format!("They would go to {}.", target.to));
    for line in &lines {
        terminal::print(line);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_named_for_fields_that_hide_no_column() {
        for good in ["country", "user.country", "date"] {
            assert!(can_name_folders(good, Folders::None), "{good}");
        }
        for wrong in ["topic", "user.Partition", "_type", "a..b", "", ".a"] {
            assert!(!can_name_folders(wrong, Folders::None), "{wrong}");
        }
        assert!(!can_name_folders("date", Folders::Day));
    }
}
