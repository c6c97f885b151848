//! The command line.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
use ottla_client::{
    OffsetSpec,
    load::{Layout, OnInvalid},
};
use url::Url;

use crate::{decode::Kind, encoding::Codec};

/// Loads topics into HDFS, a bucket or a folder, in parallel and each record exactly once.
///
/// Killed at any moment, it goes on where it was. Several may load one topic at once. What is loaded shows in Hive, Spark and
/// Trino as a table of files.
#[derive(Debug, Parser)]
#[command(name = "ottla-load", version, args_conflicts_with_subcommands = true)]
#[command(subcommand_negates_reqs = true)]
#[command(after_help = "Examples:
  ottla-load --topic page-views --to hdfs://namenode:8020/topics
  ottla-load --topic page-views --to s3://lake/topics --follow --group loaders
  ottla-load verify --topic page-views --to hdfs://namenode:8020/topics")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) target: Option<TargetArgs>,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Compare the files with the log, offset by offset: tell what is missing and what is there twice.
    Verify(TargetArgs),
    /// Writes manual pages and completion scripts: what `cargo xtask dist` packs.
    #[command(hide = true)]
    HelpFiles {
        /// Where to.
        folder: PathBuf,
    },
}

/// What is loaded, and where it stands.
#[derive(Args, Clone, Debug)]
pub(crate) struct TargetArgs {
    /// Brokers to ask first.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(default_value = "localhost:9092")]
    pub(crate) bootstrap_server: Vec<String>,
    /// The topics.
    #[arg(long, value_name = "NAME", value_delimiter = ',', required = true)]
    pub(crate) topic: Vec<String>,
    /// The folder above the topics' own: hdfs://HOST:PORT/PATH, s3://BUCKET/PATH, gs:// or az:// likewise, or one of this
    /// machine.
    #[arg(long, value_name = "URL", value_parser = target)]
    pub(crate) to: String,
}

/// How it is loaded.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Print what would be loaded, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Go on for ever. Otherwise the load ends where the topic ends now.
    #[arg(long)]
    pub(crate) follow: bool,
    /// Share the partitions with all loaders of this consumer group, and commit there what is loaded.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Where to begin in partitions that were never loaded: earliest, latest, or milliseconds since 1970.
    #[arg(long, value_name = "WHERE", default_value = "earliest", value_parser = origin)]
    pub(crate) from: OffsetSpec,
    /// Load these partitions only. A group loads them all.
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    #[arg(conflicts_with = "group")]
    pub(crate) partition: Vec<i32>,
    /// What the files are.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) format: FormatName,
    /// Keep a table over the files as well, for engines that know its kind. It is in TOPIC/_iceberg.
    #[arg(long, value_enum, value_name = "KIND")]
    pub(crate) table: Option<TableKind>,
    /// How files are compressed; lines of JSON are not.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) compression: Codec,
    /// What the records' keys are; JSON and Avro become columns in Parquet, and JSON in json-lines. Avro stays Avro in Avro.
    #[arg(long, value_enum, value_name = "KIND", default_value_t)]
    pub(crate) keys: Kind,
    /// What their values are.
    #[arg(long, value_enum, value_name = "KIND", default_value_t)]
    pub(crate) values: Kind,
    /// Where the schemas of Avro are, and of JSON if it has any: http://HOST:8081.
    #[arg(long, value_name = "URL")]
    pub(crate) schema_registry: Option<Url>,
    /// A JSON Schema of keys that are JSON: the types of their columns. A conflict with loaded files is an error.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_schema: Option<PathBuf>,
    /// The same of values.
    #[arg(long, value_name = "FILE")]
    pub(crate) value_schema: Option<PathBuf>,
    /// One folder for each day or hour of the records' time.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) folders: Folders,
    /// One folder for each value that this field of the records' values has, in those of their time: "country" or
    /// "user.country". For fields with few values: all files end when there are 744, or 100 with more than a megabyte.
    #[arg(long, value_name = "NAME")]
    pub(crate) folder_field: Option<String>,
    /// What the clock of those days and hours is ahead of UTC.
    #[arg(long, value_name = "+HH:MM", default_value = "+00:00", value_parser = utc_offset)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) utc_offset: i16,
    /// End a file of this size.
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = size)]
    pub(crate) file_size: u64,
    /// With --follow, end a file so long after its first record.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    pub(crate) file_age: Duration,
    /// Partitions of each topic that are loaded at once; twice as many as there are processors if nothing is said. With
    /// --follow they take turns if there are more.
    #[arg(long, value_name = "N")]
    pub(crate) parallel: Option<usize>,
    /// What to do where the log has deleted records before they were loaded, has lost some that were, or has a damaged batch.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) on_gap: OnGap,
    /// What to do with records that do not fit the format: set-aside writes them to files below _dead.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) on_invalid: OnInvalidArg,
    /// Say how far the load is at http://HOST:PORT/metrics, for Prometheus.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) metrics: Option<String>,
    /// How long to go on trying when something fails; if nothing is said 2m, with --follow for ever.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) patience: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum FormatName {
    /// Columns, for Spark, Hive and Trino.
    #[default]
    Parquet,
    /// Rows, with their schema in the file.
    Avro,
    /// A line of JSON for each record.
    JsonLines,
    /// Record batches as they stand in a broker's log: for archives.
    Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TableKind {
    /// Apache Iceberg, over Parquet.
    Iceberg,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Folders {
    /// None.
    #[default]
    None,
    /// date=2026-12-19
    Day,
    /// date=2026-12-19/hour=07
    Hour,
}

impl Folders {
    pub(crate) fn layout(self, offset_minutes: i16) -> Layout {
        match self {
            Self::None => Layout::Flat,
            Self::Day => Layout::Day { offset_minutes },
            Self::Hour => Layout::Hour { offset_minutes },
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnGap {
    /// Stop and say so.
    #[default]
    Stop,
    /// Say so, write down what is missing, and go on behind it.
    Skip,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnInvalidArg {
    /// Stop and say so.
    #[default]
    Stop,
    /// Write them to another file, with the reason, and go on.
    SetAside,
}

impl From<OnInvalidArg> for OnInvalid {
    fn from(arg: OnInvalidArg) -> Self {
        match arg {
            OnInvalidArg::Stop => Self::Stop,
            OnInvalidArg::SetAside => Self::SetAside,
        }
    }
}

fn origin(text: &str) -> Result<OffsetSpec, String> {
    match text {
        "earliest" => Ok(OffsetSpec::Earliest),
        "latest" => Ok(OffsetSpec::Latest),
        time => match time.parse() {
            Ok(time) if time >= 0 => Ok(OffsetSpec::AtTimestamp(time)),
            _ => Err("expected earliest, latest or milliseconds since 1970".into()),
        },
    }
}

/// A URL or a folder. Hadoop also writes its URLs with a single slash (`hdfs:/topics`), which would be a folder named for them.
fn target(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("expected a URL or a folder".into());
    }
    let is_scheme = |word: &str| {
        let mut letters = word.chars();
        letters.all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    match text.split_once(":/") {
        Some((scheme, rest)) if is_scheme(scheme) && !rest.starts_with('/') => match scheme {
            "hdfs" | "file" => Ok(format!("{scheme}:///{rest}")),
            _ => Err(format!(
                "expected two slashes, as {scheme}://{rest}, or a folder"
            )),
        },
        _ => Ok(text.to_owned()),
    }
}

/// A number and its unit.
fn measure(text: &str, units: &[(&str, u64)], expected: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit = text[digits.len()..].trim().to_ascii_lowercase();
    let unit = units.iter().find(|(name, _)| *name == unit);
    let value = unit.and_then(|(_, unit)| digits.parse::<u64>().ok()?.checked_mul(*unit));
    value
        .filter(|value| *value > 0)
        .ok_or_else(|| expected.to_owned())
}

fn size(text: &str) -> Result<u64, String> {
    let units = [
        ("", 1),
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("kb", 1_000),
        ("mb", 1_000_000),
        ("gb", 1_000_000_000),
    ];
    measure(text, &units, "expected a size, as 128MiB or 1GB")
}

fn duration(text: &str) -> Result<Duration, String> {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
    measure(text, &units, "expected a time, as 30s, 10m or 1h").map(Duration::from_millis)
}

/// Minutes ahead of UTC.
fn utc_offset(text: &str) -> Result<i16, String> {
    let parse = || {
        let (sign, rest) = match text.strip_prefix('-') {
            Some(rest) => (-1, rest),
            None => (1, text.strip_prefix('+').unwrap_or(text)),
        };
        let (hours, minutes) = rest.split_once(':')?;
        let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
        let all = i16::from(hours) * 60 + i16::from(minutes);
        (minutes <= 59 && all <= 14 * 60).then_some(sign * all)
    };
    parse().ok_or_else(|| "expected hours and minutes, as +01:00 or -05:30".into())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, error::ErrorKind};

    use super::*;

    #[test]
    fn the_command_line_holds_together() {
        Cli::command().debug_assert();
        let load = |line: &str| Cli::try_parse_from(line.split(' '));
        let cli = load("ottla-load --topic a,b --to /data").unwrap();
        assert_eq!(cli.target.unwrap().topic.len(), 2);
        let cli = load("ottla-load --topic a --to /data --utc-offset -05:30").unwrap();
        assert_eq!(cli.load.utc_offset, -330);
        let cli = load("ottla-load verify --topic a --to /data").unwrap();
        assert!(cli.target.is_none() && cli.command.is_some());
        assert!(load("ottla-load --topic a").is_err());
        assert!(load("ottla-load").is_err());
        let some = load("ottla-load --topic a --to /data --partition 1,2").unwrap();
        assert_eq!(some.load.partition, [1, 2]);
        let both = load("ottla-load --topic a --to /data --group g --partition 1");
        assert_eq!(both.unwrap_err().kind(), ErrorKind::ArgumentConflict);
    }

    #[test]
    fn a_url_with_one_slash_is_the_one_that_is_meant_or_is_refused_and_never_a_folder() {
        let to = |to: &str| {
            let load = Cli::try_parse_from(["ottla-load", "--topic", "a", "--to", to])?;
            Ok::<_, clap::Error>(load.target.map(|target| target.to).unwrap_or_default())
        };
        for (given, meant) in [
            ("hdfs:/topics", "hdfs:///topics"),
            ("hdfs:/", "hdfs:///"),
            ("file:/data/topics", "file:///data/topics"),
            ("hdfs://namenode:8020/topics", "hdfs://namenode:8020/topics"),
            ("/data/a:/b", "/data/a:/b"),
            ("topics", "topics"),
        ] {
            assert_eq!(to(given).unwrap(), meant);
        }
        let told = to("s3:/lake/topics").unwrap_err().to_string();
        assert!(told.contains("as s3://lake/topics"), "{told}");
        assert!(to("").is_err() && to(" ").is_err());
        let verify = "ottla-load verify --topic a --to hdfs:/topics";
        let verify = Cli::try_parse_from(verify.split(' ')).unwrap().command;
        assert!(matches!(verify, Some(Command::Verify(target)) if target.to == "hdfs:///topics"));
    }

    #[test]
    fn sizes_times_and_zones_have_units() {
        assert_eq!(size("128MiB"), Ok(128 << 20));
        assert_eq!(size("7"), Ok(7));
        assert!(size("0").is_err() && size("12 bananas").is_err() && size("-1").is_err());
        assert_eq!(duration("10m"), Ok(Duration::from_secs(600)));
        assert!(duration("10").is_err());
        assert_eq!(utc_offset("+01:00"), Ok(60));
        assert_eq!(utc_offset("+14:00"), Ok(840));
        for none in ["25:00", "1", "+01:99", "+14:01", "+01:-1"] {
            assert!(utc_offset(none).is_err(), "{none}");
        }
    }
}
