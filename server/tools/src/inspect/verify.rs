//! `ottla storage verify`: checks segments, indexes and checkpoints.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, IsTerminal as _},
    path::PathBuf,
};

use clap::Args;
use indicatif::ProgressBar;
use ottla_core::batch::{BatchHeader, EndTxnMarker};
use ottla_core::log::{
    FileName, FileSuffix,
    checkpoint::{self, Offsets},
    confirmed::{self, CONFIRMED_FILE, ConfirmedOffsets},
    derived::{self, AbortedCheck},
    index::txn,
    missing::Gap,
    snapshot,
    topic_ids::{self, TOPIC_IDS_FILE},
};
use ottla_wire::records::{BatchView, RecordIter};
use serde_json::json;

use super::{
    files::{self, LogDir, PartitionDir, Selection},
    history::{self, History},
    indexes::{self, SegmentLayout},
    report::{Level, Report},
    scan::{self, Content, Scan},
};
use crate::tool::{self, Failure, counted};

const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
const LOG_STARTS: &str = "log-start-offset-checkpoint";
const FIRST_DIRTY: &str = "cleaner-offset-checkpoint";

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Log directories, partition directories or segment files.
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Read the directory even if a node is using it.
    #[arg(long)]
    force: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn verify(args: &VerifyArgs) -> Result<(), Failure> {
    let (mut report, mut places) = (Report::default(), super::places::Places::default());
    for path in &args.paths {
        let selection = Selection::of(path, args.force)?;
        let state = DirState::read(&selection, &mut report);
        if selection.is_log_dir {
            let parse = |bytes: &[u8]| topic_ids::parse(bytes).ok_or("its checksum does not match");
            let listed = parse_file(&selection.log_dir, TOPIC_IDS_FILE, parse, &mut report);
            let mut listed = listed.ok().flatten().unwrap_or_default();
            // Kafka and earlier releases maintain only the checkpoint.
            listed.retain(|name, _| state.recovery_points.contains_key(name));
            places.add(&selection, listed);
        }
        let bar = match std::io::stderr().is_terminal() {
            true => ProgressBar::new(selection.partitions.len() as u64),
            false => ProgressBar::hidden(),
        };
        for path in bar.wrap_iter(selection.partitions.iter()) {
            report.begin_partition();
            match selection.log_dir.partition(path) {
                Ok(dir) => Check::new(&dir, &state, &mut report).run(selection.file.as_deref())?,
                Err(error) => report.add(Level::Error, path, error),
            }
        }
        bar.finish_and_clear();
    }
    places.check(&mut report);
    match args.json {
        true => tool::print_json(&json!(report))?,
        false => report.print()?,
    }
    match report.errors {
        0 => Ok(()),
        count => Err(Failure::new(format!("found {}", counted(count, "error")))),
    }
}

/// What the log directory records about its partitions.
struct DirState {
    was_stopped_cleanly: bool,
    recovery_points: Offsets,
    high_watermarks: Offsets,
    log_starts: Offsets,
    first_dirty: Offsets,
    confirmed: ConfirmedOffsets,
}

impl DirState {
    fn read(selection: &Selection, report: &mut Report) -> Self {
        let dir = &selection.log_dir;
        report.begin_partition();
        if let Err(error) = &dir.journal {
            report.add(Level::Error, &dir.path, error);
        }
        if selection.is_log_dir {
            let parse = checkpoint::parse_meta_properties;
            if let Ok(None) = parse_file(dir, "meta.properties", parse, report) {
                report.add(Level::Warning, &dir.path, "meta.properties is missing");
            }
        }
        let parse = |bytes: &[u8]| confirmed::parse(bytes).ok_or("its checksum does not match");
        let confirmed = parse_file(dir, CONFIRMED_FILE, parse, report);
        let mut offsets = |name| {
            // Kafka creates these files empty.
            let parse = |bytes: &[u8]| match bytes {
                [] => Ok(Offsets::new()),
                bytes => checkpoint::parse_offsets(bytes),
            };
            let parsed = parse_file(dir, name, parse, report);
            parsed.ok().flatten().unwrap_or_default()
        };
        Self {
            was_stopped_cleanly: !dir.is_live && dir.path.join(".kafka_cleanshutdown").exists(),
            recovery_points: offsets(RECOVERY_POINTS),
            high_watermarks: offsets(HIGH_WATERMARKS),
            log_starts: offsets(LOG_STARTS),
            first_dirty: offsets(FIRST_DIRTY),
            confirmed: confirmed.ok().flatten().unwrap_or_default(),
        }
    }
}

/// Parses a file of the log directory; `None` if it is missing. An error has been reported.
fn parse_file<T, E: ToString>(
    dir: &LogDir,
    name: &str,
    parse: impl Fn(&[u8]) -> Result<T, E>,
    report: &mut Report,
) -> Result<Option<T>, ()> {
    let path = dir.path.join(name);
    let parsed = match dir.read(&path) {
        Ok(bytes) => parse(&bytes).map_err(|error| error.to_string()),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error.to_string()),
    };
    parsed
        .map(Some)
        .map_err(|error| report.add(Level::Error, &path, error))
}

/// The check of one partition.
struct Check<'a> {
    dir: &'a PartitionDir<'a>,
    report: &'a mut Report,
    was_stopped_cleanly: bool,
    /// The records before this offset were synced to disk.
    recovery_point: i64,
    /// The records before this offset were synced or committed, so a crash does not explain damage.
    durable_end: i64,
    /// The offset after the last batch so far.
    next_offset: Option<i64>,
    /// The base offset of the previous segment.
    previous_base: i64,
    history: History,
    log_start: i64,
    first_dirty: i64,
    aborted: AbortedCheck,
    /// The first offset whose leader epoch the checkpoint does not have.
    wrong_epoch_at: Option<i64>,
    /// The offset of each producer snapshot, and the batch before it.
    before_snapshots: BTreeMap<i64, Option<BatchHeader>>,
}

impl<'a> Check<'a> {
    fn new(dir: &'a PartitionDir<'a>, state: &DirState, report: &'a mut Report) -> Self {
        let name = files::name_of(&dir.path);
        // The checkpoints of a future or stray replica's name may describe another replica.
        let key = files::partition_of(&name).filter(|(topic, n)| name == format!("{topic}-{n}"));
        let key = key.map(|(topic, number)| (topic.to_owned(), number));
        let offset = |offsets: &Offsets| key.as_ref().and_then(|it| offsets.get(it).copied());
        let recovery_point = offset(&state.recovery_points).unwrap_or(0);
        let first_dirty = offset(&state.first_dirty).unwrap_or(0);
        let history = History::read(dir, first_dirty);
        let checkpointed = offset(&state.log_starts).unwrap_or(0);
        let confirmed = key
            .as_ref()
            .and_then(|it| state.confirmed.get(&(history.topic_id.as_u128(), it.1)));
        let log_start = confirmed
            .copied()
            .unwrap_or_default()
            .agreed_log_start(checkpointed, history.first_epoch_start());
        let first = dir
            .files
            .iter()
            .find_map(|it| FileName::segment_base(it))
            .unwrap_or(0);
        if log_start.max(first) != checkpointed.max(first) {
            let level = if state.was_stopped_cleanly {
                Level::Error
            } else {
                Level::Warning
            };
            let message = format!("{name} starts at offset {log_start}, not {checkpointed}");
            report.add(level, &dir.log_dir.path.join(LOG_STARTS), message);
        }
        let snapshots = dir
            .files
            .iter()
            .filter_map(|it| match FileName::parse(it)? {
                (FileName::ProducerSnapshot(offset), None) => Some((offset, None)),
                _ => None,
            });
        Self {
            dir,
            report,
            // A shutdown does not close a stray directory, which may be older than the last crash.
            was_stopped_cleanly: state.was_stopped_cleanly && !name.ends_with("-stray"),
            recovery_point,
            durable_end: recovery_point.max(offset(&state.high_watermarks).unwrap_or(0)),
            next_offset: None,
            previous_base: 0,
            // Without checkpoints, only the leader epochs show where the log starts.
            log_start: history
                .first_epoch_start()
                .filter(|_| offset(&state.recovery_points).is_none())
                .unwrap_or(log_start),
            history,
            first_dirty,
            aborted: AbortedCheck::default(),
            wrong_epoch_at: None,
            before_snapshots: snapshots.collect(),
        }
    }

    fn add(&mut self, level: Level, file: &str, message: impl ToString) {
        self.report.add(level, &self.dir.path.join(file), message);
    }

    /// Checks the partition, or `only` one of its files.
    fn run(mut self, only: Option<&str>) -> Result<(), Failure> {
        let dir = self.dir;
        self.report.partitions += 1;
        if let Some(name) = only
            && FileName::parse(name).is_none_or(|(_, suffix)| suffix.is_some())
            && !files::is_metadata_snapshot(name)
        {
            return Err(tool::in_file(
                &dir.path.join(name),
                "not a file of a partition's log",
            ));
        }
        if let Some(defect) = dir.journal_defect {
            let level = match defect.is_loss() {
                true => Level::Error,
                false => Level::Warning,
            };
            self.report.add(level, &dir.path, defect);
        }
        let last = dir
            .files
            .iter()
            .filter_map(|it| FileName::segment_base(it))
            .max();
        for mut group in self.files_by_segment(only).into_values() {
            // The log comes first, because the indexes are compared with it.
            group.sort();
            let mut layout = None;
            for file in group {
                match file {
                    FileName::Log(base) => layout = self.segment(base, Some(base) == last),
                    other => self.companion(other, layout.as_ref()),
                }
            }
        }
        let (end, synced) = (self.next_offset.unwrap_or(0), self.recovery_point);
        if only.is_none() && end < synced && !dir.log_dir.is_live {
            let message = format!("the log ends at offset {end}, but was synced up to {synced}");
            self.report.add(Level::Error, &dir.path, message);
        }
        if only.is_none() && !dir.log_dir.is_live {
            self.check_history(end);
        }
        Ok(())
    }

    /// Reports a derived file that is wrong about `offset`. A crash explains that above the
    /// recovery point.
    fn add_wrong(&mut self, file: FileName, offset: i64, why: &str) {
        let (level, remedy) = match offset >= self.recovery_point && !self.was_stopped_cleanly {
            true => (Level::Warning, "the next start rebuilds it"),
            false => (
                Level::Error,
                "delete this file, and the next start rebuilds it",
            ),
        };
        self.add(level, &file.to_string(), format!("{why}; {remedy}"));
    }

    /// Checks the files that describe the whole log, which ends at `end`.
    fn check_history(&mut self, end: i64) {
        let first = self
            .dir
            .files
            .iter()
            .find_map(|it| FileName::segment_base(it))
            .unwrap_or(0);
        let deleted_below = self
            .history
            .first_epoch_start()
            .unwrap_or(0)
            .max(self.log_start);
        let mut gaps = std::mem::take(&mut self.history.gaps);
        gaps.extend(self.history.evidence.before(first, deleted_below));
        gaps.retain(|gap| !gap.is_passed(self.log_start.max(first)));
        for Gap { records, .. } in gaps {
            let (from, last) = (records.from, records.to - 1);
            self.report.add(
                Level::Error,
                &self.dir.path,
                format!("the records at offsets {from} to {last} are missing"),
            );
        }
        if let Some(offset) = self.wrong_epoch_at {
            self.add_wrong(
                FileName::LeaderEpochCheckpoint,
                offset,
                &format!("it lacks the leader epoch of offset {offset}"),
            );
        }
        if !self.history.has_valid_summaries {
            let message = "it is damaged or belongs to another topic; the next start rebuilds it";
            self.add(Level::Warning, &FileName::Summaries.to_string(), message);
        }
        for (file, offset) in [
            (FIRST_DIRTY, self.first_dirty),
            (HIGH_WATERMARKS, self.durable_end),
        ] {
            if offset > end.max(self.recovery_point) {
                self.report.add(
                    Level::Warning,
                    &self.dir.path,
                    format!("the log ends at offset {end}, but {file} has {offset}"),
                );
            }
        }
    }

    /// Compares a batch with the derived files.
    fn on_batch(&mut self, header: &BatchHeader, content: &Content, layout: &mut SegmentLayout) {
        if let Content::Batch(batch) = content {
            self.aborted
                .on_batch(header, EndTxnMarker::parse(header, batch.shared()));
        }
        if header.max_timestamp > layout.peaks.last().map_or(-1, |it| it.0) {
            layout
                .peaks
                .push((header.max_timestamp, header.base_offset));
        }
        if !derived::epochs_match(&self.history.epochs, self.log_start, header) {
            self.wrong_epoch_at.get_or_insert(header.base_offset);
        }
        if let Some(before) = self.before_snapshots.get_mut(&header.next_offset()) {
            *before = Some(*header);
        }
    }

    /// Starts the comparison of a segment with its indexes.
    fn begin_segment(&mut self, base: i64, is_last: bool) -> SegmentLayout {
        let file = self
            .dir
            .read(&FileName::TxnIndex(base).to_string())
            .unwrap_or_default();
        self.aborted
            .begin_segment(txn::decode_all(&file).unwrap_or_default());
        SegmentLayout {
            end: base,
            // Kafka's clean shutdown leaves the metadata log's last time index unfinished.
            is_complete: !is_last
                || self.was_stopped_cleanly && !self.dir.path.ends_with("__cluster_metadata-0"),
            ..SegmentLayout::default()
        }
    }

    /// Reports an intact segment's indexes that are absent, or differ from its summary.
    fn end_segment(&mut self, base: i64, mut layout: SegmentLayout) -> SegmentLayout {
        layout.has_valid_aborted = self.aborted.is_valid();
        let indexes = [FileName::OffsetIndex(base), FileName::TimeIndex(base)];
        let aborted = (!layout.has_valid_aborted).then_some(FileName::TxnIndex(base));
        for name in indexes.iter().chain(&aborted).map(FileName::to_string) {
            if layout.end > base && self.dir.files.binary_search(&name).is_err() {
                self.add(
                    Level::Warning,
                    &name,
                    "it is missing; the next start rebuilds it",
                );
            }
        }
        let len_of = |file: FileName| history::len_of(self.dir, &file.to_string());
        let key = (true, base, len_of(FileName::Log(base)));
        let summary = self
            .history
            .summaries
            .iter()
            .find(|it| (it.is_sealed, it.base, it.size) == key);
        if summary.is_some_and(|it| !it.has_index_lengths(indexes.map(len_of))) {
            let message = "this or the time index changed its length; the next start rebuilds both";
            self.add(Level::Warning, &indexes[0].to_string(), message);
        }
        layout
    }

    fn check_snapshot(&self, file: FileName, bytes: &[u8]) -> Result<(), String> {
        // The expiration time is unknown here, so any producer may be absent.
        if let FileName::ProducerSnapshot(offset) = file
            && let Some(Some(last)) = self.before_snapshots.get(&offset)
            && let Ok(entries) = snapshot::parse(bytes)
            && !derived::snapshot_matches((offset, &entries), last, i64::MAX)
        {
            return Err("it does not match the batch before it".into());
        }
        Ok(())
    }

    /// Groups the selected files by base offset, and checks those that belong to no group.
    fn files_by_segment(&mut self, only: Option<&str>) -> BTreeMap<Option<i64>, Vec<FileName>> {
        let base_of = |name: &str| FileName::parse(name)?.0.base_offset();
        let is_selected = |name: &&String| match only.map(|only| (only, base_of(only))) {
            Some((_, Some(base))) => base_of(name) == Some(base),
            Some((only, None)) => only == *name,
            None => true,
        };
        let mut groups: BTreeMap<Option<i64>, Vec<FileName>> = BTreeMap::new();
        for name in self.dir.files.iter().filter(is_selected) {
            match FileName::parse(name) {
                Some((FileName::Summaries | FileName::MissingRecords, _)) => {}
                Some((file, None)) => groups.entry(file.base_offset()).or_default().push(file),
                Some((FileName::Log(_), Some(FileSuffix::Swap))) => {
                    self.add(
                        Level::Warning,
                        name,
                        "the next start completes this compaction",
                    );
                }
                None if files::is_metadata_snapshot(name) => self.metadata_snapshot(name),
                _ => {}
            }
        }
        groups
    }

    fn metadata_snapshot(&mut self, name: &str) {
        let pieces = match self.dir.read(name) {
            Ok(bytes) => Scan::new(bytes, 0),
            Err(error) => return self.add(Level::Error, name, error),
        };
        for piece in pieces {
            if let Content::Damage(why) = piece.content {
                self.add(
                    Level::Error,
                    name,
                    format!("position {}: {why}", piece.position),
                );
            }
        }
    }

    /// Checks a segment. Returns its layout if it is intact.
    fn segment(&mut self, base: i64, is_last: bool) -> Option<SegmentLayout> {
        let name = FileName::Log(base).to_string();
        let segment = self.dir.segment(&name);
        let segment = segment
            .map_err(|it| self.add(Level::Error, &name, it))
            .ok()?;
        self.report.segments += 1;
        self.report.bytes += segment.bytes.len() as u64;
        self.check_continuity(&name, base);
        let mut layout = self.begin_segment(base, is_last);
        let (mut is_intact, mut from_journal) = (true, 0);
        for piece in Scan::new(segment.bytes.clone(), base) {
            let (at, size, end) = (piece.position, piece.size, layout.end);
            let header = match &piece.content {
                Content::Batch(batch) => {
                    if let Err(why) = self.records(batch) {
                        self.add(Level::Error, &name, format!("position {at}: {why}"));
                    }
                    *batch.header()
                }
                Content::Legacy(header) => *header,
                Content::Padding => continue,
                Content::Damage(why) => {
                    let is_tail = is_last && at + size == segment.bytes.len();
                    let (level, outcome) = self.classify(end, is_tail);
                    let message =
                        format!("position {at}, offset {end}: {size} bytes {outcome}: {why}");
                    self.add(level, &name, message);
                    is_intact = false;
                    continue;
                }
            };
            let first = header.base_offset;
            if first < end || header.last_offset().saturating_sub(base) > i32::MAX.into() {
                let message = format!(
                    "position {at}: offset {first} cannot follow offset {}",
                    end - 1
                );
                self.add(Level::Error, &name, message);
                is_intact = false;
            }
            self.on_batch(&header, &piece.content, &mut layout);
            layout.batches.push((at as u32, end));
            layout.end = header.next_offset();
            self.report.batches += 1;
            from_journal += u64::from(segment.is_from_journal(at));
        }
        if from_journal > 0 {
            self.report.journal_batches += from_journal;
            let message = format!(
                "the journal has the only copy of {}; run `ottla storage recover` before \
                 another program uses this directory",
                counted(from_journal, "batch")
            );
            self.add(Level::Warning, &name, message);
        }
        self.next_offset = Some(layout.end);
        is_intact.then(|| self.end_segment(base, layout))
    }

    fn check_continuity(&mut self, name: &str, base: i64) {
        let previous = std::mem::replace(&mut self.previous_base, base);
        if let Some(end) = self.next_offset
            && let Some(gap) = self.history.evidence.after(previous, (end, base), -1)
        {
            return self.history.gaps.push(gap);
        }
        match self.next_offset {
            Some(end) if end > base => {
                self.add(
                    Level::Error,
                    name,
                    format!("the previous segment ends at offset {end}"),
                );
            }
            Some(end) if end < base => {
                let message = format!(
                    "offsets {end} to {} are absent, which is normal only for a compacted topic",
                    base - 1
                );
                self.add(Level::Note, name, message);
            }
            _ => {}
        }
    }

    /// The level and the description of damage at `offset`. `is_tail` is set at the end of the log.
    fn classify(&self, offset: i64, is_tail: bool) -> (Level, &'static str) {
        match is_tail && !self.was_stopped_cleanly && offset >= self.durable_end {
            true => (
                Level::Warning,
                "are an incomplete write, which the next start removes",
            ),
            false => (Level::Error, "are damaged"),
        }
    }

    fn records(&mut self, batch: &BatchView) -> Result<(), String> {
        for record in RecordIter::new(batch.header(), &scan::records(batch)?) {
            record.map_err(|error| error.to_string())?;
            self.report.records += 1;
        }
        Ok(())
    }

    /// Checks an index, a producer snapshot or a checkpoint.
    fn companion(&mut self, file: FileName, segment: Option<&SegmentLayout>) {
        let name = file.to_string();
        let checked = self
            .dir
            .read(&name)
            .map_err(|it| it.to_string())
            .and_then(|bytes| {
                indexes::lines(file, &bytes).map(drop)?;
                self.check_snapshot(file, &bytes)?;
                if file == FileName::PartitionMetadata {
                    super::history::check_marker(self.dir, &bytes)?;
                }
                segment.map_or(Ok(()), |segment| indexes::check(file, &bytes, segment))
            });
        let Err(why) = checked else { return };
        let end = segment.map(|it| it.end).or(file.base_offset());
        match file {
            FileName::PartitionMetadata => self.add(Level::Error, &name, why),
            _ => self.add_wrong(file, end.unwrap_or(-1), &why),
        }
    }
}
