//! The small text files of a log directory, in Kafka's formats.
//!
//! A checkpoint has a version line (`0`), a line with the entry count, and one line per entry:
//! `topic partition offset` for offsets, `epoch offset` for leader epochs. `partition.metadata` has
//! `key: value` lines, `meta.properties` has `key=value` lines, and `.kafka_cleanshutdown` is a
//! JSON object.
//!
//! Parsing is strict. These files are replaced atomically, so a parse error means corruption.

use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString as _},
    vec::Vec,
};
use core::{fmt::Write as _, str::FromStr};

use bytes::Bytes;

use super::epochs::EpochEntry;

/// A malformed line in a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct ParseError {
    /// The line number, from 1.
    pub line: usize,
    /// The problem with that line.
    pub reason: Reason,
}

/// Why a line is malformed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The line is not UTF-8.
    #[error("not UTF-8")]
    Utf8,
    /// The file ends before this line.
    #[error("missing")]
    Missing,
    /// The file has more entries than its count line declares.
    #[error("more entries than the declared {expected}")]
    Extra {
        /// The declared count.
        expected: usize,
    },
    /// The version is not supported.
    #[error("version \"{got}\", expected {expected}")]
    Version {
        /// The supported version.
        expected: u32,
        /// The version in the file.
        got: String,
    },
    /// The line has the wrong number of fields.
    #[error("{got} fields, expected {expected}")]
    Words {
        /// The required number of fields.
        expected: usize,
        /// The number of fields found.
        got: usize,
    },
    /// A field is not a non-negative number.
    #[error("\"{0}\" is not a valid non-negative number")]
    Number(String),
    /// The line has no key, or an unexpected one.
    #[error("\"{0}\" is not a valid key and value")]
    Key(String),
    /// A required key is missing.
    #[error("key \"{0}\" is missing")]
    MissingKey(&'static str),
}

fn err<T>(line: usize, reason: Reason) -> Result<T, ParseError> {
    Err(ParseError { line, reason })
}

fn text(bytes: &[u8]) -> Result<&str, ParseError> {
    core::str::from_utf8(bytes).or_else(|error| {
        let line = 1 + bytes[..error.valid_up_to()]
            .iter()
            .filter(|&&byte| byte == b'\n')
            .count();
        err(line, Reason::Utf8)
    })
}

fn number<T: FromStr>(line: usize, word: &str) -> Result<T, ParseError> {
    // Kafka writes plain decimals, so a sign or whitespace means corruption.
    let digits = word.bytes().all(|byte| byte.is_ascii_digit());
    word.parse()
        .ok()
        .filter(|_| digits)
        .map_or_else(|| err(line, Reason::Number(word.to_string())), Ok)
}

/// The entry lines of a checkpoint, with their line numbers.
fn checkpoint_lines(bytes: &[u8]) -> Result<Vec<(usize, &str)>, ParseError> {
    let mut lines = text(bytes)?
        .lines()
        .enumerate()
        .map(|(at, line)| (at + 1, line));
    match lines.next() {
        Some((_, "0")) => {}
        Some((line, got)) => {
            return err(
                line,
                Reason::Version {
                    expected: 0,
                    got: got.to_string(),
                },
            );
        }
        // Kafka creates the file empty, and leaves it so on a follower without records.
        None => return Ok(Vec::new()),
    }
    let Some((at, count)) = lines.next() else {
        return err(2, Reason::Missing);
    };
    let count: usize = number(at, count)?;
    let lines: Vec<_> = lines.collect();
    if lines.len() < count {
        return err(3 + lines.len(), Reason::Missing);
    }
    match lines.get(count) {
        Some(&(line, _)) => err(line, Reason::Extra { expected: count }),
        None => Ok(lines),
    }
}

fn words<const N: usize>(at: usize, line: &str) -> Result<[&str; N], ParseError> {
    let words: Vec<_> = line.split_ascii_whitespace().collect();
    let got = words.len();
    words
        .try_into()
        .or_else(|_| err(at, Reason::Words { expected: N, got }))
}

/// Offsets of partitions, by topic and partition.
pub type Offsets = BTreeMap<(String, i32), i64>;

/// Reads a `*-offset-checkpoint`.
///
/// # Errors
/// If a line is malformed.
pub fn parse_offsets(bytes: &[u8]) -> Result<Offsets, ParseError> {
    let mut offsets = Offsets::new();
    for (at, line) in checkpoint_lines(bytes)? {
        let [topic, partition, offset] = words(at, line)?;
        offsets.insert(
            (topic.to_string(), number(at, partition)?),
            number(at, offset)?,
        );
    }
    Ok(offsets)
}

/// Writes a `*-offset-checkpoint`.
pub fn format_offsets<'a>(offsets: impl ExactSizeIterator<Item = (&'a str, i32, i64)>) -> Bytes {
    let mut out = format!("0\n{}\n", offsets.len());
    for (topic, partition, offset) in offsets {
        // Writing to a string does not fail.
        let _ = writeln!(out, "{topic} {partition} {offset}");
    }
    out.into()
}

/// Reads a `leader-epoch-checkpoint`.
///
/// # Errors
/// If a line is malformed.
pub fn parse_epochs(bytes: &[u8]) -> Result<Vec<EpochEntry>, ParseError> {
    checkpoint_lines(bytes)?
        .into_iter()
        .map(|(at, line)| {
            let [epoch, start_offset] = words(at, line)?;
            Ok(EpochEntry {
                epoch: number(at, epoch)?,
                start_offset: number(at, start_offset)?,
            })
        })
        .collect()
}

/// Writes a `leader-epoch-checkpoint`.
#[must_use]
pub fn format_epochs(epochs: &[EpochEntry]) -> Bytes {
    let mut out = format!("0\n{}\n", epochs.len());
    for EpochEntry {
        epoch,
        start_offset,
    } in epochs
    {
        let _ = writeln!(out, "{epoch} {start_offset}");
    }
    out.into()
}

/// Reads a `partition.metadata`: the topic's id, in Kafka's base64 form.
///
/// # Errors
/// If a line is malformed or a required key is missing.
pub fn parse_partition_metadata(bytes: &[u8]) -> Result<String, ParseError> {
    let text = text(bytes)?;
    let mut id = None;
    let mut version = false;
    for (at, line) in text.lines().enumerate() {
        match line.split_once(": ") {
            Some(("version", "0")) => version = true,
            Some(("version", got)) => {
                return err(
                    at + 1,
                    Reason::Version {
                        expected: 0,
                        got: got.to_string(),
                    },
                );
            }
            Some(("topic_id", value)) if !value.is_empty() => id = Some(value.to_string()),
            _ => return err(at + 1, Reason::Key(line.to_string())),
        }
    }
    let end = text.lines().count() + 1;
    if !version {
        return err(end, Reason::MissingKey("version"));
    }
    id.map_or_else(|| err(end, Reason::MissingKey("topic_id")), Ok)
}

/// Writes a `partition.metadata`.
#[must_use]
pub fn format_partition_metadata(topic_id: &str) -> Bytes {
    format!("version: 0\ntopic_id: {topic_id}").into()
}

/// A log directory's `meta.properties` (version 1).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct MetaProperties {
    /// `cluster.id`.
    pub cluster_id: String,
    /// `node.id`: the node that owns the directory.
    pub node_id: i32,
    /// `directory.id`. Absent in directories created before KIP-858.
    pub directory_id: Option<String>,
}

/// Reads a `meta.properties`. Unknown keys are ignored, as in Kafka.
///
/// # Errors
/// If a line is malformed or a required key is missing.
pub fn parse_meta_properties(bytes: &[u8]) -> Result<MetaProperties, ParseError> {
    // A power loss while the journal's line is truncated can leave zeros in its place.
    let text = text(bytes)?.trim_end_matches('\0');
    let mut found = BTreeMap::new();
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        let is_guard = [JOURNAL_GUARD_LINE, TIERED_GUARD_LINE].contains(&line);
        if line.is_empty() || line.starts_with(['#', '!']) || is_guard {
            continue;
        }
        let Some((key, value)) = line.split_once(['=', ':']) else {
            return err(at + 1, Reason::Key(line.to_string()));
        };
        found.insert(key.trim(), (at + 1, value.trim()));
    }
    let end = text.lines().count() + 1;
    let get = |key: &'static str| {
        found
            .get(key)
            .copied()
            .map_or_else(|| err(end, Reason::MissingKey(key)), Ok)
    };
    match get("version")? {
        (_, "1") => {}
        (at, got) => {
            return err(
                at,
                Reason::Version {
                    expected: 1,
                    got: got.to_string(),
                },
            );
        }
    }
    let (at, node_id) = get("node.id")?;
    Ok(MetaProperties {
        cluster_id: get("cluster.id")?.1.to_string(),
        node_id: number(at, node_id)?,
        directory_id: found.get("directory.id").map(|(_, id)| (*id).to_string()),
    })
}

/// The last line of `meta.properties` in a log directory that has a journal. Earlier releases
/// reject it, because it has no `=`. Kafka's tools read the file of a running node, and accept it.
#[doc(hidden)]
pub const JOURNAL_GUARD_LINE: &str = "warning ottla-journal-needed (run ottla storage recover)";

/// A line of `meta.properties` on a node that has had tiered storage. Earlier releases reject it,
/// like [`JOURNAL_GUARD_LINE`]. One without tiered storage would serve only the local records.
const TIERED_GUARD_LINE: &str =
    "warning ottla-tiered-storage (a release without it would skip the remote records)";

/// These contents of `meta.properties` with the line for tiered storage, unless they have it. The
/// line goes first, because the journal's is removed by a truncation.
#[doc(hidden)]
#[must_use]
pub fn with_tiered_guard(properties: &[u8]) -> Option<Bytes> {
    let line = TIERED_GUARD_LINE.as_bytes();
    let mut lines = properties.split(|byte| *byte == b'\n');
    let has_line = lines.any(|it| it.trim_ascii() == line);
    (!has_line).then(|| [line, b"\n", properties].concat().into())
}

/// Writes a `meta.properties`.
#[must_use]
pub fn format_meta_properties(meta: &MetaProperties) -> Bytes {
    let mut out = String::from("#\n");
    let _ = writeln!(out, "cluster.id={}", meta.cluster_id);
    if let Some(id) = &meta.directory_id {
        let _ = writeln!(out, "directory.id={id}");
    }
    let _ = writeln!(out, "node.id={}\nversion=1", meta.node_id);
    out.into()
}

/// Reads the broker epoch from a `.kafka_cleanshutdown`, or -1 if it is unknown.
///
/// # Errors
/// If the JSON is malformed. The file's presence still means that the shutdown was clean.
pub fn parse_clean_shutdown(bytes: &[u8]) -> Result<i64, ParseError> {
    let all = text(bytes)?.trim();
    // Kafka before 3.9 left it empty.
    if all.is_empty() {
        return Ok(-1);
    }
    let bad = || ParseError {
        line: 1,
        reason: Reason::Key(all.to_string()),
    };
    let fields = all
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
        .ok_or_else(bad)?;
    let mut epoch = None;
    for field in fields.split(',') {
        let (key, value) = field.split_once(':').ok_or_else(bad)?;
        let value = value.trim();
        match key.trim() {
            "\"version\"" if value == "0" => {}
            "\"version\"" => {
                return err(
                    1,
                    Reason::Version {
                        expected: 0,
                        got: value.to_string(),
                    },
                );
            }
            "\"brokerEpoch\"" => epoch = Some(value.parse().map_err(|_| bad())?),
            _ => return Err(bad()),
        }
    }
    epoch.map_or_else(|| err(1, Reason::MissingKey("brokerEpoch")), Ok)
}

/// Writes a `.kafka_cleanshutdown`.
#[must_use]
pub fn format_clean_shutdown(broker_epoch: i64) -> Bytes {
    format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_of<T: core::fmt::Debug>(result: Result<T, ParseError>) -> usize {
        result.unwrap_err().line
    }

    #[test]
    fn offsets_round_trip() {
        let file = format_offsets([("a", 0, 5), ("my-topic", 12, i64::MAX)].into_iter());
        assert_eq!(file, "0\n2\na 0 5\nmy-topic 12 9223372036854775807\n");
        let offsets = parse_offsets(&file).unwrap();
        assert_eq!(offsets[&("my-topic".into(), 12)], i64::MAX);
        assert_eq!(offsets.len(), 2);
    }

    #[test]
    fn errors_name_the_line() {
        for (file, line) in [
            ("1\n0\n", 1),
            ("0\n", 2),
            ("0\n-1\n", 2),
            ("0\n2\na 0 5\n", 4),
            ("0\n1\na 0 5\nb 0 5\n", 4),
            ("0\n2\na 0 5\nb 0\n", 4),
            ("0\n1\na 0 +5\n", 3),
            ("0\n1\na 0 99999999999999999999\n", 3),
        ] {
            assert_eq!(line_of(parse_offsets(file.as_bytes())), line, "{file:?}");
        }
        assert_eq!(line_of(parse_offsets(b"0\n1\na\xff 0 5\n")), 3);
        assert_eq!(line_of(parse_epochs(b"0\n1\n1 2 3\n")), 3);
    }

    #[test]
    fn empty_checkpoint_file_has_no_entries() {
        assert_eq!(parse_epochs(b""), Ok(Vec::new()));
        assert_eq!(parse_offsets(b""), Ok(Offsets::new()));
    }

    #[test]
    fn epochs_round_trip() {
        let epochs = [
            EpochEntry {
                epoch: 0,
                start_offset: 0,
            },
            EpochEntry {
                epoch: 3,
                start_offset: 70,
            },
        ];
        let file = format_epochs(&epochs);
        assert_eq!(file, "0\n2\n0 0\n3 70\n");
        assert_eq!(parse_epochs(&file).unwrap(), epochs);
    }

    #[test]
    fn partition_metadata_round_trips() {
        let file = format_partition_metadata("mDtNmMYWSOKY5jOjC0zbNg");
        assert_eq!(file, "version: 0\ntopic_id: mDtNmMYWSOKY5jOjC0zbNg");
        assert_eq!(
            parse_partition_metadata(&file).unwrap(),
            "mDtNmMYWSOKY5jOjC0zbNg"
        );
        assert_eq!(
            line_of(parse_partition_metadata(b"version: 1\ntopic_id: x")),
            1
        );
        assert_eq!(line_of(parse_partition_metadata(b"version: 0")), 2);
    }

    #[test]
    fn meta_properties_round_trip_and_kafka_files_parse() {
        let meta = MetaProperties {
            cluster_id: "c".into(),
            node_id: 3,
            directory_id: Some("d".into()),
        };
        assert_eq!(
            parse_meta_properties(&format_meta_properties(&meta)).unwrap(),
            meta
        );
        let kafkas =
            b"#\n#Mon Nov 23 18:00:00 UTC 2026\ncluster.id=q\nnode.id=1\nversion=1\nother=7\n";
        let meta = MetaProperties {
            cluster_id: "q".into(),
            node_id: 1,
            directory_id: None,
        };
        assert_eq!(parse_meta_properties(kafkas).unwrap(), meta);
        assert_eq!(
            line_of(parse_meta_properties(b"version=0\nnode.id=1\ncluster.id=q")),
            1
        );
        assert_eq!(
            line_of(parse_meta_properties(b"version=1\nnode.id=x\ncluster.id=q")),
            2
        );
    }

    #[test]
    fn clean_shutdown_file_round_trips() {
        assert_eq!(
            format_clean_shutdown(17),
            "{\"version\":0,\"brokerEpoch\":17}"
        );
        assert_eq!(parse_clean_shutdown(&format_clean_shutdown(17)), Ok(17));
        assert_eq!(
            parse_clean_shutdown(b"{ \"brokerEpoch\" : -1, \"version\" : 0 }\n"),
            Ok(-1)
        );
        assert_eq!(parse_clean_shutdown(b""), Ok(-1));
        assert!(parse_clean_shutdown(b"{\"version\":0}").is_err());
    }
}
